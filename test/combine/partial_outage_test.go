package combine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

var errShardDown = errors.New("the shard is down")

// feed appends a burst of messages to partition 0 at regular intervals, and returns how many it has
// appended. It calls key with each message's offset.
func (s *fixture) feed(lasts, interval time.Duration, burst int, key func(offset int) string) (n int) {
	for end := time.Now().Add(lasts); time.Now().Before(end); n += burst {
		s.put(0, burst, func(i int) string { return key(n + i) })
		time.Sleep(interval)
	}
	return n
}

// maxDuration tracks the maximum of some durations.
type maxDuration struct {
	mu sync.Mutex
	d  time.Duration
}

func (l *maxDuration) add(d time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.d = max(l.d, d)
	return l.d
}

func TestRecommendedOptionsWaitOutAPartialOutage(t *testing.T) {
	aFifth := func(offset, _ int64) bool { return offset%5 == 0 }
	for name, c := range rounds.Cases(t, map[string]struct {
		lasts time.Duration
		fails func(offset, call int64) bool
	}{
		"a fifth of the keys for 5 s":        {5 * time.Second, aFifth},
		"a fifth of the keys for 60 s":       {time.Minute, aFifth},
		"a fifth of the keys for 20 minutes": {20 * time.Minute, aFifth},
		"every second call":                  {time.Minute, func(_, call int64) bool { return call%2 == 0 }},
	}, "a fifth of the keys for 60 s", "every second call") {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				s.useRecommendedOptions()
				var calls, handled atomic.Int64
				var down atomic.Bool
				down.Store(true)
				s.start("a", func(_ context.Context, _ *process, batch []*marshal.Message) error {
					if down.Load() && c.fails(batch[0].Offset, calls.Add(1)) {
						return errShardDown
					}
					handled.Add(1)
					return nil
				})
				n := int64(s.feed(c.lasts, c.lasts/100, 20, func(offset int) string { return distinctKey(offset % 100) }))
				down.Store(false)
				require.True(t, within(40*time.Second, func() bool { return s.committed(0) == n }))
				assert.Equal(t, n, handled.Load())
				assert.Zero(t, s.deadLetters())
			})
		})
	}
}

func TestAnExplicitMaxAttemptsStillGivesUpInAPartialOutage(t *testing.T) {
	for _, maxOutage := range []time.Duration{0, time.Hour} {
		for _, call := range []time.Duration{0, 2 * time.Second} {
			t.Run(fmt.Sprint("MaxOutage ", maxOutage, ", calls of ", call), func(t *testing.T) {
				withFixture(t, 1, func(t *testing.T, s *fixture) {
					s.ro = marshal.RunOptions{Concurrency: 8, MaxAttempts: 5, MaxOutage: maxOutage, DeadLetterTopic: "dlq"}
					const bad = 6 // more than half of Concurrency
					var attempts [bad]atomic.Int64
					s.start("a", func(ctx context.Context, _ *process, batch []*marshal.Message) error {
						offset := batch[0].Offset
						if offset%10 != 9 || offset/10 >= bad {
							return nil
						}
						_ = sleep(ctx, call)
						attempts[offset/10].Store(int64(marshal.Attempt(ctx)))
						return errShardDown
					})
					s.feed(3*time.Minute, 500*ms, 10, distinctKey)
					assert.EqualValues(t, bad, s.deadLetters())
					for i := range attempts {
						assert.EqualValues(t, 5, attempts[i].Load())
					}
				})
			})
		}
	}
}

func TestHangingKeysDoNotDelayHealthyOnes(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.useRecommendedOptions()
		var down atomic.Bool
		var wait maxDuration
		down.Store(true)
		s.start("a", func(ctx context.Context, _ *process, batch []*marshal.Message) error {
			if m := batch[0]; m.Offset%50 != 0 {
				wait.add(time.Since(m.Timestamp))
			} else if down.Load() {
				return hang(ctx)
			}
			return nil
		})
		n := int64(s.feed(10*time.Minute, time.Second, 50, distinctKey))
		down.Store(false)
		require.True(t, within(2*time.Minute, func() bool { return s.committed(0) == n }))
		assert.Less(t, wait.add(0), 5*time.Second)
		assert.Zero(t, s.deadLetters())
	})
}

// At first, all calls are retries of slow calls. If those were always limited to half of Concurrency,
// catching up would take twice as long.
func TestAWorkerCatchesUpAtFullSpeedAfterAnOutageOfSlowCalls(t *testing.T) {
	for _, maxOutage := range []time.Duration{0, time.Hour} {
		t.Run(fmt.Sprint("MaxOutage ", maxOutage), func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				const backlog, concurrency, call = 960, 16, 2 * time.Second
				s.ro = marshal.RunOptions{Concurrency: concurrency, MaxOutage: maxOutage}
				var down atomic.Bool
				var handled atomic.Int64
				down.Store(true)
				s.put(0, backlog, distinctKey)
				s.start("a", func(ctx context.Context, _ *process, _ []*marshal.Message) error {
					fails := down.Load()
					if err := sleep(ctx, call); err != nil || fails {
						return errShardDown
					}
					handled.Add(1)
					return nil
				})
				time.Sleep(5 * time.Minute)
				down.Store(false)
				began := time.Now()
				require.True(t, within(10*time.Minute, func() bool { return handled.Load() == backlog }))
				assert.LessOrEqual(t, time.Since(began), backlog/concurrency*call+2*call)
			})
		})
	}
}

func TestSlowRetriesOfAPausedPartitionReserveNoConcurrency(t *testing.T) {
	withFixture(t, 2, func(t *testing.T, s *fixture) {
		s.ro = marshal.RunOptions{Concurrency: 4, Timeout: 2 * time.Second, RetryBackoffMax: time.Second}
		s.put(0, 20, distinctKey)
		s.put(1, 20, distinctKey)
		var down atomic.Bool
		down.Store(true)
		s.start("a", func(ctx context.Context, _ *process, _ []*marshal.Message) error {
			if down.Load() {
				return hang(ctx)
			}
			return nil
		})
		time.Sleep(time.Minute)
		admin := s.admin()
		_, err := admin.Pause(bg, "g", "t", 0, noOptions)
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		down.Store(false)
		require.True(t, within(5*time.Second, func() bool { return s.committed(1) == 20 }))
		_, err = admin.Resume(bg, "g", "t", 0, noOptions)
		require.NoError(t, err)
		assert.True(t, within(5*time.Second, func() bool { return s.committed(0) == 20 }))
	})
}
