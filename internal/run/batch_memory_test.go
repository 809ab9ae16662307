package run

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestSlowSmallBatchesKeepNoMemoryOfEarlierLargeOnes(t *testing.T) {
	const budget, size = 8 << 20, 100
	for _, small := range []int{1, size} { // a partial batch goes through the key queue, and a full one starts directly
		inBubble(t, fmt.Sprint(small), func(t *testing.T) {
			release := make(chan struct{})
			setup := batchSetup{Size: size, maxBuffered: budget, partitions: 16, quiet: true}
			h := startBatches(t, setup, func(_ context.Context, ms []*message) error {
				if len(ms[0].Value) == 1 {
					<-release
				}
				return nil
			})
			before := testenv.LiveHeap()
			for id := 1; id < 16; id++ {
				h.value = make([]byte, 18<<10)
				h.produce(0, size, size)
				synctest.Sleep(2 * time.Second)
				h.value = []byte("x")
				h.produce(id, small, small)
				synctest.Sleep(2 * time.Second)
			}
			assert.Less(t, testenv.LiveHeap()-before, int64(budget/2))
			close(release)
			synctest.Sleep(time.Second)
			h.requireFinished()
		})
	}
}

// bindingClaim runs a function once, while the runner is adding the partition's messages to a batch.
type bindingClaim struct {
	*fakeClaim
	once atomic.Pointer[func()]
}

func (c *bindingClaim) Bind(m *message) *record {
	if f := c.once.Swap(nil); f != nil {
		(*f)()
	}
	return c.fakeClaim.Bind(m)
}

// The limit on a batch's size follows the fetcher's free memory. That changes without the runner's
// lock, as when a partition is released.
func TestBatchSizeLimitMayRiseWhileTheBatchIsFilling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget = 4 << 20
		release := make(chan struct{})
		setup := emitSetup{batches: true, partitions: 3, maxBuffered: budget}
		h := startEmitting(t, setup, func(h *emitHost, _ context.Context, m *message) error {
			if m.Partition == 0 {
				return h.emit(m, "out", strings.Repeat("x", budget/8))
			}
			<-release
			return nil
		})
		c := &bindingClaim{fakeClaim: h.claims[1]}
		c.Partition.Owner = c
		h.produce(0, 1, 1)
		entries := h.expect(0)
		h.claims[2].Buffer.Hold(budget) // another partition takes the memory, which limits batches to four messages
		h.produce(1, 1, 1)              // while this call runs, later batches must go through the key queue
		synctest.Sleep(time.Second)

		raise := func() { h.claims[2].Buffer.Hold(-budget) }
		c.once.Store(&raise)
		h.produce(1, 20, 20)
		synctest.Sleep(time.Second)
		close(release)
		synctest.Sleep(time.Second)
		h.finish(entries...)
		h.requireFinished()
	})
}

func TestBackupOfABatchCopiesLargeValuesOnce(t *testing.T) {
	const messages, size = 100, 10_000
	c := &call[message]{size: messages}
	for range messages {
		c.tasks = append(c.tasks, &task[message]{Value: job[message]{record: &record{Value: make([]byte, size)}}})
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	new(batcher[message]).messages(c)
	runtime.ReadMemStats(&after)
	assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(3*messages*size)) // the race detector doubles it
}
