package hooks

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

const drainTimeout = 5 * time.Second

var errStore = errors.New("the store is down")

// consumer is a Manager with a fake host.
type consumer struct {
	*Manager
	t            *testing.T
	leaseExpired atomic.Bool
	wakes        atomic.Int64

	mu     sync.Mutex
	events []event.Event
}

func newConsumer(t *testing.T, registry *Registry, coPartition bool) *consumer {
	c := &consumer{t: t}
	c.Manager = New(registry, Config{
		DrainTimeout: drainTimeout, RetryBackoffMin: 100 * time.Millisecond, RetryBackoffMax: time.Second, CoPartition: coPartition,
		LeaseValid: func() bool { return !c.leaseExpired.Load() },
		Wake:       func() { c.wakes.Add(1) },
		Emit: func(_ logrus.Level, e event.Event) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.events = append(c.events, e)
		},
	})
	return c
}

// withConsumer runs a test with a new consumer, on a fake clock.
func withConsumer(t *testing.T, test func(t *testing.T, c *consumer)) {
	synctest.Test(t, func(t *testing.T) { test(t, newConsumer(t, new(Registry), false)) })
}

// warnings counts the events that contain text.
func (c *consumer) warnings(text string) (n int) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.events {
		if strings.Contains(e.Text, text) {
			n++
		}
	}
	return n
}

func (c *consumer) health() error {
	synctest.Wait()
	return errors.Join(c.Problems()...)
}

// scriptedClaim is a claim whose hooks ignore their context, and return when and what the test chooses.
type scriptedClaim struct {
	*Claim
	t     *testing.T
	calls chan *scriptedCall
}

type scriptedCall struct {
	hook hook
	ctx  context.Context
	do   chan func() error
}

func (s *scriptedClaim) run(ctx context.Context, name hook) error {
	call := &scriptedCall{name, ctx, make(chan func() error)}
	s.calls <- call
	select {
	case do := <-call.do:
		return do()
	case <-s.t.Context().Done():
		return nil
	}
}

func (s *scriptedClaim) OnAssigned(ctx context.Context) error { return s.run(ctx, onAssigned) }
func (s *scriptedClaim) OnRevoked(ctx context.Context) error  { return s.run(ctx, onRevoked) }
func (s *scriptedClaim) OnLost()                              { _ = s.run(context.Background(), onLost) }

func (c *scriptedCall) finishWith(do func() error) {
	c.do <- do
	synctest.Wait()
}

func (c *scriptedCall) finish(err error) { c.finishWith(func() error { return err }) }

func (c *consumer) begin(topic string, partition int32) *scriptedClaim {
	s := &scriptedClaim{Claim: c.Add(lease.Key{Topic: topic, Partition: partition}, 7), t: c.t, calls: make(chan *scriptedCall, 10)}
	s.Begin(s)
	return s
}

// open returns a claim whose OnAssigned has succeeded, so that it may deliver messages.
func (c *consumer) open(topic string, partition int32) *scriptedClaim {
	s := c.begin(topic, partition)
	s.expect(onAssigned).finish(nil)
	require.Equal(c.t, Open, s.State())
	return s
}

func (s *scriptedClaim) expect(name hook) *scriptedCall {
	s.t.Helper()
	synctest.Wait()
	require.Len(s.t, s.calls, 1, "expected %s", name)
	call := <-s.calls
	require.Equal(s.t, name, call.hook)
	return call
}

func (s *scriptedClaim) expectNone() {
	s.t.Helper()
	synctest.Wait()
	require.Empty(s.t, s.calls)
}

// handOver begins a drain with no messages in flight.
func (s *scriptedClaim) handOver() {
	s.Drain()
	s.Settle(nil)
}

