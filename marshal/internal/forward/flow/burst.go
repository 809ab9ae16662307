package flow

import (
	"cmp"
	"time"
)

// A burst sends a few requests in quick succession, just after a refusal. A real limit refuses them all, even if other
// forwarders share it. If some succeed, the limit is set afresh, because keyed and descent can tell little while the
// rate is low.

const (
	burstRequests = 48
	burstLuck     = 1.5 // see luck

	// The time over which a burst is sent. A short one gets least from a limit that other forwarders share. But it needs
	// many new connections, and if Puma lets those wait, they get what the limit allows meanwhile. So a burst takes
	// as long as the one before had to wait, and then becomes shorter again.
	shortestBurst, longestBurst = 5 * time.Millisecond, 100 * time.Millisecond

	firstBurstGap   = time.Second
	hopefulBurstGap = 4 * time.Second // the longest after a burst that has succeeded
	longestBurstGap = 4 * time.Minute
)

// burst follows the latest burst, and decides when the next begins.
type burst struct {
	left, successes int
	hopeful         bool // it has had more successes than its time in a queue explains
	second          bool // the burst before it was hopeful
	passed          bool // it has got more than a real limit would allow, and not by luck

	began, takes              time.Duration // takes is the most time for sending it
	waited                    time.Duration // how much longer than the first its slowest refusal took
	firstRefusal, lastRefusal time.Duration
	limit                     float64 // at its beginning, or 0 once it has been judged
	usual                     float64 // successes in a second before it

	paced, gap time.Duration // what the requests since then take at the limit, and must take
	taken      int           // the successes among those
}

// start reports whether a request belongs to a burst.
func (b *burst) start(q Request) bool {
	switch {
	case q.rate == 0:
		b.left = 0
	case b.left > 0:
		b.left--
		return true
	default:
		b.paced += q.pace()
	}
	return false
}

func (b *burst) beginIfDue(limit float64, now time.Duration) {
	if gap := max(b.gap, firstBurstGap); b.paced >= gap {
		*b = burst{
			left: burstRequests, second: b.hopeful, began: now, limit: limit, usual: float64(b.taken) / b.paced.Seconds(),
			takes: min(max(b.takes*3/4, b.waited, shortestBurst), longestBurst), gap: min(2*gap, longestBurstGap),
		}
	}
}

// refused records the refusal of one of its requests.
func (b *burst) refused(q Request, now time.Duration) {
	b.firstRefusal, b.lastRefusal = cmp.Or(b.firstRefusal, now), now
	b.waited = max(b.waited, (now-b.firstRefusal)-(q.began-b.began))
}

// luck returns how many successes mean nothing. A real limit that pushes the rate to its minimum hardly ever lets
// a request through just after a refusal. So there, a success in the burst before counts too.
func (b *burst) luck() float64 {
	if b.second && b.limit == minRate {
		return burstLuck - 1
	}
	return burstLuck
}

// whileQueued returns how many of its requests a real limit could have accepted because they had to queue, as they do
// if the service applies that limit in its workers. The times of the refusals show for how long.
func (b *burst) whileQueued() float64 {
	return min(b.limit, 2*b.usual) * (b.lastRefusal - b.firstRefusal).Seconds()
}

// accepted records any success, and reports whether the burst has just passed. One can get too much by luck, as a
// service's second begins. So unless that result is expected, another burst must confirm it.
func (b *burst) accepted(q Request, expected bool) bool {
	if !q.inBurst {
		b.taken++
		return false
	}
	if b.limit == 0 {
		return false
	}
	b.successes++
	whileSent, whileQueued := b.limit*(q.began-b.began).Seconds(), b.whileQueued()
	b.hopeful = b.hopeful || float64(b.successes) > whileQueued
	if float64(b.successes) <= b.luck()+max(whileSent, whileQueued) {
		return b.passed
	}
	b.gap = min(b.gap, hopefulBurstGap)
	if expected || b.second {
		*b = burst{gap: b.gap, takes: b.takes, passed: true}
	} else { // the next comes early
		b.left, b.limit, b.paced = 0, 0, b.gap-firstBurstGap/2
		b.taken = int(b.usual * b.paced.Seconds())
	}
	return b.passed
}
