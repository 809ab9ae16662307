package flow

import "time"

// In an unfair queue, or with one overloaded instance among several, some requests time out while later ones
// succeed. That looks like keys that hang, until those messages succeed too. If that is common, a ceiling halves the
// concurrency. But some requests of a service may simply be too slow, or one instance may have stalled. So the halving
// is undone if it changes nothing.

const (
	roundResults = 12 // the fewest in a round, which also lasts a timeout
	commonShare  = 0.05

	// The ceiling rises by these factors in a round. It is careful while requests nearly time out.
	usualRise, carefulRise = 1.25, 1.03
)

type ceiling struct {
	height float64 // 0 for none
	round  round

	settling bool          // this round still has requests from before the halving
	halvedAt time.Duration // the cost before a halving that has not been judged, or 0
	normal   time.Duration // a cost that halving has not changed, or 0
}

type round struct {
	began              time.Duration
	accepted, timedOut int
	recovered          int           // accepted messages that had timed out while others succeeded
	inFlight           int           // the most at the start of an accepted request
	total, slowest     time.Duration // of the accepted requests
}

// cost returns the time that requests were in flight, for each success.
func (r round) cost(timeout time.Duration) time.Duration {
	return (r.total + time.Duration(r.timedOut)*timeout) / time.Duration(r.accepted)
}

// apply returns a limit, or the ceiling if that is lower.
func (c *ceiling) apply(limit int) int {
	if c.height == 0 {
		return limit
	}
	return min(limit, int(c.height))
}

func (c *ceiling) accepted(q Request, usual, timeout, now time.Duration) {
	r, took := &c.round, now-q.began
	r.accepted++
	if q.history.passed {
		r.recovered++
	}
	r.inFlight, r.total, r.slowest = max(r.inFlight, q.inFlight), r.total+took, max(r.slowest, took)
	if now-r.began >= timeout && r.accepted+r.timedOut >= roundResults {
		c.review(*r, usual, timeout)
		c.round = round{began: now}
	}
}

// review moves the ceiling at the end of a round.
func (c *ceiling) review(r round, usual, timeout time.Duration) {
	common := float64(min(r.recovered, r.timedOut)) >= commonShare*float64(r.accepted)
	nearMiss := r.slowest > safePart(timeout)
	waits := nearMiss || r.total/time.Duration(r.accepted) > usual*5/4+timeout/16
	collapsed := nearMiss && r.timedOut > 2*r.accepted // halving shows no effect until the queue is worked off
	if c.settling && !collapsed {
		c.settling = false
		return
	}
	cost, halvedAt := r.cost(timeout), c.halvedAt
	c.normal, c.halvedAt = min(c.normal, cost*3/2), 0
	halvedInVain := !collapsed && cost > halvedAt*3/4 && cost < halvedAt*3/2
	overloaded := common && waits && (collapsed || cost > c.normal*3/2)
	unused := c.height == 0 || c.height > float64(4*r.inFlight)
	switch {
	case halvedInVain:
		c.height, c.normal = 2*c.height, max(cost, halvedAt)
	case overloaded:
		c.height, c.halvedAt, c.settling = max(float64(c.apply(r.inFlight))/2, 1), cost, true
	case unused:
		c.height = 0
	case nearMiss && cost > c.normal*5/4:
		c.height *= carefulRise
	default:
		c.height = max(c.height*usualRise, c.height+1)
	}
}
