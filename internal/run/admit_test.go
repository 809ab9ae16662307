package run

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRetryAfterDelaysOnlyItsKeyAndCountsNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		h := startHost(t, Config[message]{MaxAttempts: 1, Handler: func(ctx context.Context, m *message) error {
			if assert.Equal(t, 1, Attempt(ctx)); m.Offset == 0 && time.Since(began) < time.Minute {
				return fmt.Errorf("charging: %w", Delay(errDeclined, 20*time.Second, false))
			}
			return nil
		}})
		h.keys = 2
		h.add(4)
		synctest.Sleep(time.Minute - 1)
		stats := h.runner.Stats()
		assert.Equal(t, []int64{2, 3, 2}, []int64{stats.Handled, stats.Postponed, stats.Retried})
		trouble := h.runner.Troubles(time.Minute)[0]
		assert.ErrorContains(t, trouble.Err(), "RetryAfter")
		assert.Zero(t, h.runner.InFlight(&h.partition).Calls)
		synctest.Sleep(1)
		assert.EqualValues(t, 4, h.position())
	})
}

func TestRetryAfterWaitsASecondForANonPositiveDelayAndAcceptsAHugeOne(t *testing.T) {
	for delay, calls := range map[time.Duration]int64{0: 11, -time.Hour: 11, 1<<63 - 1: 1} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, Config[message]{Handler: func(context.Context, *message) error { return Delay(errDeclined, delay, false) }})
			h.add(1)
			synctest.Sleep(10 * time.Second)
			assert.Equal(t, calls, h.runner.Stats().Postponed)
		})
	}
}

func TestUnavailablePausesAllKeysAndDoesNotWaitForAHungCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		h := startHost(t, Config[message]{Concurrency: 2, Handler: func(_ context.Context, m *message) error {
			switch {
			case m.Offset == 0:
				<-t.Context().Done()
			case time.Since(began) < time.Minute:
				return Delay(errDeclined, 10*time.Second, true)
			}
			return nil
		}})
		h.add(100)
		synctest.Sleep(time.Minute - 1)
		assert.EqualValues(t, 6, h.runner.Stats().Unavailable)
		assert.ErrorContains(t, h.runner.PauseError(time.Minute-time.Second), "for another 1s")
		assert.NoError(t, h.runner.PauseError(time.Minute))
		synctest.Sleep(2 * time.Second)
		assert.EqualValues(t, 99, h.runner.Stats().Handled)
	})
}

func TestRateLimitCountsRetriesAndFollowsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		h := startHost(t, Config[message]{Concurrency: 64, RateLimit: 1000, Handler: func(ctx context.Context, _ *message) error {
			if calls.Add(1); Attempt(ctx) == 1 {
				return errDeclined
			}
			return nil
		}})
		perSecond := func() float64 {
			synctest.Sleep(reviewEvery)
			calls.Store(0)
			synctest.Sleep(4 * time.Second)
			return float64(calls.Load()) / 4
		}
		h.add(8000)
		assert.InDelta(t, 1000, perSecond(), 1)
		h.partitions.Store(4)
		assert.InDelta(t, 250, perSecond(), 1)
		h.runner.SetRateLimit(2)
		assert.InDelta(t, 0.5, perSecond(), 0.01)
		h.runner.SetRateLimit(0)
		synctest.Sleep(2 * time.Second)
		assert.EqualValues(t, 8000, h.position())
	})
}

func TestSetConcurrencyAppliesWhileRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, Config[message]{Concurrency: 8, Handler: func(context.Context, *message) error {
			select {
			case <-time.After(time.Second):
			case <-t.Context().Done():
			}
			return nil
		}})
		h.add(1000)
		synctest.Sleep(500 * time.Millisecond)
		for _, n := range []int{8, 2, 20, 1, 3} {
			h.runner.SetConcurrency(n)
			synctest.Sleep(2250 * time.Millisecond)
			assert.Equal(t, n, h.runner.InFlight(&h.partition).Calls)
		}
	})
}