func TestHandoverWaitsForMessagesAndThenForOnRevoked(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		s := c.begin("t", 0)
		load := s.expect(onAssigned)
		synctest.Sleep(time.Hour)
		assert.Equal(t, Hold, s.State())
		assert.Equal(t, extension.ReasonHookRunning, s.Loading())
		assert.NoError(t, load.ctx.Err())
		assert.NoError(t, c.health())
		load.finish(nil)
		assert.EqualValues(t, 1, c.wakes.Load())
		assert.Equal(t, Open, s.State())
		assert.Empty(t, s.Loading())
		assert.Error(t, load.ctx.Err(), "the context ends with the call")

		s.Drain()
		synctest.Sleep(time.Minute)
		s.expectNone()
		s.Settle(nil)
		save := s.expect(onRevoked)
		deadline, _ := save.ctx.Deadline()
		assert.Equal(t, drainTimeout, time.Until(deadline))
		assert.True(t, c.InHook(save.ctx) && s.Owns(save.ctx))
		assert.False(t, s.Released())
		save.finish(nil)
		assert.EqualValues(t, 2, c.wakes.Load())
		assert.True(t, s.Released())
		s.End(sentinel.ErrClaimLost, nil)
		s.expectNone()
		assert.Zero(t, c.warnings(""))
	})
}

type nilError struct{ text string }

func (e *nilError) Error() string { return e.text }

// failures holds the ways in which a hook can fail. Each key is a part of the resulting error text.
var failures = map[string]func() error{
	"the store is down": func() error { return errStore },
	"panic: boom":       func() error { panic("boom") },
	"Goexit":            func() error { runtime.Goexit(); return nil },
	"nil pointer":       func() error { return (*nilError)(nil) },
}

func TestOnAssignedIsRetriedAndReported(t *testing.T) {
	for text, fail := range failures {
		withConsumer(t, func(t *testing.T, c *consumer) {
			s := c.begin("t", 0)
			for i := range 12 {
				s.expect(onAssigned).finishWith(fail)
				assert.Equal(t, i >= 2, errors.Is(c.health(), sentinel.ErrHandlerFailed), "after %d s", i)
				synctest.Sleep(99 * time.Millisecond)
				s.expectNone()
				synctest.Sleep(901 * time.Millisecond)
			}
			assert.Equal(t, 2, c.warnings(text), "expected one warning at once, and one after 10 s")
			assert.ErrorContains(t, c.health(), text)
			assert.Equal(t, extension.ReasonHookFailing, s.Loading())
			assert.Equal(t, Hold, s.State())
			c.open("t", 1)

			s.expect(onAssigned).finish(nil)
			assert.Equal(t, Open, s.State())
			assert.NoError(t, c.health())
		})
	}
}

func TestNoOtherHookRunsAfterAFailedOnAssigned(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		s := c.begin("t", 0)
		s.expect(onAssigned).finish(errStore)
		s.handOver()
		assert.True(t, s.Released())
		synctest.Sleep(time.Minute)
		assert.ErrorIs(t, c.health(), errStore)
		s.End(sentinel.ErrClaimLost, nil)
		s.expectNone()
		assert.NoError(t, c.health())
	})
}

func TestFailedOnRevokedAndOnLostAreReportedAndNotRetried(t *testing.T) {
	for text, fail := range failures {
		withConsumer(t, func(t *testing.T, c *consumer) {
			s := c.open("t", 0)
			s.handOver()
			s.expect(onRevoked).finishWith(fail)
			assert.True(t, s.Released())
			assert.Equal(t, 1, c.warnings(text))
			s.End(sentinel.ErrClaimLost, nil)

			next := c.open("t", 0)
			next.End(sentinel.ErrClaimLost, nil)
			next.expect(onLost).finishWith(func() error { panic(fail()) })
			assert.Equal(t, 1, c.warnings("OnLost of t/0 failed"))
			c.open("t", 0)
			synctest.Sleep(time.Minute)
			s.expectNone()
			next.expectNone()
		})
	}
}

