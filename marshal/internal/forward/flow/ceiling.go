package flow

import (
	"cmp"
	"time"
)

// In an unfair queue, or with one overloaded instance among several, some requests time out while later ones
// succeed. That looks like keys that hang, until those messages succeed too. If that is common, a ceiling on the
// concurrency is halved until it stops. But requests can also hang by chance, or in an instance that has stalled. So
// the ceiling is removed if it has only cost throughput.

const (
	roundResults = 12 // the fewest in a round, which also lasts a timeout
	commonShare  = 0.1

	// In timeouts:
	ceilingTrial = 6  // for which an overloaded instance can work off its queue, after the last halving
	firstRest    = 16 // until a ceiling that has not helped is tried again
	lastRest     = 128
)

type ceiling struct {
	height float64 // 0 for none
	round  round

	before          float64 // successes per second when the halving began; 0 once the timeouts have stopped
	halvedAt        time.Duration
	rest, restUntil time.Duration
}

type round struct {
	began              time.Duration
	accepted, timedOut int
	recovered          int // accepted messages that had timed out while others succeeded
	inFlight           int // the most at the start of an accepted request
	slowest            time.Duration
}

// apply returns a limit, or the ceiling if that is lower.
func (c *ceiling) apply(limit int) int {
	if c.height == 0 {
		return limit
	}
	return min(limit, int(c.height))
}

func (c *ceiling) accepted(q Request, timeout, now time.Duration) {
	r := &c.round
	if r.accepted++; q.history.passed {
		r.recovered++
	}
	r.inFlight, r.slowest = max(r.inFlight, q.inFlight), max(r.slowest, now-q.began, 1)
	if now-r.began >= timeout && r.accepted+r.timedOut >= roundResults {
		c.review(timeout, now)
		c.round = round{began: now}
	}
}

func (c *ceiling) review(timeout, now time.Duration) {
	r := c.round
	perSecond := float64(r.accepted) / (now - r.began).Seconds()
	room := float64(timeout*5/6) / float64(r.slowest)
	collapsing := r.timedOut > r.accepted && room < 1
	switch {
	case now < c.restUntil:
	case float64(min(r.recovered, r.timedOut)) < commonShare*float64(r.accepted):
		if c.height > 0 && room > 1 {
			c.height = max(c.height*min(room, 1.5), c.height+1)
		}
		if c.before, c.height = 0, c.height*1.02; c.height > float64(4*r.inFlight) {
			c.height = 0
		}
	case (perSecond >= c.before*2/3 || collapsing) && c.height != 1:
		c.height, c.before, c.halvedAt = max(float64(c.apply(r.inFlight))/2, 1), cmp.Or(c.before, perSecond), now
	case now-c.halvedAt > ceilingTrial*timeout:
		rest := min(max(2*c.rest, firstRest*timeout), lastRest*timeout)
		*c = ceiling{rest: rest, restUntil: now + rest}
	}
}
