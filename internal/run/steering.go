package run

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/withdraw"
	"github.com/kafka-marshal/marshal/internal/run/turns"
)

// This file holds what "marshal forward" needs beyond the public API: limits that follow its service, probes, and
// retries that run alone. All apply in Runner.admit. A handler that waited for them itself would start its requests
// after the checks of the lease, of pauses and of handovers. None of this works with RunBatch.

// Steerer sets the limits of a Runner. Its methods are called under Runner.mu, and must not block.
type Steerer interface {
	// Limits is called after each call of the handler, and after Review.
	Limits() Limits
	// Review is called once a second.
	Review()
}

// Limits says how much one worker may do. Options.RateLimit applies as well.
type Limits struct {
	Concurrency int     // lowers Options.Concurrency; with 0, only probes start
	AtCapacity  bool    // Concurrency is all that the dependency can take
	PerSecond   float64 // calls that may start, which is all that the dependency allows; 0 for no limit

	Failing  bool    // nothing succeeds, so only single calls start
	Probes   int     // calls that may run whatever Concurrency is, each for a message that has had none
	Position float64 // of that message in its partition's queue, from 0 for the oldest to 1 for the newest
}

// Steering configures a Runner for a Steerer.
type Steering struct {
	Steerer Steerer
	Few     int // how many calls of the kind turns.Few may run at once

	// Service, unless it is nil, is called at least once a second, and must not block. It learns whether another
	// forwarder cannot connect, and returns all but the suspects.
	Service func(othersAreDown bool) withdraw.Service
}

type steeringKey struct{}

// WithSteering returns a context for Consumer.Run that makes it follow s.
func WithSteering(ctx context.Context, s Steering) context.Context {
	return context.WithValue(ctx, steeringKey{}, s)
}

// Note is what a steered handler leaves for the next call with the same message. Like the count of attempts,
// it is dropped when the claim ends.
type Note interface {
	// Company is called under Runner.mu. It must always return the same value.
	Company() turns.Company
}

type notedError struct {
	error
	note Note
}

func (e *notedError) Unwrap() error { return e.error }

// WithNote adds a note to an error, which must not be nil. The handler must return the result unwrapped.
// The note replaces any earlier one.
func WithNote(err error, note Note) error { return &notedError{err, note} }

// splitNote undoes WithNote. The note is nil for any other error.
func splitNote(err error) (Note, error) {
	if noted, ok := err.(*notedError); ok {
		return noted.note, noted.error
	}
	return nil, err
}

// steeredCall is the value of steeredCallKey in the context of a steered handler.
type steeredCall struct {
	note      Note
	probe     bool
	inherited bool
	mayStart  func() bool
}

type steeredCallKey struct{}

// NoteOf returns the note that an earlier call has left for the message of a handler's context, or nil.
func NoteOf(ctx context.Context) Note {
	c, _ := ctx.Value(steeredCallKey{}).(steeredCall)
	return c.note
}

// IsProbe reports whether the call of a handler's context counts among Limits.Probes.
func IsProbe(ctx context.Context) bool {
	c, _ := ctx.Value(steeredCallKey{}).(steeredCall)
	return c.probe
}

// StillAdmitted reports whether the lease and the partition would still let the call of a steered handler
// start. The handler asks after a wait that it cannot avoid, such as for a connection. It is true for any
// other context.
func StillAdmitted(ctx context.Context) bool {
	c, ok := ctx.Value(steeredCallKey{}).(steeredCall)
	return !ok || c.mayStart()
}

// steering is a Runner's state for a Steerer.
type steering[M any] struct {
	steerer    Steerer
	service    func(othersAreDown bool) withdraw.Service
	limits     Limits
	rate       rateLimit     // of limits.PerSecond, as if the worker had the only partition
	heldBackAt time.Duration // Mono when rate last kept a call from starting
	pausedBy   *callError    // the last result of Unavailable
	lines      *turns.Lines[*task[M]]
	probes     turns.Probes
	probe      *task[M] // while it is being admitted as one
}

// startSteering sets r.steering if ctx has come from WithSteering.
func (r *Runner[M]) startSteering(ctx context.Context) {
	if s, ok := ctx.Value(steeringKey{}).(Steering); ok {
		r.steering = &steering[M]{steerer: s.Steerer, service: s.Service, lines: turns.New[*task[M]](s.Few)}
		r.queue.Lots = rand.NewPCG(1, 2)
		r.pool.concurrency = s.Steerer.Limits().Concurrency
		r.steering.probes = turns.Probes{Most: r.config.Concurrency, Concurrency: r.pool.concurrency}
	}
}

// followLimits applies the present limits of the Steerer.
func (r *Runner[M]) followLimits(now time.Duration) {
	s := r.steering
	s.limits = s.steerer.Limits()
	s.rate.set(s.limits.PerSecond, 1, 1, now)
	s.probes.Concurrency, s.probes.Probes = s.limits.Concurrency, s.limits.Probes
	r.pool.forProbes = s.probes.Workers()
	r.pool.concurrency = max(s.limits.Concurrency, 1) // a dead letter may need a worker
}

// startAt returns the earliest time at which the Steerer's rate lets another call start.
func (s *steering[M]) startAt(now time.Duration) time.Duration {
	if s.rate.perSecond == 0 {
		return now
	}
	at := s.rate.startAt(1, now)
	if at > now {
		s.heldBackAt = now
	}
	return at
}

