package flow

import (
	"math"
	"time"
)

// This file tells a service's rate limit from refusals that a lower rate does not cure. A real limit treats new
// messages and retries alike, which keyed checks. And it accepts a larger share at a lower rate, which descent checks.
//
// It would not do to raise the rate and ask whether more succeeds. That also happens under a real limit, at the
// cost of the other forwarders, and all of them would end without a limit.

// keyed measures whether refusals follow certain keys, such as those of a tenant that has used up its own limit.
// Their retries then do worse than new messages. It compares only requests that follow one of the other kind, because
// there are equally many of each, and they meet the same load.
type keyed struct {
	score     int // gains 1 if such a new message succeeds, and loses 2 if such a retry does
	sentRetry bool
}

const (
	keyedByChance = 7 // a score that a real limit often reaches
	mostKeyed     = 27
)

// start reports whether the request is one of those that are compared.
func (k *keyed) start(retry bool) (paired bool) {
	paired, k.sentRetry = retry != k.sentRetry, retry
	return paired
}

func (k *keyed) accepted(q Request) {
	switch {
	case !q.paired:
	case q.wasRefused():
		k.score = max(k.score-2, 0)
	default:
		k.score = min(k.score+1, mostKeyed)
	}
}

// weight returns how much more a success counts than usual, and how much less a refusal.
func (k *keyed) weight() float64 { return math.Exp2(float64(max(k.score-keyedByChance, 0)) / 3) }

// descent follows a limit from the refusal that has set it. Its shares are those of new messages.
type descent struct {
	since     time.Duration
	after     int64 // the Request.number of the last request before it
	successes int

	top, below count   // the first requests, for which the limit was too high to matter, and the others
	topEnds    int64   // the Request.number of the last in top
	share      float64 // that were accepted, of the last 32 or so
}

const (
	topRequests = 128
	sameShare   = 0.6
)

func (d *descent) start(q Request) {
	if !q.wasRefused() && d.top.requests < topRequests {
		d.top.requests, d.topEnds = d.top.requests+1, q.number
	}
}

func (d *descent) ended(q Request, accepted bool) {
	if q.number <= d.after {
		return
	}
	if accepted {
		d.successes++
	}
	if q.wasRefused() || q.inBurst {
		return
	}
	switch {
	case q.number > d.topEnds && accepted:
		d.below, d.share = count{d.below.requests + 1, d.below.accepted + 1}, d.share+(1-d.share)/32
	case q.number > d.topEnds:
		d.below.requests, d.share = d.below.requests+1, d.share-d.share/32
	case accepted:
		d.top.accepted++
	}
}

type count struct{ requests, accepted int }

func (c count) share() float64 { return float64(c.accepted) / float64(max(c.requests, 1)) }

// isUseless reports whether a limit has fallen so far that a real one would no longer refuse, and has gained nothing.
func (d *descent) isUseless(limit float64, now time.Duration) bool {
	accepted := float64(d.successes) / max(now-d.since, time.Second).Seconds()
	return limit < max(accepted/2, 2*minRate) && d.top.accepted > 2 && d.top.share() >= sameShare*max(d.share, d.below.share())
}

// burst sends a few requests at once now and then, just after a refusal. A real limit refuses them all. If some
// succeed, the limit is set afresh, because keyed and descent can tell little while the rate is low.
type burst struct {
	left, successes int
	began           time.Duration
	limit           float64       // at that time, or 0 once the burst has succeeded
	paced, gap      time.Duration // what the requests since the last burst take at the limit, and must take
}

const (
	burstRequests = 48
	burstRate     = 10_000

	firstBurstGap   = time.Second
	hopefulBurstGap = 16 * time.Second // the longest after a burst that has succeeded
	longestBurstGap = 4 * time.Minute
)

// start reports whether a request that starts under the given limit belongs to a burst.
func (b *burst) start(limit float64) bool {
	switch {
	case limit == 0:
		b.left = 0
	case b.left > 0:
		b.left--
		return true
	default:
		b.paced += time.Duration(float64(time.Second) / limit)
	}
	return false
}

func (b *burst) beginIfDue(limit float64, now time.Duration) {
	if gap := max(b.gap, firstBurstGap); b.paced >= gap {
		*b = burst{left: burstRequests, began: now, limit: limit, gap: min(2*gap, longestBurstGap)}
	}
}

// accepted records a success, and reports whether the burst has now got more than a real limit would allow.
func (b *burst) accepted(q Request) bool {
	if b.successes++; b.limit == 0 || float64(b.successes) <= 1.5+b.limit*(q.began-b.began).Seconds() {
		return false
	}
	b.left, b.limit, b.gap = 0, 0, min(b.gap, hopefulBurstGap)
	return true
}