func TestDrainCancelsOnAssignedAndRunsALaterHookOnlyIfItSucceeded(t *testing.T) {
	drain := func(name string, test func(t *testing.T, c *consumer, s *scriptedClaim, load *scriptedCall)) {
		t.Run(name, func(t *testing.T) {
			withConsumer(t, func(t *testing.T, c *consumer) {
				s := c.begin("t", 0)
				load := s.expect(onAssigned)
				s.handOver()
				assert.ErrorIs(t, context.Cause(load.ctx), sentinel.ErrClaimLost)
				assert.False(t, s.Released())
				test(t, c, s, load)
			})
		})
	}
	drain("returns its context's error", func(t *testing.T, c *consumer, s *scriptedClaim, load *scriptedCall) {
		load.finish(load.ctx.Err())
		assert.True(t, s.Released())
		assert.Zero(t, c.warnings(""))
		assert.True(t, s.Resume())
		assert.NoError(t, s.expect(onAssigned).ctx.Err())
	})
	drain("succeeds", func(t *testing.T, _ *consumer, s *scriptedClaim, load *scriptedCall) {
		load.finish(nil)
		assert.Equal(t, Hold, s.State())
		assert.False(t, s.Released())
		s.expect(onRevoked)
	})
	drain("succeeds after the claim has ended", func(t *testing.T, _ *consumer, s *scriptedClaim, load *scriptedCall) {
		synctest.Sleep(drainTimeout)
		assert.True(t, s.Released())
		s.End(sentinel.ErrClaimLost, nil)
		s.expectNone()
		load.finish(nil)
		s.expect(onLost)
	})
}

func TestCancelledDrainResumesTheClaimUnlessOnRevokedHasStarted(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		s := c.open("t", 0)
		s.Drain()
		assert.Equal(t, Hold, s.State())
		assert.True(t, s.Resume())
		assert.Equal(t, Open, s.State())
		s.expectNone()

		s.handOver()
		save := s.expect(onRevoked)
		assert.False(t, s.Resume())
		assert.Equal(t, Hold, s.State())
		assert.NoError(t, save.ctx.Err(), "the next OnAssigned loads what this call saves")
		save.finish(nil)
		assert.Equal(t, Replace, s.State())
	})
}

func TestHookThatIgnoresItsContextHoldsUpOnlyItsPartition(t *testing.T) {
	for _, keys := range [][2]int32{{0, 0}, {0, lease.WholeTopic}, {lease.WholeTopic, 3}} {
		withConsumer(t, func(t *testing.T, c *consumer) {
			s := c.open("t", keys[0])
			s.handOver()
			save := s.expect(onRevoked)
			synctest.Sleep(drainTimeout - 1)
			assert.False(t, s.Released())
			synctest.Sleep(1 + time.Millisecond)
			assert.True(t, s.Released())
			assert.Equal(t, context.DeadlineExceeded, save.ctx.Err())
			assert.Equal(t, 1, c.warnings("timed out"))
			s.End(sentinel.ErrClaimLost, nil)

			later := newConsumer(t, c.registry, false)
			for range 100 {
				later.begin("t", keys[1]).End(sentinel.ErrClaimLost, nil)
			}
			next := later.begin("t", keys[1])
			later.open("other", keys[1])
			synctest.Sleep(problems.LastsAfter)
			next.expectNone()
			assert.ErrorContains(t, c.health(), "is still running")
			assert.ErrorContains(t, later.health(), "until OnRevoked of the previous claim")
			assert.Equal(t, 1, later.warnings("cannot start"))
			assert.Equal(t, extension.ReasonHookBlocked, next.Loading())
			assert.Len(t, s.successors, 1, "ended claims are forgotten")
			assert.Len(t, later.claims, 2)

			save.finish(nil)
			next.expect(onAssigned)
			s.expectNone()
			assert.NoError(t, errors.Join(c.health(), later.health()))
		})
	}
}

func TestOnRevokedAndOnLostWaitForCancelledHandlers(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		var running atomic.Bool
		for _, last := range []hook{onRevoked, onLost} {
			running.Store(true)
			s := c.open("t", 0)
			if last == onRevoked {
				s.Drain()
				s.Settle(running.Load)
			} else {
				s.End(sentinel.ErrClaimLost, running.Load)
			}
			synctest.Sleep(handlerGrace / 2)
			s.expectNone()
			running.Store(false)
			synctest.Sleep(pollEvery)
			s.expect(last).finish(nil)
			s.End(sentinel.ErrClaimLost, nil)
		}

		running.Store(true)
		s := c.open("t", 0)
		s.Drain()
		s.Settle(running.Load)
		assert.False(t, s.Resume(), "the claim cannot resume after its partitions have ended")
		synctest.Sleep(handlerGrace)
		s.expectNone()
		assert.Equal(t, Replace, s.State())
		s.End(sentinel.ErrClaimLost, running.Load)
		s.expect(onLost)
	})
}

