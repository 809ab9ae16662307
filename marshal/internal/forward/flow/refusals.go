package flow

import (
	"cmp"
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
	score     int // gains 1 if such a new message succeeds, and loses 3 if such a retry does
	sentRetry bool
	refused   int // retries since the score last faded
}

const (
	keyedByChance = 6 // a score that a real limit often reaches
	probablyKeyed = 12
	fadesAfter    = 512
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
		k.score = max(k.score-3, 0)
	default:
		k.score = min(k.score+1, mostKeyed)
	}
}

// retryRefused lets the score fade, so that it does not outlast the new messages that profit from it.
func (k *keyed) retryRefused() {
	k.refused++
	if k.refused == fadesAfter {
		k.score, k.refused = max(k.score-1, 0), 0
	}
}

// weight returns how much more a success counts than usual, and how much less a refusal.
func (k *keyed) weight() float64 { return math.Exp2(float64(max(k.score-keyedByChance, 0)) / 3) }

// descent follows a limit from the refusal that has set it. It compares the share of new messages that the service
// took while the limit was still too high to matter with the share since it has held requests back.
type descent struct {
	since     time.Duration
	after     int64 // the Request.number of the last request before it
	successes int
	paced     time.Duration // see Request.pace
	highAt    time.Duration // when the limit was last so high that a real one would refuse

	// Each errs towards a real limit: a request in flight counts as refused in top, and as taken in low.
	top, low           count
	topEnds, lowBegins int64 // Request.number
}

type count struct{ sent, taken int }

func (c count) share() float64 { return float64(c.taken) / float64(max(c.sent, 1)) }

const (
	topRequests  = 128
	lowAfter     = 200 * time.Millisecond // paced
	promisingFor = 8 * time.Second        // paced
	lowRate      = 5

	sameShare = 0.6 // of the share in low
)

// pace returns how much time the request takes up under the rate limit. The sum grows like the real time while the
// limit holds requests back, and hardly at all while it is far too high.
func (q Request) pace() time.Duration {
	if q.rate == 0 || q.inBurst {
		return 0
	}
	return time.Duration(float64(time.Second) / q.rate)
}

func (d *descent) start(q Request) {
	switch d.paced += q.pace(); {
	case q.wasRefused(), q.inBurst:
	case d.top.sent < topRequests:
		d.top.sent, d.topEnds = d.top.sent+1, q.number
	case d.paced > lowAfter:
		d.low, d.lowBegins = count{d.low.sent + 1, d.low.taken + 1}, cmp.Or(d.lowBegins, q.number)
	}
}

func (d *descent) accepted(q Request) {
	if q.number <= d.after {
		return
	}
	d.successes++
	if q.number <= d.topEnds && !q.wasRefused() && !q.inBurst {
		d.top.taken++
	}
}

// refused records a refusal, and the limit after it.
func (d *descent) refused(q Request, limit float64, now time.Duration) {
	if d.low.sent > 0 && q.number >= d.lowBegins && !q.wasRefused() && !q.inBurst {
		d.low.taken--
	}
	if accepted := float64(d.successes) / max(now-d.since, time.Second).Seconds(); limit >= max(accepted*4/5, lowRate) {
		d.highAt = now
	}
}

// isPromising reports whether several requests have succeeded without a limit, a short time ago.
func (d *descent) isPromising() bool { return d.top.taken > 2 && d.paced < promisingFor }

// isUseless reports whether the limit has had its chance, and has gained nothing. That takes more than a second,
// because a service that counts requests in each second refuses for the rest of one, however far the rate falls.
func (d *descent) isUseless(now time.Duration) bool {
	tried := now-d.highAt > time.Second
	return tried && d.top.taken > 2 && d.low.sent > 0 && d.top.share() >= sameShare*d.low.share()
}
