package run

import (
	"context"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// startReplayHost is startHost with a partition of n finished messages, which cycle through the given
// number of keys. A replay can read them again, with values of the given size.
func startReplayHost(t *testing.T, config Config[message], n int, keys int64, valueBytes int) *fakeHost {
	handler := config.Handler
	config.Handler = func(ctx context.Context, m *message) error {
		if m.Offset < int64(n) && !IsReplay(ctx) {
			return nil
		}
		return handler(ctx, m)
	}
	h := startHost(t, config)
	h.keys = keys
	h.rereadWith(keys, valueBytes)
	h.add(n)
	time.Sleep(time.Second)
	require.EqualValues(t, n, h.position())
	return h
}

func (h *fakeHost) rereadWith(keys int64, valueBytes int) {
	h.runner.reread = func(_ *fetch.Partition, _ context.Context, offsets []int64, each func(*record) bool) (int, error) {
		for _, offset := range offsets {
			if !each(&record{Topic: "t", Offset: offset, Key: binary.AppendVarint(nil, offset%keys), Value: make([]byte, valueBytes)}) {
				break
			}
		}
		return 0, nil
	}
}

func replayOf(id uint64, from, n int64) *extension.ReplayRequest {
	q := &extension.ReplayRequest{ID: id, Outcomes: make([]extension.ReplayOutcome, n)}
	for i := range n {
		q.Entries = append(q.Entries, extension.ReplayEntry{Offset: from + i})
	}
	return q
}

// replay passes the requests to the runner, waits, and returns the outcomes so far.
func (h *fakeHost) replay(wait time.Duration, requests ...*extension.ReplayRequest) (outcomes []extension.ReplayOutcome) {
	h.runner.Replay(&h.partition, requests)
	synctest.Sleep(wait)
	for _, result := range h.runner.Replay(&h.partition, requests) {
		outcomes = append(outcomes, result.Outcome)
	}
	return outcomes
}

func TestReplayTakesTurnsWithNewMessagesOfTheSameKeys(t *testing.T) {
	for name, key := range map[string]func(*message) []byte{"record key": nil, "key function": func(m *message) []byte { return m.Key }} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const n, keys = 2048, 16
				var running [keys]atomic.Int32
				var last [keys]int64
				var replayed, live atomic.Int64
				h := startReplayHost(t, Config[message]{Concurrency: 8, Key: key, Handler: func(ctx context.Context, m *message) error {
					assert.EqualValues(t, 1, running[m.Offset%keys].Add(1))
					defer running[m.Offset%keys].Add(-1)
					if assert.Equal(t, m.Offset < n, IsReplay(ctx)); IsReplay(ctx) {
						assert.LessOrEqual(t, last[m.Offset%keys], m.Offset)
						last[m.Offset%keys] = m.Offset
						replayed.Add(1)
					} else {
						live.Add(1)
					}
					time.Sleep(10 * time.Millisecond)
					return nil
				}}, n, keys, 1)
				requests := []*extension.ReplayRequest{replayOf(1, 0, 512), replayOf(2, 512, 512), replayOf(3, 1024, 512), replayOf(4, 1536, 512)}
				h.add(n)
				h.replay(time.Second, requests...)
				assert.Greater(t, replayed.Load(), int64(100))
				assert.Greater(t, live.Load(), int64(100))

				assert.Equal(t, slices.Repeat([]extension.ReplayOutcome{extension.ReplayHandled}, n), h.replay(time.Minute, requests...))
				assert.Equal(t, []int64{n, n, 2 * n}, []int64{replayed.Load(), live.Load(), h.position()})
				assert.Zero(t, h.partition.Buffer.Status().Kept)
			})
		})
	}
}

func TestReplayReportsTheOutcomeOfEachMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		h := startReplayHost(t, Config[message]{
			MaxAttempts: 2,
			Handler: func(_ context.Context, m *message) error {
				if calls.Add(1); m.Offset == 1 {
					return errDeclined
				}
				return nil
			},
			OnDeadLetter: func(ctx context.Context, _ *message, _ error) error {
				assert.True(t, IsReplay(ctx))
				return nil
			},
		}, 3, 3, 0)
		q, recreated := replayOf(1, 0, 5), replayOf(2, 0, 1)
		right := extension.Fingerprint(-1, binary.AppendVarint(nil, 0), nil)
		q.Entries = []extension.ReplayEntry{{Fingerprint: right}, {Fingerprint: right + 1}, {Fingerprint: right}, {Offset: 1}, {Offset: 3}}
		h.partition.TopicID, recreated.TopicID = lease.TopicID{1}, lease.TopicID{2}
		assert.Equal(t, []extension.ReplayOutcome{
			extension.ReplayHandled, extension.ReplayDiffers, extension.ReplayHandled, extension.ReplayFailedAgain, extension.ReplayUnfinished,
			extension.ReplayGone,
		}, h.replay(time.Minute, q, recreated))
		assert.EqualValues(t, 3, calls.Load(), "offset 0 once, and two attempts of offset 1")
		assert.EqualValues(t, 3, h.position())
	})
}

func TestReplayObeysTheRateLimitAndTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startReplayHost(t, Config[message]{Handler: func(context.Context, *message) error { return nil }}, 100, 100, 1)
		h.runner.SetRateLimit(10)
		q := replayOf(1, 0, 100)
		handled := len(h.replay(5*time.Second, q))
		assert.InDelta(t, 50, handled, 5)
		h.expireIn(0)
		assert.Len(t, h.replay(time.Minute, q), handled)
	})
}

func TestReplayedCrashSuspectsRunAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		h := g.start(t, Config[message]{MaxCrashes: 2, Handler: func(_ context.Context, m *message) error {
			report, _ := g.status()
			assert.Equal(t, 20 <= m.Offset && m.Offset < 30, report.Alone && report.Offset == m.Offset, "offset %d", m.Offset)
			time.Sleep(time.Millisecond)
			return nil
		}})
		h.rereadWith(40, 1)
		_, err := h.partition.Buffer.Advance(1000)
		require.NoError(t, err)
		synctest.Wait()
		assert.Len(t, h.replay(time.Minute, replayOf(1, 0, 40)), 40)
	})
}

func TestBlockedReplaysKeepLittleInMemoryUntilTheyAreSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startReplayHost(t, Config[message]{Handler: func(_ context.Context, m *message) error {
			if m.Offset == 0 {
				return Permanent(errDeclined)
			}
			return nil
		}}, 60, 1, 1<<20)
		q := replayOf(1, 0, 60)
		assert.Empty(t, h.replay(time.Minute, q))
		assert.InDelta(t, 16<<20, h.partition.Buffer.Status().Kept, 2<<20)

		skipped := replayOf(1, 0, 60)
		skipped.Outcomes[0], skipped.Outcomes[5], skipped.Outcomes[50] = extension.ReplaySkipped, extension.ReplaySkipped, extension.ReplaySkipped
		before := h.runner.Stats().Handled
		assert.Len(t, h.replay(time.Minute, skipped), 57)
		assert.EqualValues(t, 57, h.runner.Stats().Handled-before)
		assert.Zero(t, h.partition.Buffer.Status().Kept)

		h.replay(time.Minute, replayOf(2, 0, 60))
		h.runner.Drop(&h.partition)
		assert.Zero(t, h.partition.Buffer.Status().Kept)
	})
}
