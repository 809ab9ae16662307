package workers

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/hooklog"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	hookTime       = 200 * time.Millisecond // the longest that a hook takes, unless it deliberately misses its deadline
	hookFailsOneIn = 8
	overrunsOneIn  = 32 // one in this many calls of OnRevoked overruns its deadline
)

// wantsRecordedHooks reports whether Options.Hooks is set but empty.
func (w Worker) wantsRecordedHooks() bool {
	h := w.Options.Hooks
	return h != nil && h.OnAssigned == nil && h.OnRevoked == nil && h.OnLost == nil
}

// recordedHooks returns hooks that take a while, sometimes fail, and write their calls to m.hooks.
func (m *Member) recordedHooks() *marshal.ClaimHooks {
	return &marshal.ClaimHooks{
		OnAssigned: func(_ context.Context, c *marshal.Claim) error {
			returned := m.startHook(hooklog.Assigned, c)
			err := hookWork()
			returned(testutil.Now(), err == nil)
			return err
		},
		OnRevoked: func(ctx context.Context, c *marshal.Claim) error {
			returned := m.startHook(hooklog.Revoked, c)
			leased := m.leased()
			if rand.N(overrunsOneIn) == 0 {
				<-ctx.Done()
			}
			err := hookWork()
			// The hook counts as late if its deadline has passed. ctx.Err cannot tell that, because ctx
			// also ends if Marshal wrongly releases the partition early.
			now := testutil.Now()
			deadline, _ := ctx.Deadline()
			returned(now, leased && m.leased() && time.Now().Before(deadline))
			return err
		},
		OnLost: func(c *marshal.Claim) {
			returned := m.startHook(hooklog.Lost, c)
			<-time.After(rand.N(hookTime))
			returned(testutil.Now(), false)
		},
	}
}

// startHook records the start of a hook, and returns the function that records its return.
func (m *Member) startHook(hook hooklog.Hook, c *marshal.Claim) func(at int64, ok bool) {
	e := hooklog.Entry{At: testutil.Now(), Hook: hook, Topic: c.Topic, Partition: c.Partition, Token: c.Token()}
	m.hooks.Add(e)
	return func(at int64, ok bool) {
		e.At, e.Returned, e.OK = at, true, ok
		m.hooks.Add(e)
	}
}

func (m *Member) leased() bool { return !errors.Is(m.Marshaler.Healthy(), marshal.ErrSuspended) }

// hookWork simulates a hook's work. It ignores the hook's context, so that the tests notice if Marshal
// does not wait for the hook to return.
func hookWork() error {
	<-time.After(rand.N(hookTime))
	if rand.N(hookFailsOneIn) == 0 {
		return errInjected
	}
	return nil
}
