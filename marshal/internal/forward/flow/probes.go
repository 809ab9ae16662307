package flow

import (
	"math"
	"time"
)

// When nothing succeeds, either the service is in trouble, or the oldest messages are all bad. More requests would
// harm it in the first case, and fewer would never get past those messages in the second. So single probes go out,
// and they take messages from further on in the backlog.

const (
	// Failures in a row that stop ordinary requests. With one healthy message in twenty, so many are very rare.
	manyFailures = 224
	// Fewer are enough once they have lasted, because a limit per second would have let some requests through.
	fewFailures  = 3
	failuresLast = 3 * time.Second
	// Where most requests fail anyway, a streak must also be so many times as long as usual.
	unusual = 8

	quickRest   = 500 * time.Millisecond // after a probe that was refused; the next review then sends another
	longestRest = 2 * time.Minute        // or four timeouts, if that is less

	// Once in so many probes, an ordinary request takes the turn, in case only the retries can succeed.
	ordinaryTurn = 4
)

// streak follows the failures since the last success.
type streak struct {
	since              time.Duration
	requests, messages int     // that have failed quickly; a message counts only with its first failure
	timeouts           int     // of requests during which nothing has succeeded
	total              bool    // the quick failures have lasted, for several messages
	usual              float64 // the requests of earlier streaks, on average
}

// failed records a quick failure, and reports whether ordinary requests must stop. alone says that no request is in
// flight, which the service may have admitted. The streak must have lasted at least for patience.
func (s *streak) failed(first, alone bool, patience, now time.Duration) (stop bool) {
	if s.requests == 0 || first && s.messages == 0 {
		s.since = now
	}
	s.requests++
	if first {
		s.messages++
	}
	if float64(s.requests) < unusual*s.usual || now-s.since < patience {
		return false
	}
	lasted := now-s.since >= failuresLast
	s.total = s.total || lasted && alone && s.messages >= fewFailures
	return s.total || s.messages >= manyFailures || lasted && s.requests >= manyFailures
}

// probes decides when a probe is sent, and when ordinary requests stop.
type probes struct {
	streak
	workedAt time.Duration // the last success
	inFlight int

	only  bool // ordinary requests have stopped
	found int  // probes that have succeeded since an ordinary request has; at most 1 after one has failed

	due, ordinaryDue     bool          // one request of that kind may start
	nextAt               time.Duration // when the next becomes due
	sent, retried        int           // since the last success: probes, and ordinary requests in their place
	probeRest, retryRest time.Duration // apart, so that retries that hang do not hold new messages up
	place                int           // see position
}

// limits returns how many requests may be in flight for an ordinary one to start, and how many probes.
func (p *probes) limits(concurrency int) (ordinary, probes int) {
	if p.due {
		probes = p.inFlight + 1
	}
	switch {
	case p.ordinaryDue:
		return 1, probes
	case p.only:
		return 0, probes
	case p.found > 0: // a quarter works through the run, and the healthy messages behind it get the rest
		ahead := concurrency * 3 / 4
		return min(concurrency-ahead+p.inFlight, concurrency), max(probes, ahead)
	}
	return concurrency, probes
}

// silentDuring reports whether nothing has succeeded since q was sent.
func (p *probes) silentDuring(q Request) bool { return q.quietSince == p.workedAt }

// passesRun reports whether probes keep succeeding while ordinary requests do not, which no rate limit would cause.
func (p *probes) passesRun() bool { return p.found >= 4 }

// position says which message the next probe takes, from 0 for the oldest to 1 for the newest. It stays where
// probes succeed. Otherwise it alternates between the newest and the rest of the backlog.
func (p *probes) position() float64 {
	if p.place%2 == 0 {
		return 1
	}
	return spread(p.place/2 + 1)
}

// spread returns the nth of a sequence that covers the range from 0 to 1 evenly, wherever it is cut off.
func spread(n int) float64 { return math.Mod(float64(n)*math.Phi, 1) }

func (p *probes) start(q *Request) {
	q.single, q.quietSince, q.place = p.only, p.workedAt, p.place
	switch {
	case q.probe:
		if p.found == 0 { // it may hang, so the next cannot wait for its result
			p.place++
		}
		p.inFlight++
		p.sent++
		p.due = false
	case p.only:
		p.retried++
	}
	p.ordinaryDue = false
}

// stop stops the ordinary requests.
func (p *probes) stop() {
	if !p.only {
		p.only, p.due, p.sent, p.nextAt = true, p.inFlight == 0, 0, 0
	}
}

// resume undoes stop, unless requests also time out.
func (p *probes) resume() {
	if p.timeouts == 0 {
		p.only, p.ordinaryDue = false, false
	}
}

// worked records the end of a request that shows that the service works.
func (p *probes) worked(q Request, now time.Duration) {
	next := probes{workedAt: now, inFlight: p.inFlight}
	next.usual = p.usual + (float64(min(p.requests, manyFailures))-p.usual)/16
	if q.probe {
		next.inFlight--
		if p.found > 0 || p.silentDuring(q) { // otherwise ordinary requests work too
			next.found, next.place = p.found+1, q.place
		}
	}
	*p = next
}

// ended records the end of any other request. timeout is 0 unless it has timed out. The service may then be working
// off requests that nobody waits for, so the rests grow until even a slow one gains on the probes.
func (p *probes) ended(q Request, timeout, now time.Duration) {
	rest := &p.retryRest
	if q.probe {
		p.inFlight--
		p.place, p.found = max(p.place, q.place+1), min(p.found, 1)
		rest = &p.probeRest
	}
	switch {
	case q.single && p.only && timeout > 0:
		*rest = min(*rest+timeout/2, 4*timeout, longestRest)
		p.nextAt = now + *rest
	case p.only:
		p.nextAt = max(p.nextAt, now+quickRest)
	}
}

// review makes the next request due.
func (p *probes) review(c *concurrency, now time.Duration) {
	switch {
	case !p.only:
		p.reviewFull(c, now)
	case now < p.nextAt:
	case c.inFlight > 0:
		p.due = p.due || p.inFlight+p.retried == 0
	case p.due, p.sent >= (p.retried+1)*ordinaryTurn && !p.ordinaryDue: // with due, there was no new message
		p.ordinaryDue = true
	default:
		p.due = true
	}
}

// reviewFull sends probes before any request has timed out, if the limit is full of requests that do not end.
func (p *probes) reviewFull(c *concurrency, now time.Duration) {
	wait := max(c.timeout/4, 2*c.average)
	switch {
	case c.inFlight < c.current():
		p.due, p.nextAt = false, now+wait
	case now >= max(p.nextAt, p.workedAt+wait):
		p.due, p.nextAt = true, now+wait
	}
}
