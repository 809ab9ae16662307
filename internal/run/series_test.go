package run

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/pace"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// onCPUs makes the runner assume the given number of CPUs. The tests use a short sleep in place of computing.
func (h *batchHost) onCPUs(cpus int) {
	h.runner.lockAndStopSeries()
	defer h.runner.unlock()
	h.runner.pool.cpus = cpus
}

// warmUp makes the runner assume that many calls have taken this long.
func (h *batchHost) warmUp(took time.Duration) {
	h.runner.lockAndStopSeries()
	defer h.runner.unlock()
	h.runner.pool.meter.ShortCalls(5000, 5000*took)
}

// series returns the number of running series, without stopping them. A series is Run's fast path for
// quick handlers: one goroutine calls the handler for a partition's messages in a row, without the
// runner's lock.
func (h *batchHost) series() int {
	h.runner.lockBesideSeries()
	defer h.runner.unlockWithoutWaking()
	return h.runner.pool.series
}

// changesThatForbidCalls take effect without the runner's lock.
var changesThatForbidCalls = map[string]func(*emitHost){
	"lease":      func(h *emitHost) { h.deadline.Store(0) },
	"pause":      func(h *emitHost) { h.claims[0].gateClosed.Store(true) },
	"lost claim": func(h *emitHost) { h.claims[0].cancel(errDeclined) },
	"shutdown":   func(h *emitHost) { h.stop() },
}

func TestQuickHandlerStopsOnLeaseExpiryPauseLostClaimOrShutdown(t *testing.T) {
	for name, change := range changesThatForbidCalls {
		for _, last := range []int64{50, int64(chunkSize[message]()) - 1} {
			t.Run(fmt.Sprint(name, " at ", last), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var calls atomic.Int64
					h := startEmitting(t, emitSetup{}, func(h *emitHost, _ context.Context, m *message) error {
						if calls.Add(1); m.Offset == last {
							assert.Equal(t, 1, h.series())
							assert.Equal(t, last, h.claims[0].Buffer.Position(), "each message is committed before the next call")
							change(h)
						}
						return nil
					})
					h.warmUp(0)
					h.produce(0, 500, 10)
					synctest.Sleep(time.Second)
					assert.Equal(t, last+1, calls.Load())
					assert.Equal(t, last+1, h.runner.Stats().Handled)
				})
			})
		}
	}
}

func TestQuickHandlerObeysANewRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startEmitting(t, emitSetup{}, func(h *emitHost, _ context.Context, m *message) error {
			if m.Offset == 50 {
				h.runner.SetRateLimit(1)
			}
			return nil
		})
		h.warmUp(0)
		h.produce(0, 500, 10)
		synctest.Sleep(10 * time.Second)
		assert.InDelta(t, 61, h.runner.Stats().Handled, 1)
	})
}

func TestUnavailableStopsTheQuickHandlerCallsOfOtherPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		down := make(chan struct{})
		h := startEmitting(t, emitSetup{partitions: 2}, func(h *emitHost, _ context.Context, m *message) error {
			if m.Partition == 1 {
				<-down
				return Delay(errDeclined, time.Hour, true)
			}
			if calls.Add(1) == 50 {
				assert.Equal(t, 1, h.series())
				close(down)
				time.Sleep(time.Microsecond)
			}
			return nil
		})
		h.produce(1, 1, 1)
		synctest.Sleep(time.Second)
		h.warmUp(0)
		h.produce(0, 500, 10)
		synctest.Sleep(time.Second)
		assert.EqualValues(t, 50, calls.Load())
	})
}

func TestBlockedCallOfAQuickHandlerHoldsBackOnlyItsKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startEmitting(t, emitSetup{}, func(h *emitHost, ctx context.Context, m *message) error {
			if m.Offset == 305 {
				assert.Equal(t, 1, h.series())
				clear(m.Key)
				<-ctx.Done()
			}
			return nil
		})
		h.warmUp(0)
		h.produce(0, 500, 10)
		synctest.Sleep(2 * leadTimeout)
		for offset := range int64(500) {
			require.Equal(t, offset < 305 || offset%10 != 5, h.finished(offset), "offset %d", offset)
		}
		assert.EqualValues(t, 305, h.runner.InFlight(&h.claims[0].Partition).Oldest)
		h.skip(0, 305)
		synctest.Sleep(time.Second)
		h.requireFinished()
	})
}