func TestHooksWaitForAValidLease(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		s := c.open("t", 0)
		c.leaseExpired.Store(true)
		s.handOver()
		fresh := c.begin("t", 1)
		synctest.Sleep(time.Minute)
		s.expectNone()
		fresh.expectNone()
		assert.False(t, s.Released())
		c.leaseExpired.Store(false)
		synctest.Sleep(recheckLease)
		fresh.expect(onAssigned)

		save := s.expect(onRevoked)
		s.End(sentinel.ErrClaimLost, nil)
		assert.Equal(t, sentinel.ErrClaimLost, context.Cause(save.ctx))
		save.finish(save.ctx.Err())
		s.expectNone()
	})
}

func TestCoPartitionedClaimsWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newConsumer(t, new(Registry), true)
		a, b := c.begin("a", 0), c.begin("b", 0)
		a.expect(onAssigned).finish(nil)
		assert.Equal(t, Hold, a.State())
		assert.Equal(t, extension.ReasonHookOfSet, a.Loading())
		c.open("a", 1)
		b.expect(onAssigned).finish(nil)
		assert.Equal(t, []State{Open, Open}, []State{a.State(), b.State()})

		b.Drain()
		a.handOver()
		a.expectNone()
		assert.True(t, a.Resume())
		a.handOver()
		b.Settle(nil)
		a.expect(onRevoked)
		b.expect(onRevoked)
	})
}

func TestHooksShareTheTimeLimitOfTermination(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		slow, late, loading := c.open("t", 0), c.open("t", 1), c.begin("t", 2)
		load := loading.expect(onAssigned)
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		c.Stop(ctx)
		assert.Equal(t, sentinel.ErrTerminated, context.Cause(load.ctx))
		load.finish(load.ctx.Err())
		c.begin("t", 3).expectNone()

		synctest.Sleep(7 * time.Second)
		slow.handOver()
		deadline, _ := slow.expect(onRevoked).ctx.Deadline()
		assert.Equal(t, 9*time.Second, deadline.Sub(began))
		c.leaseExpired.Store(true)
		late.handOver()
		c.AwaitReleased(ctx)
		assert.WithinDuration(t, deadline, time.Now(), time.Millisecond)

		for _, s := range []*scriptedClaim{slow, late, loading} {
			s.End(sentinel.ErrTerminated, nil)
		}
		late.expect(onLost).finish(nil)
		c.Close(ctx)
		assert.Less(t, time.Since(began), 10*time.Second)
		assert.Equal(t, 1, c.warnings("terminated while OnRevoked of t/0"))
	})
}

func TestNilHookFunctionsSucceed(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		for _, drains := range []bool{false, true} {
			claim := c.Add(lease.Key{Topic: "t"}, 1)
			claim.Begin(Functions[int]{}.Bind(0))
			synctest.Wait()
			require.Equal(t, Open, claim.State())
			if drains {
				claim.Drain()
				claim.Settle(nil)
				synctest.Wait()
				assert.True(t, claim.Released())
			}
			claim.End(sentinel.ErrClaimLost, nil)
		}
		assert.Zero(t, c.warnings(""))
	})
}

func TestDrainOfMessagesLeavesTimeForOnRevoked(t *testing.T) {
	assert.Equal(t, 10*time.Second, (*Manager)(nil).ShareOfMessages(10*time.Second))
	assert.Equal(t, 10*time.Second, New(nil, Config{DrainTimeout: time.Hour}).ShareOfMessages(10*time.Second))
	assert.Equal(t, 8*time.Second, New(nil, Config{DrainTimeout: time.Hour, Revokes: true}).ShareOfMessages(10*time.Second))
}

func TestCloseWaitsForOnLostButNotForever(t *testing.T) {
	for _, takes := range []time.Duration{3 * time.Second, time.Hour} {
		withConsumer(t, func(t *testing.T, c *consumer) {
			s := c.open("t", 0)
			c.Stop(context.Background())
			s.End(sentinel.ErrTerminated, nil)
			lost, began := s.expect(onLost), time.Now()
			defer time.AfterFunc(takes, func() { lost.do <- func() error { return nil } }).Stop()
			c.Close(context.Background())
			assert.Equal(t, min(takes, maxCloseWait), time.Since(began))
		})
	}
}
