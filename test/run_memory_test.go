package test

import (
	"bytes"
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// produceSized writes one record batch to "t", with a value of the given size for each key.
func (b *testEnv) produceSized(partition int32, size int, keys ...string) {
	ms, value := make([]testutil.Message, len(keys)), bytes.Repeat([]byte("x"), size)
	for i, key := range keys {
		ms[i] = testutil.Message{Key: []byte(key), Value: value}
	}
	_, err := b.Produce("t", partition, ms...)
	require.NoError(b.t, err)
}

// failKey returns a handler that fails the messages with one key.
func failKey(key string) marshal.Handler {
	return func(_ context.Context, m *marshal.Message) error {
		if string(m.Key) == key {
			return errDeclined
		}
		return nil
	}
}

func (w *runWorker) bufferedBytes() (n int) {
	for _, p := range w.Stats().Partitions {
		n += p.BufferedBytes
	}
	return n
}

const (
	memoryBudget = 4 << 20
	otherHeap    = 8 << 20 // responses, connections and the world state
)

func TestRunKeepsNoBatchesForAFailingKeyAfterAHandover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const batches, perBatch = 400, 100
		b, options := runEnv(t), marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}
		for range batches {
			b.produceSized(0, 1000, append(cycleKeys(perBatch-1, perBatch), "bad")...)
		}
		first := b.runWorker("a", options, marshal.RunOptions{}, failKey("bad"))
		first.awaitHandled(batches * (perBatch - 1))
		first.stop()

		b.produceKeys(0, "last")
		before := testenv.LiveHeap()
		var done atomic.Bool
		w := b.runWorker("b", options, marshal.RunOptions{}, func(ctx context.Context, m *marshal.Message) error {
			done.CompareAndSwap(false, string(m.Key) == "last")
			return failKey("bad")(ctx, m)
		})
		eventually(t, "the last message", done.Load)
		assert.Less(t, testenv.LiveHeap()-before, int64(memoryBudget+otherHeap))
		assert.Greater(t, w.bufferedBytes(), batches*1000)
	})
}

func TestRunKeepsNoBatchesForHungHandlers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const batches, perBatch = 300, 100
		b := runEnv(t)
		for range batches {
			b.produceSized(0, 1000, cycleKeys(perBatch, perBatch)...)
		}
		before := testenv.LiveHeap()
		options := marshal.RunOptions{Order: marshal.OrderNone, Concurrency: 2 * batches}
		w := b.runWorker("a", marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}, options, func(_ context.Context, m *marshal.Message) error {
			if m.Offset%perBatch == 0 {
				<-t.Context().Done()
			}
			return nil
		})
		w.awaitHandled(batches * (perBatch - 1))
		assert.Less(t, testenv.LiveHeap()-before, int64(memoryBudget+otherHeap))
	})
}

// quotingError keeps the record batch of its value in memory.
type quotingError struct{ value []byte }

func (e *quotingError) Error() string { return strconv.Itoa(len(e.value)) + " malformed bytes" }

func TestRunKeepsNoBatchesForErrorsThatQuoteTheirMessage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const batches, perBatch = 300, 100
		b := runEnv(t)
		for range batches {
			b.produceSized(0, 1000, cycleKeys(perBatch, perBatch)...)
		}
		before := testenv.LiveHeap()
		options := marshal.RunOptions{Order: marshal.OrderNone}
		w := b.runWorker("a", marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}, options, func(_ context.Context, m *marshal.Message) error {
			if m.Offset%perBatch == 0 {
				return marshal.Permanent(&quotingError{m.Value})
			}
			return nil
		})
		w.awaitHandled(batches * (perBatch - 1))
		assert.Less(t, testenv.LiveHeap()-before, int64(memoryBudget+otherHeap))
	})
}

func TestRunBoundsLargeFailingMessagesInMemoryAcrossManyPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, size = 150, 256 << 10
		b := newEnvWith(t, testutil.WithTopic("t", partitions))
		for p := range int32(partitions) {
			b.produceSized(p, size, strconv.Itoa(int(p)))
		}
		before := testenv.LiveHeap()
		var fixed atomic.Bool
		options := marshal.RunOptions{Concurrency: 1, RetryBackoffMin: 50 * time.Millisecond, RetryBackoffMax: 50 * time.Millisecond}
		w := b.runWorker("a", marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}, options, func(context.Context, *marshal.Message) error {
			if fixed.Load() {
				return nil
			}
			return errDeclined
		})
		eventually(t, "many retries", func() bool { return w.Stats().Retried > 4*partitions })
		assert.Less(t, testenv.LiveHeap()-before, int64(2*memoryBudget+otherHeap))
		fixed.Store(true)
		w.awaitHandled(partitions)
		assert.Zero(t, w.bufferedBytes())
	})
}

func TestRunHandlesSmallMessagesWhileLargeOnesFillItsMemory(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, size = 18, 256 << 10
		b := newEnvWith(t, testutil.WithTopic("t", partitions+1))
		for p := range int32(partitions) {
			b.produceSized(p, size, "bad")
		}
		w := b.runWorker("a", marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}, marshal.RunOptions{}, failKey("bad"))
		eventually(t, "a full budget", func() bool { return w.bufferedBytes() > memoryBudget && w.Stats().Retried > 10*partitions })
		b.produceKeys(partitions, cycleKeys(100, 7)...)
		w.awaitHandled(100)
	})
}

func TestRunGivesEachPartitionMemoryWhileLargeMessagesFillTheBuffer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, size = 18, 256 << 10
		b := newEnvWith(t, testutil.WithTopic("t", partitions+1))
		for p := range int32(partitions) {
			b.produceSized(p, size, "bad")
		}
		w := b.runWorker("a", marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}, marshal.RunOptions{}, func(ctx context.Context, m *marshal.Message) error {
			if m.Partition == partitions {
				time.Sleep(200 * time.Millisecond)
			}
			return failKey("bad")(ctx, m)
		})
		eventually(t, "a full budget", func() bool { return w.bufferedBytes() > memoryBudget && w.Stats().Retried > 10*partitions })
		b.produceSized(partitions, 40<<10, cycleKeys(9, 9)...) // two fit in this partition's part of MaxBufferedBytes
		w.awaitHandled(9)
	})
}

func TestRunLetsABusyPartitionUseTheBufferSpaceOfIdleOnes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 48))
		w := b.runWorker("a", quickCommits, marshal.RunOptions{}, failKey("0"))
		eventually(t, "all partitions", func() bool { return len(w.Stats().Partitions) == 48 })
		for range 100 {
			b.produceSized(0, 1000, cycleKeys(100, 5)...)
		}
		w.awaitHandled(8000)
	})
}