func TestShortCallsGetOneGoroutinePerCPU(t *testing.T) {
	const took, messages = 20 * time.Microsecond, 2400
	for name, c := range map[string]struct{ partitions, series int }{
		"many partitions": {partitions: 4, series: 4},
		"one partition":   {partitions: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var running atomic.Int64
				var s emitSetup
				s.partitions, s.BalanceByLoad = c.partitions, true
				h := startEmitting(t, s, func(*emitHost, context.Context, *message) error {
					running.Add(1)
					defer running.Add(-1)
					time.Sleep(took)
					return nil
				})
				h.onCPUs(4)
				h.warmUp(took)
				h.expireIn(0)
				for id := range c.partitions {
					h.produce(id, messages/c.partitions, 100)
				}
				synctest.Sleep(0)
				h.expireIn(time.Hour)
				synctest.Sleep(2*leadTimeout + 5*took/2)
				assert.EqualValues(t, 4, running.Load())
				assert.Equal(t, c.series, h.series())
				synctest.Sleep(time.Second)
				h.requireFinished()
				stats := h.runner.Stats()
				assert.Equal(t, Durations{Count: messages, Sum: messages * took, Min: took, Max: took}, stats.HandlerTime)
				assert.Equal(t, Histogram{messages}, stats.HandlerTimes)
				var cost extension.HandlerCost
				for range messages / c.partitions {
					cost.Add(took, true)
				}
				assert.Equal(t, cost, h.runner.Cost(&h.claims[0].Partition))
			})
		})
	}
	assert.LessOrEqual(t, pace.ShortCall, firstBucket)
}

// On the fast path for quick handlers, one goroutine runs all calls of a partition. Another takes over
// only if a call lasts as long as leadTimeout. A call that blocks for less than that holds back every
// key, so its whole duration must count towards the handler's average.
func TestRareShortWaitsInAQuickHandlerDoNotHoldUpAPartition(t *testing.T) {
	const messages = 20_000
	for _, c := range []struct {
		wait time.Duration
		each int64
	}{{100 * time.Microsecond, 20}, {500 * time.Microsecond, 200}, {900 * time.Microsecond, 300}} {
		synctest.Test(t, func(t *testing.T) {
			h := startEmitting(t, emitSetup{}, func(_ *emitHost, _ context.Context, m *message) error {
				if m.Offset%c.each == 0 {
					time.Sleep(c.wait)
				}
				return nil
			})
			h.produce(0, messages, 10_007)
			allWaits := time.Duration(messages/c.each) * c.wait
			synctest.Sleep(allWaits / 4)
			assert.EqualValues(t, messages, h.runner.Stats().Handled, "%v in one call of %d", c.wait, c.each)
		})
	}
}

// slowHost is a Host that takes time under the runner's lock, as waking a thread does on some machines.
type slowHost struct{ Host[message] }

func (slowHost) Touch() { time.Sleep(5 * time.Microsecond) }

func TestHandlerTimeExcludesTheOverheadOfRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startEmitting(t, emitSetup{Concurrency: 1},
			func(*emitHost, context.Context, *message) error { return nil })
		synctest.Sleep(0)
		h.runner.host = slowHost{h.runner.host}
		h.produce(0, 100, 10)
		synctest.Sleep(time.Second / 2)
		assert.Equal(t, Durations{Count: 100}, h.runner.Stats().HandlerTime)
	})
}

