package run

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type limits = BatchConfig[message]

func withOptions(o Options) Config[message] { return Config[message]{Options: o} }

func sleeping(d time.Duration) func(context.Context, []*message) error {
	return func(context.Context, []*message) error {
		time.Sleep(d)
		return nil
	}
}

// inBubble runs a subtest in virtual time.
func inBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func TestBatchStartsWhenItIsFullOrAfterWait(t *testing.T) {
	byKey := Config[message]{Key: func(m *message) []byte { return m.Key }}
	for name, c := range map[string]struct {
		setup         batchSetup
		messages      int
		atOnce, later []int
	}{
		"Size":                            {batchSetup{Size: 4}, 10, []int{4, 4}, []int{2}},
		"Bytes":                           {batchSetup{Bytes: 24}, 7, []int{3, 3}, []int{1}},
		"next message would exceed Bytes": {batchSetup{Bytes: 31}, 7, []int{3, 3}, []int{1}},
		"oversized":                       {batchSetup{Bytes: 7}, 2, []int{1, 1}, nil},
		"MaxInFlight":                     {batchSetup{MaxInFlight: 5}, 12, []int{5, 5}, []int{2}},
		"memory":                          {batchSetup{maxBuffered: 2 * 4 * taskBytes[message]()}, 9, []int{4, 4}, []int{1}},
		"key function":                    {batchSetup{Config: byKey}, 2500, []int{1000, 1000}, []int{500}},
	} {
		inBubble(t, name, func(t *testing.T) {
			c.setup.Concurrency = 1
			h := startBatches(t, c.setup, succeed)
			h.produce(0, c.messages, 10)
			synctest.Sleep(time.Second - 1)
			assert.Equal(t, c.atOnce, h.sizes())
			synctest.Sleep(1)
			assert.Equal(t, append(c.atOnce, c.later...), h.sizes())
			h.requireFinished()
		})
	}
}

func TestBacklogFillsBatchesEvenAfterWaitHasPassed(t *testing.T) {
	for name, key := range map[string]func(*message) []byte{"record's key": nil, "key function": func(m *message) []byte { return m.Key }} {
		inBubble(t, name, func(t *testing.T) {
			h := startBatches(t, batchSetup{Key: key, Concurrency: 1}, sleeping(2*time.Second))
			h.produce(0, 4000, 4000)
			synctest.Sleep(time.Minute)
			assert.Equal(t, []int{1000, 1000, 1000, 1000}, h.sizes())
		})
	}
}

func TestSlowTrafficFillsBatchesWithinWait(t *testing.T) {
	for _, c := range []struct {
		concurrency int
		call        time.Duration
	}{{16, 20 * time.Millisecond}, {1, 700 * time.Millisecond}} {
		inBubble(t, fmt.Sprint(c), func(t *testing.T) {
			h := startBatches(t, batchSetup{partitions: 12, Config: withOptions(Options{Concurrency: c.concurrency})}, sleeping(c.call))
			sent := map[position]time.Time{}
			for i := range 2000 {
				sent[position{int32(i % 12), int64(i / 12)}] = time.Now()
				h.produce(i%12, 1, 8)
				time.Sleep(5 * time.Millisecond)
			}
			synctest.Sleep(3 * time.Second)
			h.requireFinished()
			calls := h.called()
			for i, call := range calls {
				if i < len(calls)-1 {
					assert.GreaterOrEqual(t, len(call.messages), 180)
				}
				for _, p := range call.messages {
					require.LessOrEqual(t, call.at.Sub(sent[p]), time.Second)
				}
			}
		})
	}
}

func TestByPartitionBatchesHoldOnePartitionEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{partitions: 3, Size: 10, ByPartition: true}, succeed)
		for id := range 3 {
			h.produce(id, 13, 100)
		}
		synctest.Sleep(time.Second)
		assert.Equal(t, []int{10, 10, 10, 3, 3, 3}, h.sizes())
		for _, call := range h.called() {
			assert.False(t, slices.ContainsFunc(call.messages, func(p position) bool { return p.partition != call.messages[0].partition }))
		}
	})
}

func TestBusyPartitionDoesNotKeepAQuietOneOutOfBatches(t *testing.T) {
	for _, byPartition := range []bool{false, true} {
		inBubble(t, fmt.Sprint("ByPartition ", byPartition), func(t *testing.T) {
			h := startBatches(t, batchSetup{
				partitions: 2, Config: withOptions(Options{Concurrency: 1}), Size: 10, ByPartition: byPartition,
			}, sleeping(100*time.Millisecond))
			h.produce(0, 300, 100)
			synctest.Sleep(250 * time.Millisecond)
			h.produce(1, 1, 1)
			synctest.Sleep(1300 * time.Millisecond)
			assert.EqualValues(t, 1, h.claims[1].Buffer.Position())
			synctest.Sleep(time.Minute)
		})
	}
}

func TestBatchesOfABacklogRunConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const each = 30_000
		var handled atomic.Int64
		h := startBatches(t, batchSetup{partitions: 4, quiet: true}, func(_ context.Context, ms []*message) error {
			time.Sleep(20 * time.Millisecond)
			handled.Add(int64(len(ms)))
			return nil
		})
		random := rand.New(rand.NewPCG(1, 2))
		for id := range 4 {
			keys := make([]string, each)
			for i := range keys {
				keys[i] = strconv.Itoa(random.IntN(2500))
			}
			h.produceKeys(id, keys...)
		}
		synctest.Sleep(8 * 20 * time.Millisecond)
		t.Log("full batches at a time:", handled.Load()/8/1000)
		assert.GreaterOrEqual(t, handled.Load(), int64(8*12*1000), "expected three times the throughput of one writer per partition")
		synctest.Sleep(2 * time.Second)
		h.requireFinished()
	})
}

