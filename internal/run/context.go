package run

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// scope is the parent of the contexts of one worker's calls. Cancelling it ends the running call, and the worker
// then makes a new one.
//
// No standard context has both a deadline and a cause for its cancellation. With the cause here, a call needs
// only one.
type scope struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	clock  clock.Clock
}

// newScope returns a scope that has the values of a context, but does not end with it. Only its worker and
// its calls refer to a scope, so it needs no release.
func newScope(values context.Context, clock clock.Clock) *scope {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(values))
	return &scope{ctx: ctx, cancel: cancel, clock: clock}
}

// callContext is the context of one call. It behaves like a context from context.WithTimeout that
// is cancelled when the call returns. Creating such a context costs more than the rest of a delivery,
// so that is put off until it is needed.
type callContext struct {
	scope    *scope
	deadline atomic.Int64                // Mono, or 0 for none; set just before the call
	state    atomic.Pointer[cancellable] // nil, returned, cancelled, or the real context
	emitter  *emitter
	emits    atomic.Bool // Emit was called, so the worker must collect from the emitter
	replay   bool        // see IsReplay
}

type cancellable struct {
	ctx      context.Context
	cancel   context.CancelFunc
	returned atomic.Bool
}

// These states say what has ended a context that is not real yet. After a call that has waited, looking at the scope
// instead would miss the CPU's cache.
var returned, cancelled = new(cancellable), new(cancellable)

// setTimeout sets the deadline of a call that is made at now.
func (c *callContext) setTimeout(now, timeout time.Duration) {
	c.deadline.Store(int64(now + min(timeout, math.MaxInt64-now)))
}

// real returns the real context, and creates it on first use.
func (c *callContext) real() *cancellable {
	for {
		old := c.state.Load()
		if old != nil && old.ctx != nil {
			return old
		}
		made, parent := new(cancellable), c.scope.ctx
		if old == returned { // neither the deadline nor the scope counts any longer
			var cancel context.CancelFunc
			parent, cancel = context.WithCancel(context.WithoutCancel(parent))
			cancel()
			made.returned.Store(true)
		}
		if deadline := time.Duration(c.deadline.Load()); deadline != 0 {
			made.ctx, made.cancel = context.WithDeadline(parent, c.scope.clock.Time(deadline))
		} else {
			made.ctx, made.cancel = context.WithCancel(parent)
		}
		if c.state.CompareAndSwap(old, made) {
			return made
		}
		made.cancel()
	}
}

// noteTimeout creates the real context if the deadline has passed, so that nothing later can become its cause.
func (c *callContext) noteTimeout() {
	if deadline := time.Duration(c.deadline.Load()); deadline != 0 && c.state.Load() == nil && c.scope.clock.Mono() >= deadline {
		c.real()
	}
}

// cancel ends the context and its scope while the call is running.
func (c *callContext) cancel(cause error) {
	c.noteTimeout()
	c.scope.cancel(cause)
	c.state.CompareAndSwap(nil, cancelled)
}

// end ends the context because the call has returned.
func (c *callContext) end() {
	c.noteTimeout()
	if c.state.CompareAndSwap(nil, returned) {
		return
	}
	made := c.real()
	made.returned.Store(true)
	made.cancel()
}

func (c *callContext) hasReturned() bool {
	state := c.state.Load()
	return state == returned || state != nil && state.returned.Load()
}

func (c *callContext) Deadline() (time.Time, bool) {
	if c.deadline.Load() == 0 {
		return time.Time{}, false
	}
	return c.real().ctx.Deadline()
}

func (c *callContext) Done() <-chan struct{} { return c.real().ctx.Done() }

// Err leaves a deadline to the real context, because a loop may call it far too often to read the clock each time.
func (c *callContext) Err() error {
	if c.state.Load() == nil && c.deadline.Load() == 0 {
		return nil
	}
	return c.real().ctx.Err()
}

func (c *callContext) Value(key any) any {
	if key == (replayKey{}) {
		return c.replay
	}
	v := c.scope.ctx.Value(key)
	if _, ok := v.(context.Context); ok { // package context finds the nearest cancellable context in this way
		return c.real().ctx.Value(key)
	}
	return v
}

func (c *callContext) String() string { return "marshal handler context" }

type attemptKey struct{}

// Attempt returns the attempt number in ctx, or 1 if it has none.
func Attempt(ctx context.Context) int {
	n, _ := ctx.Value(attemptKey{}).(int)
	return max(n, 1)
}

// WithAttempt returns a context for which Attempt returns n.
func WithAttempt(ctx context.Context, n int) context.Context {
	return context.WithValue(ctx, attemptKey{}, n)
}