func TestPartitionsTakeTurnsWithAQuickHandler(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var last int32
			var turn, longest int
			h := startEmitting(t, emitSetup{partitions: 2}, func(h *emitHost, _ context.Context, m *message) error {
				if m.Partition != last {
					last, turn = m.Partition, 0
				}
				turn++
				longest = max(longest, turn)
				if interrupted && m.Offset%101 == 0 {
					h.runner.Stats()
				}
				return nil
			})
			h.onCPUs(1)
			h.warmUp(0)
			h.expireIn(0)
			h.produce(0, 3000, 10)
			h.produce(1, 3000, 10)
			synctest.Sleep(0)
			h.expireIn(time.Hour)
			synctest.Sleep(time.Second)
			h.requireFinished()
			assert.LessOrEqual(t, longest, seriesCalls+chunkSize[message]())
		})
	}
}

func TestQuickHandlerStopsWhenOutputsReachTheMemoryLimit(t *testing.T) {
	for _, size := range []int{100, 100_000} {
		synctest.Test(t, func(t *testing.T) {
			const limit = 256 << 10
			value := string(make([]byte, size))
			h := startEmitting(t, emitSetup{transactions: true, maxBuffered: limit},
				func(h *emitHost, _ context.Context, m *message) error { return h.emit(m, "out", value) })
			h.warmUp(0)
			h.produce(0, 1000, 10)
			synctest.Sleep(time.Second)
			assert.Positive(t, h.inTransit())
			assert.LessOrEqual(t, h.claims[0].Buffer.Status().Kept, limit+size)
		})
	}
}

// Each round picks random limits for a worker, and interrupts its fast path with failures, slow calls
// and calls of Stats.
func TestQuickHandlerKeepsKeyOrderUnderRandomFailures(t *testing.T) {
	for seed := range rounds.Count(150, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { runRandomSeries(t, seed) }) })
	}
}

func runRandomSeries(t *testing.T, seed uint64) {
	const messages = 2048
	random := rand.New(rand.NewPCG(seed, 0))
	upTo := func(bits int) int { return 1 << random.IntN(bits+1) }
	s := emitSetup{transactions: seed%3 == 0, partitions: upTo(4), maxBuffered: 64 << 10 * upTo(10)}
	s.Concurrency, s.MaxInFlight, s.RetryBackoffMin, s.MaxAttempts = upTo(6), 4*upTo(12), time.Microsecond, 100
	keys, took, mishapEach, emits := int64(upTo(8)), time.Duration(upTo(8))*100, 256*upTo(4), seed%3 < 2

	// advance checks that a message is the next of its key.
	advance := func(counts map[position]int64, m position) {
		key := position{m.partition, m.offset % keys}
		assert.Equal(t, counts[key], m.offset/keys, "message %v", m)
		counts[key]++
	}
	var mu sync.Mutex // guards random and handled
	handled, written := map[position]int64{}, map[position]int64{}
	h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
		assert.Equal(t, "payload", string(m.Value))
		clear(m.Value)
		clear(m.Key)
		if emits {
			assert.NoError(t, emitOffset(h, ctx, m))
		}
		mu.Lock()
		mishap := random.IntN(mishapEach)
		mu.Unlock()
		switch time.Sleep(took); mishap {
		case 0:
			return errDeclined
		case 1:
			time.Sleep(3 * leadTimeout)
		case 2:
			h.runner.Stats()
		}
		mu.Lock()
		defer mu.Unlock()
		advance(handled, positionOf(m))
		return nil
	})
	h.onCPUs(upTo(3))
	h.warmUp(took)
	for id := range s.partitions {
		h.produce(id, messages/s.partitions, int(keys))
	}
	for round := 0; emits && round < messages && h.runner.Stats().Emitted < messages; round++ {
		entries := h.take()
		for _, e := range entries {
			advance(written, position{e.Input.Key.Partition, e.Offset})
			require.Len(t, e.Records, 1)
			require.Equal(t, fmt.Sprint(e.Offset), string(e.Records[0].Value))
		}
		h.finish(entries...)
	}
	synctest.Sleep(time.Second)
	h.requireFinished()
	stats := h.runner.Stats()
	assert.EqualValues(t, messages, stats.Handled)
	assert.Equal(t, messages+stats.Retried, stats.HandlerTime.Count)
}
