package run

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// startBatches starts RunBatch on two partitions. The first has the group's history of crashes.
func (g *crashedGroup) startBatches(t *testing.T, handler func(context.Context, []*message) error) *batchHost {
	return startBatches(t, batchSetup{
		partitions: 2, Coordination: g, MaxCrashes: 2, Size: 100,
		prepare: func(h *batchHost) { h.claims[0].InheritCrashes(g.epoch, &g.state) },
	}, handler)
}

func TestCrashSuspectsRunAloneAndOtherMessagesInBatches(t *testing.T) {
	for _, keys := range []int{1, 7, 5000} {
		inBubble(t, fmt.Sprint(keys, " keys"), func(t *testing.T) {
			g := groupWithSuspects()
			var running, alone atomic.Int64
			h := g.startBatches(t, func(_ context.Context, ms []*message) error {
				running.Add(1)
				defer running.Add(-1)
				first, _ := g.status()
				time.Sleep(3 * time.Millisecond)
				last, _ := g.status()
				for _, m := range ms {
					if m.Partition == 0 && m.Offset >= 20 && m.Offset < 30 {
						alone.Add(1)
						assert.True(t, len(ms) == 1 && first.Alone && first.Offset == m.Offset && running.Load() == 1, "offset %d", m.Offset)
						continue
					}
					assert.False(t, first.Alone || last.Alone, "a crash at offset %d would blame another message", m.Offset)
					if r := last.Running; m.Partition == 0 {
						assert.True(t, r.From <= m.Offset && m.Offset < r.To, "offset %d is outside %v", m.Offset, r)
					}
				}
				return nil
			})
			h.produce(0, 2000, keys)
			h.produce(1, 2000, keys)
			synctest.Sleep(5 * time.Second)
			h.requireFinished()
			assert.EqualValues(t, 10, alone.Load())
			assert.Less(t, len(h.called()), 200)
		})
	}
}

func TestAMessageThatCrashedTheProcessIsInNoBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		for range 2 {
			g.crashWith(extension.CrashReport{Running: window.Range{From: 20, To: 30}, Alone: true, Offset: 25})
		}
		h := g.startBatches(t, succeed)
		h.produce(0, 200, 3)
		synctest.Sleep(10 * time.Second)
		h.requireFinished()
		assert.Equal(t, []position{{0, 25}}, h.dead())
		assert.False(t, slices.ContainsFunc(h.called(), func(c batchCall) bool { return slices.Contains(c.messages, position{0, 25}) }))
	})
}

// slowGroup makes each update of the coordination topic take time, so that a livelock fails a test
// instead of hanging it.
type slowGroup struct{ *crashedGroup }

func (g slowGroup) Update(f func(*lease.World, *extension.State) []lease.Directive) <-chan struct{} {
	time.Sleep(100 * time.Microsecond)
	return g.crashedGroup.Update(f)
}

func TestSplitBatchAndCrashSuspectDoNotLivelock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		h := startBatches(t, batchSetup{
			Coordination: slowGroup{g}, MaxCrashes: 2, MaxAttempts: 1,
			prepare: func(h *batchHost) { h.claims[0].InheritCrashes(g.epoch, &g.state) },
		}, rejecting(0, errDeclined))
		h.produce(0, 21, 21) // offset 0 is a bad message, and 20 is a crash suspect
		synctest.Sleep(3 * time.Second)
		assert.Equal(t, []position{{0, 0}}, h.dead())
		h.requireFinished()
	})
}

func TestReplayedMessagesHaveBatchesOfTheirOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, keys = 1000, 16
		var replaying atomic.Bool
		var replayCalls atomic.Int64
		h := startBatches(t, batchSetup{Size: 500, prepare: func(h *batchHost) {
			h.runner.reread = func(_ *fetch.Partition, _ context.Context, offsets []int64, each func(*record) bool) (int, error) {
				for _, offset := range offsets {
					each(&record{Topic: "t", Offset: offset, Key: strconv.AppendInt(nil, offset%keys, 10)})
				}
				return 0, nil
			}
		}}, func(ctx context.Context, ms []*message) error {
			if IsReplay(ctx) {
				replayCalls.Add(1)
			}
			for _, m := range ms {
				assert.Equal(t, replaying.Load() && m.Offset < n, IsReplay(ctx))
			}
			if IsReplay(ctx) {
				return rejecting(7, Permanent(errDeclined))(ctx, ms)
			}
			return nil
		})
		h.produce(0, n, keys)
		synctest.Sleep(time.Second)
		replaying.Store(true)
		h.produce(0, 300, keys/2)
		synctest.Sleep(0)
		requests := []*extension.ReplayRequest{replayOf(1, 0, n)}
		h.runner.Replay(&h.claims[0].Partition, requests)
		h.produce(0, 300, keys)
		synctest.Sleep(5 * time.Second)
		h.requireFinished()
		results := h.runner.Replay(&h.claims[0].Partition, requests)
		require.Len(t, results, n)
		for _, result := range results {
			assert.Equal(t, result.Index == 7, result.Outcome == extension.ReplayFailedAgain)
		}
		assert.Less(t, replayCalls.Load(), int64(30))
	})
}
