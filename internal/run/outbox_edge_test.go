package run

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

func TestOutputsThatFillMemoryDoNotBlockTheEarlierMessageTheyWaitFor(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		const limit, each, messages = 1 << 20, 64 << 10, 40
		var recovered atomic.Bool
		s.transactions, s.maxBuffered, s.Concurrency, s.Size = true, limit, 2, 2
		h := startEmitting(t, s, func(h *emitHost, _ context.Context, m *message) error {
			if m.Offset == 0 && !recovered.Load() {
				return errDeclined
			}
			return h.emit(m, "out", string(make([]byte, each)))
		})
		h.produce(0, messages, messages-1) // the last message has the same key as the first
		buffer := h.claims[0].Buffer
		for round := 0; buffer.Position() < messages && round < 1000; round++ {
			recovered.Store(round >= 100)
			for _, e := range h.take() {
				if e.Offset == buffer.Position() { // finish only the lowest unfinished offset, as if the checkpoint had no room for a finished range
					h.finish(e)
				} else {
					e.RetryIn = 100 * time.Millisecond
					h.settle(output.Again, output.ErrNoRoom, e)
				}
			}
		}
		h.requireFinished()
	})
}

func TestRefusedOutputIsNotRetriedDuringADrain(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, emitOffset)
		h.produceKeys(0, "a")
		h.settle(output.Refused, kafka.ErrTooLarge, h.expect(0)...)
		synctest.Sleep(time.Minute) // the retry is due, but the test, which acts as the writer of outputs, has not taken it
		h.drain(0)
		h.expect()
		h.claims[0].reopen()
		synctest.Sleep(time.Second)
		h.finish(h.expect(0)...)
		h.requireFinished()
	})
}

func TestCancelledBatchCommitsNoLaterMessageOfAKeyWithUnwrittenOutputs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startEmitting(t, emitSetup{batches: true}, func(h *emitHost, ctx context.Context, m *message) error {
			if <-ctx.Done(); m.Offset > 0 {
				return nil
			}
			return emitOffset(h, ctx, m)
		})
		h.produceKeys(0, "a", "a", "b")
		synctest.Sleep(time.Second)
		h.runner.cancel(errDeclined) // as when a shutdown's drain times out, while the claim still exists
		synctest.Wait()
		assert.False(t, h.finished(0))
		assert.False(t, h.finished(1), "the next owner would handle offset 0 after offset 1, which has the same key")
	})
}

func TestBatchThatEmitsCountsTowardsBalanceByLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := emitSetup{batches: true}
		s.BalanceByLoad, s.Size = true, 10
		h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			time.Sleep(100 * time.Microsecond)
			return emitOffset(h, ctx, m)
		})
		h.produce(0, 10, 10)
		require.Len(t, h.take(), 10)
		assert.NotZero(t, h.runner.Cost(&h.claims[0].Partition))
	})
}
