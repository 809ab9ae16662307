package run

import (
	"context"
	"sync/atomic"
	"time"
)

// callContext is the context of one call. It behaves like a context from context.WithCancelCause that
// is cancelled when the call returns. Creating such a context costs more than the rest of a delivery,
// so that is put off until it is needed.
type callContext struct {
	parent  context.Context
	state   atomic.Pointer[cancellable] // nil, returned, or the real context
	emitter *emitter
	emits   atomic.Bool // Emit was called, so the worker must collect from the emitter
	replay  bool        // see IsReplay
}

type cancellable struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	returned atomic.Bool
}

// returned is the state of a call that has returned without needing a real context.
var returned = new(cancellable)

// real returns the real context, and creates it on first use.
func (c *callContext) real() *cancellable {
	for {
		old := c.state.Load()
		if old != nil && old != returned {
			return old
		}
		made := new(cancellable)
		made.ctx, made.cancel = context.WithCancelCause(c.parent)
		if old == returned {
			made.returned.Store(true)
			made.cancel(nil)
		}
		if c.state.CompareAndSwap(old, made) {
			return made
		}
		made.cancel(nil)
	}
}

// cancel ends the context while the call is running.
func (c *callContext) cancel(cause error) { c.real().cancel(cause) }

// end ends the context because the call has returned.
func (c *callContext) end() {
	if !c.state.CompareAndSwap(nil, returned) {
		c.real().returned.Store(true)
		c.cancel(nil)
	}
}

func (c *callContext) hasReturned() bool {
	state := c.state.Load()
	return state == returned || state != nil && state.returned.Load()
}

func (c *callContext) Deadline() (time.Time, bool) { return c.parent.Deadline() }

func (c *callContext) Done() <-chan struct{} { return c.real().ctx.Done() }

func (c *callContext) Err() error {
	if c.state.Load() == nil && c.parent.Err() == nil {
		return nil
	}
	return c.real().ctx.Err()
}

func (c *callContext) Value(key any) any {
	if key == (replayKey{}) {
		return c.replay
	}
	v := c.parent.Value(key)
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
