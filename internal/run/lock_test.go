package run

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func withConcurrency(calls, partitions int) emitSetup {
	return emitSetup{partitions: partitions, Concurrency: calls}
}

func TestCrowdThatWaitsForTheLockStartsNothingAfterLeaseExpiryPauseLostClaimOrShutdown(t *testing.T) {
	const concurrency = 2 * crowd
	for name, change := range changesThatForbidCalls {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				finish := make(chan struct{})
				h := startEmitting(t, withConcurrency(concurrency, 1), func(*emitHost, context.Context, *message) error {
					calls.Add(1)
					<-finish
					return nil
				})
				h.produce(0, 3*concurrency, 3*concurrency)
				synctest.Sleep(time.Second)
				require.EqualValues(t, concurrency, calls.Load())

				h.runner.lockAndStopSeries()
				close(finish)
				synctest.Wait() // it would not return if a worker were waiting in the mutex
				change(h)
				h.runner.unlock()

				synctest.Sleep(time.Second)
				assert.EqualValues(t, concurrency, calls.Load())
				assert.EqualValues(t, concurrency, h.runner.Stats().Handled, "each waiting worker must get the lock")
			})
		})
	}
}

func TestCrowdsThatFormAndDissolveHandleEachKeyInOrder(t *testing.T) {
	const partitions, keys, each = 3, 2 * crowd, 6 * crowd
	synctest.Test(t, func(t *testing.T) {
		var handled [partitions][keys]int64 // the race detector checks that a key has one call at a time
		h := startEmitting(t, withConcurrency(4*crowd, partitions), func(_ *emitHost, _ context.Context, m *message) error {
			time.Sleep(time.Duration(1+rand.IntN(2)) * 50 * time.Millisecond) // many calls end together
			n := &handled[m.Partition][m.Offset%keys]
			assert.Equal(t, m.Offset/keys, *n)
			*n++
			return nil
		})
		for range 3 {
			for id := range partitions {
				h.produce(id, each, keys)
			}
			synctest.Sleep(5 * time.Second)
			h.requireFinished()
		}
	})
}
