package run

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

func TestNoHandlerStartsWithoutALease(t *testing.T) {
	// The first calls take their messages from the queue. After many quick calls, one goroutine runs
	// the messages in a series that bypasses the queue; see series.go.
	for _, last := range []int64{3, 2999} {
		t.Run(fmt.Sprint("after offset ", last), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var h *fakeHost
				h = startHost(t, Config[message]{Handler: func(_ context.Context, m *message) error {
					if m.Offset == last {
						h.expireIn(0)
					}
					return nil
				}})
				h.add(4000)
				synctest.Sleep(time.Minute)
				assert.Equal(t, last+1, h.position())
				h.expireIn(time.Hour)
				synctest.Sleep(0)
				assert.EqualValues(t, 4000, h.position())
			})
		})
	}
}

func TestNoDeadLetterCallbackStartsWithoutALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h *fakeHost
		h = startHost(t, Config[message]{
			Handler: func(context.Context, *message) error {
				h.expireIn(0)
				return Permanent(errDeclined)
			},
			OnDeadLetter: func(context.Context, *message, error) error { return nil },
		})
		h.add(1)
		synctest.Sleep(time.Minute)
		assert.Zero(t, h.runner.Stats().DeadLettered)
		h.expireIn(time.Hour)
		synctest.Sleep(0)
		assert.EqualValues(t, 1, h.runner.Stats().DeadLettered)
	})
}

func TestNoDeadLetterIsWrittenWithoutALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, Config[message]{
			DeadLetterTopic: "dlq",
			Handler:         func(context.Context, *message) error { return Permanent(errDeclined) },
		})
		r := h.runner // Run is not called, so nothing takes the dead letters
		defer r.close()
		defer close(h.closed)
		defer r.Stop()
		h.add(1)
		r.lockAndStopSeries()
		r.attachReady()
		r.unlock()
		synctest.Sleep(0)
		require.Equal(t, 1, r.InFlight(&h.partition).InTransit)

		h.expireIn(0)
		tasks, _ := r.takeLetters(new(deadletter.Topic), 1<<20)
		assert.Empty(t, tasks)
		assert.Zero(t, h.position())
	})
}

func TestLeaseExpiryCancelsCallsOnlyWithCancelOnLeaseExpiry(t *testing.T) {
	for _, cancels := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var cause atomic.Value
			var calls atomic.Int64
			h := startHost(t, Config[message]{
				CancelOnLeaseExpiry: cancels, MaxAttempts: 1,
				Handler: func(ctx context.Context, m *message) error {
					assert.Equal(t, 1, Attempt(ctx))
					assert.Equal(t, "payload", string(m.Value))
					if m.Value[0] = 'x'; calls.Add(1) > 1 {
						return ctx.Err()
					}
					select {
					case <-ctx.Done():
						cause.Store(context.Cause(ctx))
						return Permanent(ctx.Err())
					case <-time.After(time.Minute):
						return nil
					}
				},
			})
			h.expireIn(5 * time.Second)
			h.add(1)
			synctest.Sleep(4 * time.Second)
			h.expireIn(5500 * time.Millisecond) // a renewal
			synctest.Sleep(5499 * time.Millisecond)
			assert.Nil(t, cause.Load())
			synctest.Sleep(time.Millisecond)
			if err, _ := cause.Load().(error); cancels {
				assert.ErrorIs(t, err, sentinel.ErrSuspended)
			} else {
				assert.NoError(t, err)
			}

			synctest.Sleep(2 * time.Minute)
			assert.EqualValues(t, 1, calls.Load())
			h.expireIn(time.Hour)
			synctest.Sleep(0)
			assert.EqualValues(t, 1, h.position())
			assert.Equal(t, calls.Load()-1, h.runner.Stats().Retried)
			assert.Empty(t, h.logged())
		})
	}
}
