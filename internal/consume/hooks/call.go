package hooks

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Hooks is the application's code for one claim.
type Hooks interface {
	OnAssigned(ctx context.Context) error
	OnRevoked(ctx context.Context) error
	OnLost()
}

// Functions has the fields of marshal.ClaimHooks. Any of them may be nil.
type Functions[C any] struct {
	OnAssigned, OnRevoked func(context.Context, C) error
	OnLost                func(C)
}

// Bind returns the Hooks that pass claim to the functions.
func (f Functions[C]) Bind(claim C) Hooks { return bound[C]{f, claim} }

type bound[C any] struct {
	f     Functions[C]
	claim C
}

func (b bound[C]) OnAssigned(ctx context.Context) error { return b.call(ctx, b.f.OnAssigned) }
func (b bound[C]) OnRevoked(ctx context.Context) error  { return b.call(ctx, b.f.OnRevoked) }

func (b bound[C]) OnLost() {
	if b.f.OnLost != nil {
		b.f.OnLost(b.claim)
	}
}

func (b bound[C]) call(ctx context.Context, f func(context.Context, C) error) error {
	if f == nil {
		return nil
	}
	return f(ctx, b.claim)
}

// hook is the name of a method of Hooks.
type hook string

const (
	onAssigned hook = "OnAssigned"
	onRevoked  hook = "OnRevoked"
	onLost     hook = "OnLost"
)

// call is one run of a hook.
type call struct {
	claim  *Claim
	hook   hook
	ctx    context.Context
	cancel context.CancelCauseFunc
	dueAt  time.Time // from when it is expected to have returned; zero if it may take any time
}

// interrupt cancels the call's context.
func (c *call) interrupt(cause error, now time.Time) {
	c.cancel(cause)
	if c.dueAt.IsZero() {
		c.dueAt = now
	}
}

// start runs a hook on a new goroutine. The caller holds the lock.
func (c *Claim) start(name hook, deadline time.Time, run func(context.Context) error) {
	ctx, cancel := context.WithCancelCause(context.WithValue(context.Background(), claimKey{}, c))
	stop := func() {}
	if !deadline.IsZero() {
		ctx, stop = context.WithDeadline(ctx, deadline)
	}
	running := &call{claim: c, hook: name, ctx: ctx, cancel: cancel}
	c.call = running
	go func() {
		defer c.m.registry.enter(running)()
		var result *failure
		returned := false
		defer func() {
			if !returned {
				result = recovered(recover())
			}
			stop()
			cancel(nil)
			c.update(func() { c.returned(result, time.Now()) })
		}()
		if err := run(ctx); err != nil {
			result = newFailure(err)
		}
		returned = true
	}()
}

// failure is a hook's error or panic. An error's methods are application code, so its text is taken
// before the lock is.
type failure struct {
	err   error
	text  string
	stack []byte // of a panic
}

// maxErrorText limits the text of an application's error, in bytes.
const maxErrorText = 1024

func newFailure(err error) *failure {
	text := err.Error()
	if len(text) > maxErrorText {
		text = strings.ToValidUTF8(text[:maxErrorText], "") + "..."
	}
	return &failure{err: err, text: lease.Printable(text)}
}

// recovered describes a result of recover. It must be called by the deferred function.
func recovered(value any) *failure {
	var err error
	switch v := value.(type) {
	case nil:
		err = errors.New("runtime.Goexit was called")
	case error:
		err = fmt.Errorf("panic: %w", v)
	default:
		err = fmt.Errorf("panic: %v", v)
	}
	f := newFailure(err)
	f.stack = debug.Stack()
	return f
}
