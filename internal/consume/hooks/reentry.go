package hooks

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// This file handles the calls that a hook makes to the library, and that would wait for that same hook.

// goroutineID returns the number of the calling goroutine, or 0 if it is unknown. Terminate takes no
// context, so nothing else can show that a hook has called it. With 0, such a call waits for its time limit.
func goroutineID() uint64 {
	var buf [40]byte
	rest, _ := bytes.CutPrefix(buf[:runtime.Stack(buf[:], false)], []byte("goroutine "))
	number, _, _ := bytes.Cut(rest, []byte(" "))
	id, _ := strconv.ParseUint(string(number), 10, 64)
	return id
}

// enter records that the calling goroutine runs a hook, and returns a function that undoes that.
func (r *Registry) enter(running *call) (exit func()) {
	id := goroutineID()
	if id == 0 {
		return func() {}
	}
	r.callers.Store(id, running)
	r.running.Add(1)
	return func() {
		r.running.Add(-1)
		r.callers.Delete(id)
	}
}

// caller returns the hook that the calling goroutine runs, or nil. It is cheap while no hook runs.
func (r *Registry) caller() *call {
	if r.running.Load() == 0 {
		return nil
	}
	found, _ := r.callers.Load(goroutineID())
	running, _ := found.(*call)
	return running
}

// claimKey is the context key for the Claim of a hook.
type claimKey struct{}

// claimOf returns the claim whose hook's context ctx derives from, or else whose hook is the caller. It
// returns nil if there is none.
func (r *Registry) claimOf(ctx context.Context) *Claim {
	if c, ok := ctx.Value(claimKey{}).(*Claim); ok {
		return c
	}
	if running := r.caller(); running != nil {
		return running.claim
	}
	return nil
}

// InHook reports whether a call with ctx comes from a hook. It is false for nil.
func (m *Manager) InHook(ctx context.Context) bool { return m != nil && m.registry.claimOf(ctx) != nil }

// Owns reports whether a call with ctx comes from one of c's hooks. It is false for nil.
func (c *Claim) Owns(ctx context.Context) bool { return c != nil && c.m.registry.claimOf(ctx) == c }

// ErrReadInHook refuses a read that could wait forever, because delivery waits for the hook.
var ErrReadInHook = errors.New("marshal: a claim hook cannot wait for its own consumer to deliver; read after the hook has returned")

// BlocksDelivery reports whether the caller is one of m's hooks, and has given ctx no deadline of its own.
// It is false for nil.
func (m *Manager) BlocksDelivery(ctx context.Context) bool {
	if m == nil {
		return false
	}
	running := m.registry.caller()
	if running == nil || running.claim.m != m {
		return false
	}
	deadline, limited := ctx.Deadline()
	ofHook, _ := running.ctx.Deadline()
	return !limited || deadline.Equal(ofHook)
}

// Owner is a consumer, its Marshaler or their cluster. Terminating one waits for the consumer's hooks.
type Owner interface{ Terminated() bool }

// Detach returns false unless the caller is a hook that owner's termination waits for. In that case it
// runs terminate on a new goroutine, and returns true once the termination has begun. That keeps ctx's
// deadline but ignores its cancellation, because a termination cancels OnAssigned.
func (r *Registry) Detach(ctx context.Context, owner Owner, terminate func(context.Context) error) bool {
	running := r.caller()
	if running == nil {
		return false
	}
	config := &running.claim.m.config
	i := slices.Index(config.Owners, owner)
	if i < 0 {
		return false
	}
	if !owner.Terminated() {
		deadline, limited := ctx.Deadline()
		if !limited {
			deadline = time.Now().Add(maxCloseWait)
		}
		go func() {
			ctx, cancel := context.WithDeadline(context.Background(), deadline)
			defer cancel()
			if err := terminate(ctx); err != nil {
				text := "the termination that " + string(running.hook) + " began was not confirmed: " + err.Error()
				config.Emit(logrus.WarnLevel, event.Event{Kind: event.Trouble, Err: &hookError{text, []error{err}}, Text: text})
			}
		}()
	}
	for slices.ContainsFunc(config.Owners[:i+1], func(o Owner) bool { return !o.Terminated() }) {
		time.Sleep(time.Millisecond) // no I/O comes before that point
	}
	return true
}

// seekGrace is how long a Seek may take after it has ended the claim whose hook called it.
const seekGrace = 5 * time.Second

// OutliveClaim returns the context for a Seek. A Seek ends the claim, and with it the context of the
// claim's hook, before it is complete. So if ctx ends for that reason, the result lasts a little longer.
func OutliveClaim(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, inHook := ctx.Value(claimKey{}).(*Claim); !inHook {
		return ctx, func() {}
	}
	base, stopDeadline := context.WithoutCancel(ctx), func() {}
	if deadline, limited := ctx.Deadline(); limited {
		base, stopDeadline = context.WithDeadline(base, deadline)
	}
	longer, cancel := context.WithCancel(base)
	stop := context.AfterFunc(ctx, func() {
		defer cancel()
		if errors.Is(context.Cause(ctx), sentinel.ErrClaimLost) || errors.Is(ctx.Err(), context.DeadlineExceeded) {
			clock.Sleep(longer, seekGrace) // longer ends at the deadline, with the same error
		}
	})
	return longer, func() { stop(); cancel(); stopDeadline() }
}
