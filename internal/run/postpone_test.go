package run

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// postponeUntil is the result of a handler for a message that is due at the given time.
func postponeUntil(due time.Time) error {
	if wait := time.Until(due); wait > 0 {
		return fmt.Errorf("not yet: %w", Postpone(wait))
	}
	return nil
}

func (h *fakeHost) requireNoFailure() {
	h.t.Helper()
	require.Empty(h.t, h.runner.Troubles(h.runner.config.Clock.Mono()))
	require.Empty(h.t, h.logged())
	require.Zero(h.t, h.runner.Stats().Retried)
}

func TestPostponeDelaysOnlyItsKeyAndIsNoFailure(t *testing.T) {
	for order, passing := range map[Order]int64{OrderByKey: 2, OrderByPartition: 0, OrderNone: 3} {
		synctest.Test(t, func(t *testing.T) {
			due := time.Now().Add(time.Hour)
			options := Options{MaxAttempts: 1, Order: order, BalanceByLoad: true}
			h := startHost(t, Config[message]{Options: options, Handler: func(ctx context.Context, m *message) error {
				assert.Equal(t, 1, Attempt(ctx))
				assert.Equal(t, "payload", string(m.Value))
				m.Value[0] = 'X'
				if m.Offset == 0 {
					return postponeUntil(due)
				}
				return nil
			}})
			h.keys = 2
			h.add(4)
			synctest.Sleep(time.Hour - 1)
			h.requireNoFailure()
			stats := h.runner.Stats()
			assert.Equal(t, []int64{passing, 1, passing + 1}, []int64{stats.Handled, stats.Postponed, stats.HandlerTime.Count})
			assert.Equal(t, passing, h.runner.Cost(&h.partition).Messages)
			assert.Zero(t, h.runner.InFlight(&h.partition).Calls)
			require.Len(t, h.findings(), 1)
			assert.Equal(t, extension.CauseDelayed, h.findings()[0].Cause)

			synctest.Sleep(1)
			h.requireNoFailure()
			assert.EqualValues(t, 4, h.position())
			assert.EqualValues(t, 4, h.runner.Cost(&h.partition).Messages)
			assert.Empty(t, h.findings())
		})
	}
}

func TestPostponeWaitsASecondForATinyOrNegativeDelayAndAcceptsAHugeOne(t *testing.T) {
	for _, delay := range []time.Duration{0, 1, -time.Hour, math.MinInt64, math.MaxInt64} {
		inBothModes(t, func(t *testing.T, s emitSetup) {
			h := startEmitting(t, s, func(*emitHost, context.Context, *message) error { return Postpone(delay) })
			h.produce(0, 1, 1)
			synctest.Sleep(10 * time.Second)
			if delay == math.MaxInt64 {
				assert.Contains(t, h.findings()[0].Reason, "more than a day")
				assert.EqualValues(t, 1, h.runner.Stats().Postponed)
			} else {
				assert.InDelta(t, 10, h.runner.Stats().Postponed, 1, delay)
			}
			h.requireNoFailure()
		})
	}
}

func TestOtherResultsTakePrecedenceOverPostpone(t *testing.T) {
	later := Postpone(time.Hour)
	for name, c := range map[string]struct {
		err       error
		postponed bool
	}{
		"joined with an error":    {errors.Join(errDeclined, later), true},
		"in Permanent":            {Permanent(later), false},
		"joined with Permanent":   {errors.Join(later, Permanent(errDeclined)), false},
		"in RetryAfter":           {Delay(later, time.Second, false), false},
		"joined with Unavailable": {errors.Join(later, Delay(errDeclined, time.Second, true)), false},
		"the value of a panic":    {newPanicError(later), false},
	} {
		assert.Equal(t, c.postponed, inspect(c.err).isPostponed(), name)
	}
}

func TestPostponedMessageKeepsItsAttemptCountButIsNotReportedAsFailing(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.MaxAttempts = 3
		var attempts []int
		h := startEmitting(t, s, func(_ *emitHost, ctx context.Context, _ *message) error {
			attempts = append(attempts, Attempt(ctx))
			if len(attempts) == 2 {
				return Postpone(time.Hour)
			}
			return errDeclined
		})
		h.produce(0, 1, 1)
		synctest.Sleep(time.Hour)
		assert.Empty(t, h.troubles())
		synctest.Sleep(time.Minute)
		assert.Equal(t, []int{1, 2, 2, 3}, attempts)
		assert.Len(t, h.dead(), 1)
		assert.EqualValues(t, 2, h.runner.Stats().Retried)
		h.requireFinished()
	})
}

