// Package flow decides how much "marshal forward" sends, and which failures it blames on a message. The
// results of requests and their times go in; limits and verdicts come out. It has no clock, lock or goroutine.
// docs/forward.md states its rules for users.
//
// One idea recurs: a message gets one vote. Only its first trouble of each kind lowers a limit or a score, so the
// retries of bad keys cannot outvote healthy traffic.
//
// Read Controller.End first. concurrency.go and rate.go set the two limits, and blame.go judges rejections and
// broken connections.
package flow

import (
	"cmp"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/turns"
)

// Config holds the flags that the decisions depend on.
type Config struct {
	Concurrency int           // the most requests in flight
	StartFull   bool          // start with that many, because the user has chosen the number
	Timeout     time.Duration // of one request; it must be positive
	MaxAttempts int           // 0 for no limit
	MaxOutage   time.Duration
}

// Outcome is how a request has ended.
type Outcome int

// The outcomes.
const (
	Accepted    Outcome = iota // 2xx
	Unusable                   // it is a dead letter whatever other messages get, as with a reply that is too large
	Rejected                   // the service calls the message invalid
	Failed                     // any other error of the service
	TimedOut                   // no complete response in time
	BadGateway                 // a proxy got no response from the service
	Deferred                   // the message must wait, but that says nothing about the load
	Throttled                  // 429
	Unavailable                // 503 without Retry-After
	Down                       // no connection, or 503 with Retry-After
	Broken                     // the connection broke before the response was complete
	Abandoned                  // the claim is ending, or the worker is stopping
)

// Result describes the end of a request.
type Result struct {
	Outcome Outcome
	Delay   time.Duration // that the service has asked for, or 0
}

// Action is what becomes of a message after a request.
type Action int

// The actions.
const (
	Commit      Action = iota
	DeadLetter         // at once
	Attempt            // count a failed attempt, unless Run takes it for an outage
	KeyWaits           // retry it after the delay
	WorkerWaits        // start no request during the delay
	Repeat             // retry it after the delay, without reporting a failure
)

// Verdict is the decision on a request's message.
type Verdict struct {
	Action  Action
	Delay   time.Duration // 0 selects Run's backoff
	History History       // for the message's next request
}

// History is what is known of a message's earlier requests. The zero value is that of a new message.
type History struct {
	timedOut, rejected bool // it has had that vote
	refusals           int  // responses of 429, or of 503 without Retry-After
	gateway            gatewayErrors
	suspicion
}

// Company returns which requests may be in flight beside the message's next one.
func (h History) Company() turns.Company {
	switch h.breaks {
	case 0:
		return turns.Any
	case 1:
		return turns.Few
	}
	return turns.Alone
}

// Request describes the start of a request.
type Request struct {
	history  History
	attempt  int
	began    time.Duration
	number   int64 // in the order of starts
	inFlight int   // including itself
	rate     float64
}

// Controller holds what a forwarder has learned about its service. Times are readings of one monotonic clock.
type Controller struct {
	config      Config
	concurrency concurrency
	rate        rate
	streak      streak
	trust       trust
	traffic     traffic

	working bool // the service has accepted the last request that ended
}

// New returns a Controller for a forwarder that starts at time 0.
func New(config Config) *Controller {
	return &Controller{config: config, concurrency: newConcurrency(config), trust: trust{score: firstTrust}}
}

// Limits says how much may be sent.
type Limits struct {
	Concurrency int     // requests in flight
	AtCapacity  bool    // more would only wait in the service's queue
	PerSecond   float64 // requests that may start; 0 for no limit
}

// Limits returns the present limits.
func (c *Controller) Limits() Limits {
	return Limits{c.concurrency.limit, c.concurrency.atCapacity(), c.rate.perSecond}
}

// Few returns how many messages may be sent at once after their first broken connection. Another crash makes
// suspects of them all, and each suspect then holds everything else up for one request.
func (c Config) Few() int { return max(32, c.Concurrency/8) }

// Review lets the limits change while no request ends. Call it about once a second.
func (c *Controller) Review(now time.Duration) { c.concurrency.review(now) }

// Start records a request for a message with the given history, in Run's given attempt. Pass the result to End.
func (c *Controller) Start(h History, attempt int, now time.Duration) Request {
	q := Request{history: h, attempt: attempt, began: now, rate: c.rate.perSecond}
	q.number, q.inFlight = c.concurrency.start()
	c.traffic.sent = q.number
	return q
}

const (
	probeInterval    = 500 * time.Millisecond // while no connection can be made
	unavailableDelay = time.Second            // while the service answers only 503
)

// End records the result of a request, and decides on its message.
func (c *Controller) End(q Request, r Result, now time.Duration) Verdict {
	v := Verdict{Action: KeyWaits, Delay: r.Delay, History: q.history}
	h := &v.History
	c.concurrency.end()
	switch r.Outcome {
	case Accepted:
		c.traffic.answered(q)
		c.concurrency.accepted(q, now)
		c.rate.accepted(h.refusals == 0)
		c.streak = streak{}
		c.trust.accepted()
		v.Action = Commit
	case Unusable:
		c.traffic.answered(q)
		v.Action = DeadLetter
	case Rejected:
		c.traffic.answered(q)
		v.Action = Attempt // Run holds such failures back like those of an outage
		if c.trust.rejected(!h.rejected, now, c.config.MaxOutage) {
			v.Action = DeadLetter
		}
		h.rejected = true
	case Failed:
		v.Action = Attempt
	case TimedOut:
		if !h.timedOut {
			c.concurrency.timedOut(q)
		}
		v.Action, h.timedOut = Attempt, true
	case BadGateway:
		last := c.config.MaxAttempts > 0 && q.attempt >= c.config.MaxAttempts
		if !h.gateway.spares(last, c.traffic.answers, now, c.config.MaxOutage) {
			v.Action = Attempt
		}
	case Throttled, Unavailable:
		h.refusals++
		c.streak.refused(h.refusals == 1, c.concurrency.inFlight == 0, now)
		c.rate.refused(h.refusals == 1, q.rate, r.Delay)
		v.Delay = cmp.Or(r.Delay, c.rate.retryDelay(h.refusals))
		switch {
		case r.Outcome == Throttled && c.streak.total:
			c.rate.perSecond = 0 // it may be a run of one tenant's messages, with healthy ones behind it
		case r.Outcome == Unavailable && (c.streak.total || c.rate.perSecond == minRate):
			v.Action, v.Delay = WorkerWaits, unavailableDelay
		}
	case Down:
		if v.Action = WorkerWaits; r.Delay == 0 {
			v.Delay = probeInterval
		}
	case Broken:
		// Without this vote, a service that drops every request would make suspects of the whole backlog.
		if h.breaks == 0 {
			c.rate.lower(refusalSteps, q.rate)
		}
		if v.Delay = h.broke(&c.traffic); c.config.MaxAttempts > 0 && h.counted >= c.config.MaxAttempts {
			v.Action = DeadLetter
		}
	case Abandoned:
		v.Action, v.Delay = Repeat, probeInterval
	}
	if clearsSuspicion(r.Outcome, c.working) {
		h.suspicion = suspicion{}
	}
	c.working = r.Outcome == Accepted
	return v
}