func TestAHandoverDoesNotWaitForABatchToFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const call = 300 * time.Millisecond
		h := startBatches(t, batchSetup{partitions: 3, Size: 200, Wait: 10 * time.Second}, sleeping(call))
		for move := range 10 {
			for id := range 3 {
				h.produce(id, 250, 33)
			}
			synctest.Sleep(100 * time.Millisecond)
			began := time.Now()
			h.drain(move % 3)
			assert.LessOrEqual(t, time.Since(began), call)
			h.restart(move % 3)
		}
		synctest.Sleep(time.Minute)
		h.requireFinished()
		newest, total := map[[2]int64]int64{}, 0
		for _, call := range h.called() {
			for _, p := range call.messages {
				key := [2]int64{int64(p.partition), p.offset % 33}
				require.Greater(t, p.offset+1, newest[key], "repeated or out of order")
				newest[key], total = p.offset+1, total+1
			}
		}
		assert.Equal(t, 7500, total)
	})
}

func TestShutdownLeavesAPartialBatchToTheNextOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{KeepPartitions: true}), Size: 10, Wait: 10 * time.Second},
			sleeping(time.Second))
		h.produce(0, 15, 100)
		synctest.Sleep(0)
		began := time.Now()
		h.stop()
		<-h.closed
		assert.Equal(t, time.Second, time.Since(began))
		assert.Equal(t, []int{10}, h.sizes())
		assert.EqualValues(t, 10, h.claims[0].Buffer.Position())
	})
}

func TestMessagesThatWaitForABatchAreNotInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Wait: time.Hour}, succeed)
		h.produce(0, 20, 1)
		synctest.Sleep(time.Minute)
		p, now := &h.claims[0].Partition, h.runner.config.Clock.Mono()
		_, starved := h.runner.Starved(p)
		assert.Equal(t, InFlight{}, h.runner.InFlight(p))
		assert.False(t, starved)
		assert.Empty(t, h.runner.Troubles(now))
	})
}

func TestNoBatchHasMessagesOfAPausedPartitionOrStartsWithoutALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{partitions: 2}, succeed)
		h.produce(0, 3, 2)
		h.produce(1, 5, 2)
		synctest.Sleep(0)
		h.claims[0].gateClosed.Store(true)
		synctest.Sleep(time.Minute)
		assert.Equal(t, []int{5}, h.sizes())
		h.expireIn(0)
		h.claims[0].reopen()
		synctest.Sleep(time.Minute)
		assert.Equal(t, []int{5}, h.sizes())
		h.expireIn(time.Hour)
		synctest.Sleep(0)
		assert.Equal(t, []int{5, 3}, h.sizes())
	})
}

func TestLoweredRateLimitAppliesToTheBatchThatIsFilling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{}, succeed)
		h.produce(0, 900, 900)
		synctest.Sleep(500 * time.Millisecond)
		h.runner.SetRateLimit(10)
		synctest.Sleep(5 * time.Second)
		assert.LessOrEqual(t, h.runner.Stats().Handled, int64(55))
		assert.LessOrEqual(t, slices.Max(h.sizes()), 2)
		synctest.Sleep(2 * time.Minute)
		h.requireFinished()
	})
}

func TestALoweredRateLimitDoesNotStopBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{RateLimit: 5000})}, succeed)
		h.produce(0, 8000, 8000)
		synctest.Sleep(1010 * time.Millisecond)
		h.runner.SetRateLimit(10)
		before := h.runner.Stats().Handled
		synctest.Sleep(time.Minute)
		assert.InDelta(t, 600, h.runner.Stats().Handled-before, 30)
	})
}

func TestRateLimitCountsTheMessagesOfBatches(t *testing.T) {
	for _, limit := range []int{2, 100, 2000} {
		inBubble(t, strconv.Itoa(limit), func(t *testing.T) {
			h := startBatches(t, batchSetup{Config: withOptions(Options{RateLimit: float64(limit)})}, succeed)
			h.produce(0, 10*limit, 1000)
			synctest.Sleep(10*time.Second + 100*time.Millisecond)
			h.requireFinished()
			calls := h.called()
			assert.Len(t, calls[0].messages, max(limit/5, 1))
			for i, first := range calls {
				n := 0
				for _, call := range calls[i:] {
					if call.at.Sub(first.at) <= 5*time.Second {
						n += len(call.messages)
					}
				}
				require.LessOrEqual(t, n, 5*limit*105/100+1)
			}
		})
	}
}

func TestBatchStatsCountMessagesAndSplitTheCostAmongPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{partitions: 2, Config: withOptions(Options{BalanceByLoad: true})}, sleeping(time.Second))
		h.produce(0, 30, 5)
		h.produce(1, 10, 5)
		synctest.Sleep(2 * time.Second)
		stats, cost := h.runner.Stats(), h.runner.Cost(&h.claims[0].Partition)
		assert.EqualValues(t, 40, stats.Handled)
		assert.Equal(t, Durations{1, time.Second, time.Second, time.Second}, stats.HandlerTime)
		assert.EqualValues(t, 30, cost.Messages)
		assert.Equal(t, 750*time.Millisecond, cost.Time)
	})
}