func TestPostponeIsNoProofThatADependencyWorks(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.MaxAttempts, s.MaxOutage, s.Size = 2, time.Hour, 1
		h := startEmitting(t, s, func(_ *emitHost, _ context.Context, m *message) error {
			if m.Offset == 0 {
				return errDeclined
			}
			return Postpone(time.Second)
		})
		h.produce(0, 20, 20)
		synctest.Sleep(2 * time.Minute)
		assert.Empty(t, h.dead())
		assert.Equal(t, 1, h.troubles()[0].Failing)
	})
}

// An outage that begins when messages become due gets all of MaxOutage, whatever failed before the wait.
func TestTimeSpentPostponedIsNoPartOfAnOutage(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.MaxAttempts, s.MaxOutage, s.Size = 2, time.Minute, 1
		due := time.Now().Add(10 * time.Minute)
		var calls atomic.Int64
		h := startEmitting(t, s, func(*emitHost, context.Context, *message) error {
			if calls.Add(1) == 1 || time.Now().After(due) {
				return errDeclined
			}
			return Postpone(time.Until(due) + time.Second)
		})
		h.produce(0, 3, 3)
		synctest.Sleep(10*time.Minute + 50*time.Second)
		assert.Empty(t, h.dead())
		synctest.Sleep(time.Minute)
		assert.Len(t, h.dead(), 3)
	})
}

func TestPostponeDoesNotLiftTheCallLimitAfterUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int64
		h := startHost(t, Config[message]{Concurrency: 8, Handler: func(_ context.Context, m *message) error {
			if m.Offset > 0 && m.Offset < 50 {
				return Postpone(time.Hour)
			}
			assert.EqualValues(t, 1, running.Add(1))
			defer running.Add(-1)
			time.Sleep(100 * time.Millisecond)
			return Delay(errDeclined, time.Second, true)
		}})
		h.add(1)
		synctest.Sleep(500 * time.Millisecond)
		h.add(99)
		synctest.Sleep(10 * time.Second)
		assert.EqualValues(t, 49, h.runner.Stats().Postponed)
	})
}

func TestLongPostponeStopsAtMaxInFlightAndLeavesTheWorkerIdle(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.MaxInFlight, s.Size = 500, 500
		due := time.Now().Add(time.Hour)
		h := startEmitting(t, s, func(*emitHost, context.Context, *message) error { return postponeUntil(due) })
		h.produce(0, 5000, 5000)
		synctest.Sleep(5 * time.Second)
		calls := h.runner.Stats().HandlerTime.Count
		synctest.Sleep(50 * time.Minute)
		assert.Equal(t, calls, h.runner.Stats().HandlerTime.Count)
		assert.Equal(t, 500, h.claims[0].Buffer.Status().Taken)
		h.runner.lockAndStopSeries()
		assert.Zero(t, h.runner.lanes[h.claims[0].Key].Value.slabs, "no record batch may be kept in memory")
		h.runner.unlock()

		began := time.Now()
		h.drain(0)
		assert.Zero(t, time.Since(began))
		h.restart(0)
		synctest.Sleep(10 * time.Minute)
		h.requireNoFailure()
		h.requireFinished()
	})
}

func TestAPostponedBatchStaysTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(time.Minute)
		h := startBatches(t, batchSetup{partitions: 2}, func(context.Context, []*message) error { return postponeUntil(due) })
		h.produce(0, 10, 3)
		h.produce(1, 10, 3)
		synctest.Sleep(time.Until(due) - 1)
		assert.Len(t, h.findings(), 2)
		synctest.Sleep(1)
		assert.Equal(t, []int{20, 20}, h.sizes())
		h.requireNoFailure()
		h.requireFinished()
	})
}

func TestMessagesThatArePostponedSinglyShareBatches(t *testing.T) {
	for _, keys := range []int{1, 7, 500} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			dueAt := func(offset int64) time.Time {
				return began.Add(time.Minute + time.Duration(offset)*10*time.Millisecond)
			}
			h := startBatches(t, batchSetup{}, func(_ context.Context, ms []*message) error {
				early := failures{}
				for _, m := range ms {
					early[m] = postponeUntil(dueAt(m.Offset))
				}
				return early
			})
			h.produce(0, 500, keys)
			synctest.Sleep(time.Minute + 6*time.Second)
			calls := h.called()[1:]
			assert.LessOrEqual(t, len(calls), 6, "%d keys", keys)
			for _, call := range calls {
				for _, m := range call.messages {
					require.WithinRange(t, call.at, dueAt(m.offset), dueAt(m.offset).Add(time.Second))
				}
			}
			h.requireNoFailure()
			h.requireFinished()
		})
	}
}

