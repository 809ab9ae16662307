package flow

import (
	"cmp"
	"time"
)

// A burst sends a few requests at once, just after a refusal. A real limit refuses them all, even if other forwarders
// share it. If some succeed, the limit is set afresh, because keyed and descent can tell little while the rate is low.

const (
	burstRequests = 48
	burstRate     = 10_000
	burstLuck     = 1.5 // successes that mean nothing

	firstBurstGap   = time.Second
	hopefulBurstGap = 4 * time.Second // the longest after a burst that has succeeded
	longestBurstGap = 4 * time.Minute
)

// burst follows the latest burst, and decides when the next begins.
type burst struct {
	left, successes int
	second          bool // the burst before it had a success
	passed          bool // it has got more than a real limit would allow, and not by luck

	began                     time.Duration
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
			left: burstRequests, second: b.successes > 0, began: now, limit: limit, usual: float64(b.taken) / b.paced.Seconds(),
			gap: min(2*gap, longestBurstGap),
		}
	}
}

// refused records the refusal of one of its requests.
func (b *burst) refused(now time.Duration) {
	b.firstRefusal, b.lastRefusal = cmp.Or(b.firstRefusal, now), now
}

// allowed returns how many of its requests up to q a real limit could have accepted. If the service applies that limit
// in its workers, the requests queue before they reach it. The times of the refusals show for how long.
func (b *burst) allowed(q Request) float64 {
	whileSent := b.limit * (q.began - b.began).Seconds()
	whileQueued := min(b.limit, 2*b.usual) * (b.lastRefusal - b.firstRefusal).Seconds()
	return burstLuck + max(whileSent, whileQueued)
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
	exceeds := float64(b.successes) > b.allowed(q)
	if exceeds || !q.wasRefused() && b.limit >= 2*lowRate { // at a lower limit, frequent bursts would cost too much
		b.gap = min(b.gap, hopefulBurstGap)
	}
	switch {
	case !exceeds:
	case expected, b.second:
		*b = burst{gap: b.gap, passed: true}
	default: // the next comes early
		b.left, b.limit, b.paced = 0, 0, b.gap-firstBurstGap/2
		b.taken = int(b.usual * b.paced.Seconds())
	}
	return b.passed
}
