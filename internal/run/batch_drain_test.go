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

// startSlowDeadLetters starts a batch of four keys that takes a second. All its messages become dead
// letters, and each call of OnDeadLetter takes a second. It returns the count of those calls.
func startSlowDeadLetters(t *testing.T, concurrency int) (*batchHost, *atomic.Int64) {
	letters := new(atomic.Int64)
	config := withOptions(Options{Concurrency: concurrency, KeepPartitions: true})
	config.OnDeadLetter = func(context.Context, *message, error) error {
		letters.Add(1)
		time.Sleep(time.Second)
		return nil
	}
	h := startBatches(t, batchSetup{Config: config, Size: 4}, func(ctx context.Context, ms []*message) error {
		time.Sleep(time.Second)
		return failingEach(func(context.Context, int64) error { return Permanent(errDeclined) })(ctx, ms)
	})
	h.produce(0, 4, 4)
	return h, letters
}

func TestADrainWaitsForAllDeadLettersOfABatch(t *testing.T) {
	for name, drain := range map[string]func(*batchHost){
		"handover": func(h *batchHost) { h.drain(0) },
		"shutdown": func(h *batchHost) { h.stop(); <-h.closed },
	} {
		for _, concurrency := range []int{1, 16} {
			for _, after := range []time.Duration{500 * time.Millisecond, 1500 * time.Millisecond} {
				inBubble(t, fmt.Sprint(name, " after ", after, ", Concurrency ", concurrency), func(t *testing.T) {
					h, letters := startSlowDeadLetters(t, concurrency)
					synctest.Sleep(after)
					drain(h)
					assert.EqualValues(t, 4, letters.Load())
					h.requireFinished()
				})
			}
		}
	}
}

func TestDeadLettersOfABatchAreHandledConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := startSlowDeadLetters(t, 16)
		synctest.Sleep(2100 * time.Millisecond)
		h.requireFinished()
	})
}

func TestQueuedOnDeadLetterCallStartsOnlyWithItsClaimAndAValidLease(t *testing.T) {
	for name, c := range map[string]struct {
		interrupt     func(*batchHost)
		before, after int64 // calls of OnDeadLetter before and after the lease is renewed
	}{
		"lost partition": {func(h *batchHost) { h.lose(0) }, 1, 1},
		"skip":           {func(h *batchHost) { h.skip(0, 2) }, 3, 3},
		"lease":          {func(h *batchHost) { h.expireIn(0) }, 1, 4},
	} {
		inBubble(t, name, func(t *testing.T) {
			h, letters := startSlowDeadLetters(t, 1)
			synctest.Sleep(1500 * time.Millisecond)
			f := h.runner.InFlight(&h.claims[0].Partition)
			assert.Equal(t, []int{1, 3}, []int{f.Calls, f.InTransit}, "only the running callback may count as a call, because only a call can stall")
			c.interrupt(h)
			synctest.Sleep(time.Minute)
			assert.Equal(t, c.before, letters.Load())
			h.expireIn(time.Hour)
			synctest.Sleep(time.Minute)
			assert.Equal(t, c.after, letters.Load())
			f = h.runner.InFlight(&h.claims[0].Partition)
			assert.Zero(t, f.Calls+f.InTransit)
		})
	}
}

func TestLaterMessagesOfAFailedKeyDoNotWaitForABatchToFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Size: 4, Wait: time.Hour}, failingEach(func(ctx context.Context, offset int64) error {
			if offset == 0 && Attempt(ctx) == 1 {
				return errDeclined
			}
			return nil
		}))
		h.produceKeys(0, "a", "b", "a", "a")
		synctest.Sleep(time.Second)
		assert.Equal(t, []string{"[0 1 2 3]", "[0]", "[2 3]"}, h.offsets())
		h.requireFinished()
	})
}

// A shutdown that cannot reach Kafka cancels its calls before the claims end.
func TestCancelledBatchDoesNotCommitLaterMessagesOfAFailedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Size: 3}, func(ctx context.Context, ms []*message) error {
			<-ctx.Done()
			return failures{ms[1]: ctx.Err()}
		})
		h.produceKeys(0, "a", "a", "a")
		synctest.Sleep(0)
		h.runner.cancel(errDeclined)
		synctest.Sleep(0)
		offset, finished := h.claims[0].Buffer.Progress()
		assert.EqualValues(t, 1, offset)
		assert.Empty(t, finished.Ranges)
	})
}