func TestLaterMessagesOfAPostponedKeyAreRedeliveredAfterIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(time.Minute)
		h := startBatches(t, batchSetup{}, func(_ context.Context, ms []*message) error {
			if err := postponeUntil(due); err != nil {
				return Permanent(failures{ms[0]: err})
			}
			return nil
		})
		h.produceKeys(0, "a", "b", "a")
		synctest.Sleep(2 * time.Minute)
		assert.Equal(t, []string{"[0 1 2]", "[0]", "[2]"}, h.offsets())
		h.requireNoFailure()
		h.requireFinished()
	})
}

func TestAPostponedCallEmitsNothing(t *testing.T) {
	for _, transactions := range []bool{false, true} {
		inBothModes(t, func(t *testing.T, s emitSetup) {
			s.transactions = transactions
			due := time.Now().Add(time.Minute)
			h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
				return errors.Join(emitOffset(h, ctx, m), postponeUntil(due))
			})
			h.produce(0, 2, 1)
			synctest.Sleep(50 * time.Second)
			assert.Empty(t, h.take())
			h.requireNoFailure()
			synctest.Sleep(11 * time.Second)
			assert.Equal(t, []string{"0", "1"}, values(h.take()))
		})
	}
}

func TestSkippingAPostponedMessageFreesItsKey(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.Size = 1
		h := startEmitting(t, s, func(_ *emitHost, _ context.Context, m *message) error {
			if m.Offset == 0 {
				return Postpone(time.Hour)
			}
			time.Sleep(time.Second)
			return nil
		})
		h.produce(0, 8, 1)
		synctest.Sleep(time.Minute)
		h.skip(0, 0)
		synctest.Sleep(postponementGap + time.Second)
		assert.Empty(t, h.findings())
		synctest.Sleep(5 * time.Second)
		h.requireFinished()
	})
}

func TestOnDeadLetterMayPostpone(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		due := time.Now().Add(time.Minute)
		var letters atomic.Int64
		s.OnDeadLetter = func(_ context.Context, _ *message, cause error) error {
			assert.ErrorIs(t, cause, errDeclined)
			letters.Add(1)
			return postponeUntil(due)
		}
		h := startEmitting(t, s, func(*emitHost, context.Context, *message) error { return Permanent(errDeclined) })
		h.produce(0, 1, 1)
		synctest.Sleep(2 * time.Minute)
		assert.EqualValues(t, 2, letters.Load())
		assert.Len(t, h.logged(), 1)
		h.requireFinished()
	})
}

// With a fixed delay, only the next message of each key is postponed, and only for a moment.
func TestSteadyPostponementIsReportedWithoutAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		h := startHost(t, Config[message]{Concurrency: 4, Handler: func(_ context.Context, m *message) error {
			err := postponeUntil(began.Add(time.Duration(m.Offset) * 100 * time.Millisecond))
			if err == nil {
				time.Sleep(90 * time.Millisecond)
			}
			return err
		}})
		h.keys = 1
		h.add(1000)
		synctest.Sleep(time.Second)
		assert.Empty(t, h.findings())
		synctest.Sleep(2 * time.Second)
		for range 200 {
			synctest.Sleep(130 * time.Millisecond)
			require.Len(t, h.findings(), 1, "expected no hot key, because the handler keeps up")
			require.Equal(t, extension.CauseDelayed, h.findings()[0].Cause)
		}
	})
}

func TestOnlyAShortPostponeProlongsTheCrashSuspectSearch(t *testing.T) {
	for delay, want := range map[time.Duration]bool{30 * time.Second: true, time.Hour: false} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, Config[message]{Handler: func(context.Context, *message) error { return Postpone(delay) }})
			h.add(1)
			synctest.Sleep(time.Second)
			h.runner.lockAndStopSeries()
			defer h.runner.unlock()
			assert.Equal(t, want, (*isolatedWorker[message])(h.runner).Retrying(h.partition.claim(), 0))
		})
	}
}

func TestPostponedMessagesAreNotReportedAsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, Config[message]{RateLimit: 200, Handler: func(_ context.Context, m *message) error {
			if m.Offset == 0 {
				return Postpone(time.Hour)
			}
			return nil
		}})
		for range 20 { // bursts that briefly reach the limit
			h.add(50)
			synctest.Sleep(time.Second)
			require.Len(t, h.findings(), 1)
		}
		h.add(1000)
		synctest.Sleep(time.Second)
		assert.Len(t, h.findings(), 2, "other messages now do wait for the rate limit")
	})
}
