package combine

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal"
)

// This file draws how long handler calls take, from 1 ms to 20 s. Simulated time costs CPU time for
// heartbeats and fetches, so a plan with long calls gets few messages.

// callTimePlan holds the settings of a plan that depend on the duration of calls.
type callTimePlan struct {
	TimeoutMargin time.Duration // is added to each timeout that a call must not reach

	// These are for themeFailingMessage.
	Pace        time.Duration // each step produces one message, and takes this long
	FailsAtOnce bool          // the failing message's calls take no time
}

const (
	themeFailingMessage = "one failing message"
	failingOffset       = 8
)

// drawCallTime draws a duration from 1 ms to 20 s. Each order of magnitude is equally likely.
func drawCallTime(r *rand.Rand) time.Duration {
	return time.Duration(float64(ms) * math.Pow(20_000, r.Float64()))
}

// chooseCallTime picks a random duration of handler calls for half of the general-purpose scenarios (themeMixed).
func (p *plan) chooseCallTime(r *rand.Rand) {
	if p.Theme != themeMixed || oneIn(r, 2) {
		return
	}
	p.allowCallsOf(drawCallTime(r))
	messages := int(2 * time.Minute / p.MaxWork) // they take about a minute if they run one after the other
	p.Steps = min(p.Steps, messages)
	p.Burst = min(p.Burst, messages/p.Steps)
	p.Backlog = min(p.Backlog, p.Burst)
}

func (p *plan) allowCallsOf(longest time.Duration) {
	p.MaxWork, p.TimeoutMargin = longest, longest
	if p.Run.Timeout > 0 {
		p.Run.Timeout += p.TimeoutMargin
	}
	if p.Consumer.StallTimeout > 0 {
		p.Consumer.StallTimeout += p.TimeoutMargin
	}
}

// drainTimeout returns the workers' DrainTimeout. Unless the plan sets one, it is long enough for any call,
// and for the outputs and transactions that follow it.
func (p *plan) drainTimeout() time.Duration {
	return cmp.Or(p.Consumer.DrainTimeout, 5*time.Second+p.TimeoutMargin+p.Distance.forHandover()+p.forBufferedOutputs())
}

// failOneMessage sets up a plan in which one message keeps failing, while one worker handles a steady
// stream of others.
func (p *plan) failOneMessage(r *rand.Rand) {
	p.Theme = themeFailingMessage
	p.liftLimits()
	p.orderBy(pick(r, marshal.OrderByKey, marshal.OrderNone))
	p.allowCallsOf(drawCallTime(r))
	p.MinWork = pick(r, p.MaxWork/2, p.MaxWork)
	p.FailsAtOnce = !oneIn(r, 3)
	p.Partitions, p.Backlog, p.Keys = 1, 1, 1000
	p.TroubleOneIn, p.Killers = 0, 0
	p.Run.Concurrency = 256
	p.Run.MaxOutage = 3 * time.Minute
	p.Steps, p.Events = 60, []event{eventNothing}
	p.Pace = max(p.MaxWork/failingOffset, 200*ms)
}

// isFailingMessage reports whether the scenario has one message that keeps failing
// (themeFailingMessage), and this is that message.
func (p *plan) isFailingMessage(in *input) bool {
	return p.Theme == themeFailingMessage && in.offset == failingOffset
}

// checkBackoff checks that the failing message gets only a few more calls than its backoff allows,
// while other messages succeed. The caller holds the lock.
func (s *simulation) checkBackoff(c *call, in *input) {
	if !s.isFailingMessage(in) || s.phase != phaseEvents {
		return
	}
	// MaxOutage adds retries that probe for an outage (see package outage). The wait between them
	// doubles at most eight times, and a few probes come before the first wait.
	allowed := 12
	if s.Batches { // a failed batch waits too, and is then split in half
		allowed *= 2
	}
	failingFor, longest := c.began.Sub(in.firstCall), cmp.Or(s.Run.RetryBackoffMax, 30*time.Second)
	for waited, backoff := time.Duration(0), 100*ms; waited <= failingFor; backoff = min(2*backoff, longest/2) {
		waited += backoff
		allowed++
	}
	if calls := in.calls - in.postponed + 1; calls > allowed {
		s.violate("backoff", fmt.Sprintf("%v is call %d for %v in %v, and %d are allowed", c, calls, in, failingFor, allowed))
	}
}
