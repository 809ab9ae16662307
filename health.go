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

// Healthy returns nil if the member and its Consumers are working normally. Otherwise it joins all
// current problems into one error, for use with [errors.Is] and [errors.As]. It makes no request.
//
// A restart can fix these, so they should fail a liveness probe:
//   - [ErrTerminated]: the Marshaler was terminated.
//   - [ErrStalled]: the application is not processing its messages, and may be hung. It also reports a
//     partition at MaxInFlight, which [Marshaler.LivenessHandler] does not count.
//
// A restart does not fix these:
//   - [ErrSuspended]: the member is joining, or its lease is not confirmed. Delivery resumes
//     automatically, so fail only a readiness probe.
//   - [ErrUpgradeNeeded]: the group uses a newer protocol version. Deploy that version.
//   - [*PartitionError]: a partition cannot be read. See its cause.
//   - [ErrHandlerFailed]: a message keeps failing under [Consumer.Run], or an OnAssigned hook does.
//   - Any other error: a duplicate client ID, a missing topic, mixed ClaimEntireTopic settings, a hook
//     that does not return, a member whose release is too old, or brokers that reject requests or do
//     not respond.
//
// ErrStalled remains after the claim has moved or ended, until the application requests or waits
// for a message, receives one from ConsumeChannel, or commits one.
//
// A problem that may be transient appears once it has lasted for 2 s. It disappears with its cause
// or, if only failed attempts reveal it, after 5 s plus one retry period (CommitInterval,
// WatchInterval, RetryBackoffMax or the request timeout).
func (m *Marshaler) Healthy() error {
	m.mustBeReal()
	if m.Terminated() {
		return ErrTerminated
	}
	errs := m.membership()
	m.group.mu.Lock()
	consumers := slices.Clone(m.consumers)
	m.group.mu.Unlock()
	for _, c := range consumers {
		errs = append(errs, c.healthErrors()...)
	}
	return errors.Join(errs...)
}

var (
	errReplaying        = fmt.Errorf("%w: the group's history is being read", ErrSuspended)
	errJoining          = fmt.Errorf("%w: joining the group", ErrSuspended)
	errLeaseUnconfirmed = fmt.Errorf("%w: the lease was not confirmed in time", ErrSuspended)
)

// membership returns the problems with the lease and with access to the coordination topic.
func (m *Marshaler) membership() []error {
	var errs []error
	m.group.mu.Lock()
	switch {
	case m.outdated:
		errs = append(errs, ErrUpgradeNeeded)
	case !m.group.Live():
		errs = append(errs, errReplaying)
	case m.member == nil || m.group.Log().World().Instance(m.instance) == nil:
		errs = append(errs, errJoining)
	case !m.leaseValid():
		errs = append(errs, errLeaseUnconfirmed)
	}
	m.group.mu.Unlock()
	if err := m.lastError(); len(errs) > 0 && err != nil && !errors.Is(err, ErrUpgradeNeeded) {
		errs[0] = fmt.Errorf("%w: %w", errs[0], err)
	}
	now := time.Now()
	return slices.Concat(errs, m.cluster.logger.Problems.Lasting(now), m.group.Problems(now), m.problems.Lasting(now))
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
