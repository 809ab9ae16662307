package marshal

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/stalls"
)

// LivenessHandler returns a handler for a liveness probe. It responds with 503 and the reason while
// [Marshaler.Healthy] reports a problem that a restart may fix: [ErrStalled] or [ErrTerminated].
// Otherwise it responds with 200, even during a Kafka outage. A partition that is paused at MaxInFlight
// does not count, because its handler may only be slow. Set [ConsumerOptions.StallTimeout] to detect a
// hung handler, or an application that has stopped reading. A loop that waits that long for its store
// fails the probe too, so an outage of the store can restart all workers.
func (m *Marshaler) LivenessHandler() http.Handler { return m.probe(ErrStalled, ErrTerminated) }

// ReadinessHandler returns a handler for a readiness probe. It responds with 200 while the member
// has a valid lease, even if it owns nothing, and otherwise with 503 and the reason. A failed
// partition does not affect it, so that one bad message cannot block the deploy that fixes it.
func (m *Marshaler) ReadinessHandler() http.Handler {
	return m.probe(ErrSuspended, ErrUpgradeNeeded, ErrTerminated)
}

// probe responds with the first of failOn that Healthy reports. Probes are rarely authenticated, so
// it leaves out the rest of Healthy's text, which can include a handler's errors.
func (m *Marshaler) probe(failOn ...error) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		err := m.Healthy()
		if i := slices.IndexFunc(failOn, func(target error) bool { return failsProbe(err, target) }); i >= 0 {
			http.Error(w, failOn[i].Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
	}
}

// failsProbe reports whether one of the problems that Healthy has joined is target. It leaves out
// those that a restart would not fix, and whatever a handler's own error wraps.
func failsProbe(health, target error) bool {
	problems := []error{health}
	if joined, ok := health.(interface{ Unwrap() []error }); ok {
		problems = joined.Unwrap()
	}
	return slices.ContainsFunc(problems, func(err error) bool {
		return errors.Is(err, target) && !stalls.OnlyFull(err) && !errors.Is(err, ErrHandlerFailed)
	})
}

// Healthy is like [Marshaler.Healthy], limited to this consumer's topics and the membership. It
// returns ErrTerminated after Terminate or Close.
func (c *Consumer) Healthy() error {
	if c.Terminated() {
		return ErrTerminated
	}
	return errors.Join(append(c.m.membership(), c.healthErrors()...)...)
}

// healthErrors returns the problems of this consumer alone.
func (c *Consumer) healthErrors() []error {
	errs := append(c.health.Lasting(time.Now()), c.mixtures()...)
	errs = append(errs, c.runErrors(c.m.cluster.clock.Mono())...)
	errs = append(errs, c.lifecycle.Problems()...)
	if err := c.monitor.Problem(c.m.cluster.clock.Now().Mono); err != nil {
		if c.dispatcher.mayBeAwaited() {
			err = fmt.Errorf("%w; its loop may only be idle, waiting on ConsumeChannel; the next message or a restart clears this", err)
		}
		errs = append(errs, err)
	}
	for _, p := range c.startedPartitions() {
		if d := p.stalledFor(); d > 0 {
			errs = append(errs, fmt.Errorf("%w: %s/%d has been at offset %d for %v", ErrStalled, p.topic, p.id, p.deliveries().Oldest, d.Round(time.Millisecond)))
		}
	}
	return errs
}