// company returns which calls may run beside the next call of the handler for j.
func (j *job[M]) company() turns.Company {
	if j.failure == nil || j.failure.note == nil {
		return turns.Any
	}
	return j.failure.note.Company()
}

// started counts a call of the handler.
func (s *steering[M]) started(c *call[M]) {
	c.company, c.probe = c.tasks[0].Value.company(), c.tasks[0] == s.probe
	s.probes.Started(c.probe)
	s.lines.Started(c.company)
	s.rate.started(1, c.startedAt)
}

func (s *steering[M]) ended(c *call[M]) {
	s.probes.Ended(c.probe)
	s.lines.Ended(c.company)
}

// steeredContext adds a steeredCall to the context of a call for j. It is called without the lock.
func (r *Runner[M]) steeredContext(ctx context.Context, j *job[M], probe bool) context.Context {
	owner := j.source.partition.Owner
	c := steeredCall{
		probe: probe, inherited: j.source.partition.Inherited,
		mayStart: func() bool { return r.checkLease().valid && owner.Open() && r.stop.Err() == nil },
	}
	if j.failure != nil {
		c.note = j.failure.note
	}
	return context.WithValue(ctx, steeredCallKey{}, c)
}

// keepNote stores the note of a call whose error has just been applied to j. After Postpone, j may have no failure
// record yet. It then gets an empty one, which nothing reports, because j is not among the failing messages.
func (j *job[M]) keepNote(note Note) {
	if note == nil {
		return
	}
	if j.failure == nil {
		j.failure = new(failure)
	}
	j.failure.note = note
	j.source.maySuspect = j.source.maySuspect || j.isSuspect()
}

// hasWork reports whether a call of the handler may have its turn. queued says that the queue has work.
func (s *steering[M]) hasWork(queued bool) bool {
	_, ok := s.lines.Next()
	return ok || queued && s.lines.Admits(turns.Any)
}

// stepProbe is like Runner.step for a probe. It first loads all that the partition's limits allow, so that the
// probe can reach beyond a long run of bad messages.
func (r *Runner[M]) stepProbe(w *worker[M], check leaseCheck) bool {
	s := r.steering
	if !s.probes.IsNext() || !s.lines.Admits(turns.Any) {
		return false
	}
	l := r.queue.NextUntried()
	if l == nil {
		return false
	}
	if !l.Value.open() {
		r.queue.Suspend(l)
		return true
	}
	s.probe = r.queue.StartAhead(l, s.limits.Position)
	r.startTask(w, l, s.probe, check)
	s.probe = nil
	return true
}

// startFromLine takes a message whose turn has come, and gives w its call if that may start. It returns false
// if there is no such message. One that may not start, as when its partition is draining, returns to the queue
// and holds nothing up.
func (r *Runner[M]) startFromLine(w *worker[M], check leaseCheck) bool {
	t, ok := r.steering.lines.Next()
	if ok {
		r.steering.lines.Leave(t, t.Value.company())
		r.queue.Resume(t.Value.source.lane, t)
		r.startOne(w, t, check)
	}
	return ok
}

// awaitTurn makes a task that the queue counts as running wait for its turn.
func (r *Runner[M]) awaitTurn(t *task[M]) {
	r.block(t)
	if company := t.Value.company(); company == turns.Any {
		r.queue.Unblock(t.Value.source.lane, t)
	} else {
		r.steering.lines.Join(t, company)
	}
}

// atCapacity reports whether the Steerer's limits are holding calls back.
func (r *Runner[M]) atCapacity(now time.Duration) bool {
	return r.steering != nil && r.steering.limits.AtCapacity && r.pool.allBusy() || r.steeredRate(now) || r.onlyProbes() && !r.steeredPause(now)
}

func (r *Runner[M]) onlyProbes() bool { return r.steering != nil && r.steering.limits.Failing }

// steeredRate reports whether the Steerer's rate is holding calls back, outside an outage. The dependency then
// refuses many calls, and that is no fault of their messages.
func (r *Runner[M]) steeredRate(now time.Duration) bool {
	return r.steering != nil && isRecent(r.steering.heldBackAt, now) && !r.steeredPause(now) && !r.onlyProbes()
}

// steeredPause reports whether Unavailable keeps pausing a steered worker. Such a handler returns RetryAfter until
// it recognizes an outage, and those messages are then waiting for the outage to end.
func (r *Runner[M]) steeredPause(now time.Duration) bool {
	_, until := r.throttle.pauses.Period()
	return r.steering != nil && r.steering.pausedBy != nil && isRecent(until, now)
}

// blamePause makes t name the error that keeps pausing a steered worker, unless its message is at fault. The
// message may have failed in another way as the outage began, and its next call can be far off.
func (r *Runner[M]) blamePause(t *Trouble[M], now time.Duration) {
	if r.steeredPause(now) && t.cause != extension.CauseNone && t.failure.state == retrying {
		t.cause, t.failure.cause = extension.CauseUnavailable, r.steering.pausedBy
	}
}

// rateReason says what the user has set that limits the rate.
func (r *Runner[M]) rateReason() string {
	switch {
	case r.throttle.rate.perSecond == 0:
		return ""
	case r.steering != nil:
		return extension.ReasonForwardRate
	}
	return "the worker has reached its share of RateLimit"
}
