package combine

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// startFullWorker starts a worker whose memory is used up by postponed messages. Before that, it
// creates one dead letter for each of deadLetterSizes: the first message of partition 0, of partition
// 1, and so on.
func (s *fixture) startFullWorker(partitions int32, deadLetterSizes []int, replay marshal.Handler) {
	const budget, size = 4 << 20, 100_000
	s.co.MaxBufferedBytes, s.ro.DeadLetterTopic = budget, "dlq"
	put := func(partition int32, key string, size int) {
		_, err := s.k.Produce("t", partition, testutil.Message{Key: []byte(key), Value: make([]byte, size)})
		must(s.t, err)
	}
	for partition, size := range deadLetterSizes {
		put(int32(partition), "bad", size)
		put(int32(partition), "good", 1)
	}
	p := s.start("a", func(ctx context.Context, _ *process, batch []*marshal.Message) error {
		switch {
		case marshal.IsReplay(ctx):
			return replay(ctx, batch[0])
		case string(batch[0].Key) == "bad":
			return marshal.Permanent(errors.New("invalid"))
		case string(batch[0].Key) == "good":
			return nil
		}
		return marshal.Postpone(time.Hour)
	})
	require.True(s.t, within(time.Minute, func() bool { return p.c.Stats().DeadLettered == int64(len(deadLetterSizes)) }))
	for partition := range partitions {
		for i := range 2*budget/size/int(partitions) + 1 {
			put(partition, distinctKey(i), size)
		}
		time.Sleep(200 * ms) // the first partitions borrow what the later ones do not use yet
	}
	time.Sleep(time.Minute)
	var held int64
	for _, partition := range p.c.Stats().Partitions {
		held += int64(partition.BufferedBytes)
	}
	require.GreaterOrEqual(s.t, held, int64(budget))
}

// replayFirst replays the first message of a partition, with a timeout of five seconds.
func (s *fixture) replayFirst(partition int32) (marshal.ReplayResult, error) {
	ctx, cancel := context.WithTimeout(bg, 5*time.Second)
	defer cancel()
	return s.admin().ReplayMessage(ctx, "g", "t", partition, 0, marshal.ReplayOptions{})
}

func TestAReplayRunsWhilePostponedMessagesFillTheWorkersMemory(t *testing.T) {
	for _, size := range []int{1, 500_000} {
		for _, once := range []bool{false, true} {
			t.Run(fmt.Sprint(size, " bytes, ExactlyOnce ", once), func(t *testing.T) {
				withFixture(t, 32, func(t *testing.T, s *fixture) {
					s.co.ExactlyOnce = once
					s.startFullWorker(32, []int{size}, func(_ context.Context, m *marshal.Message) error {
						return m.Emit(marshal.Output{Topic: "out", Value: m.Value})
					})
					result, err := s.replayFirst(0)
					require.NoError(t, err)
					assert.EqualValues(t, 1, result.Handled)
				})
			})
		}
	}
}

func TestReplayWaitsForMemoryOnlyForLargeMessagesAndLogsTheWait(t *testing.T) {
	withFixture(t, 32, func(t *testing.T, s *fixture) {
		const large = 600_000 // two of these exceed the quarter of the memory that is guaranteed to replays
		s.startFullWorker(32, []int{large, large, large, 1}, func(_ context.Context, m *marshal.Message) error {
			if len(m.Value) == large {
				return marshal.Postpone(time.Hour)
			}
			return nil
		})
		for partition := range int32(3) {
			_, err := s.replayFirst(partition)
			require.Error(t, err)
		}
		assert.False(t, s.logged("t/1: the replay of offset 0 waits for memory"))
		assert.True(t, s.logged("t/2: the replay of offset 0 waits for memory"))
		result, err := s.replayFirst(3)
		require.NoError(t, err)
		assert.EqualValues(t, 1, result.Handled)

		t.Log("a small message of the same partition can be replayed once the large one is skipped")
		_, err = s.admin().Skip(bg, "g", "t", 2, 0, noOptions)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(bg, 5*time.Second)
		defer cancel()
		result, err = s.admin().ReplayMessage(ctx, "g", "t", 2, 1, marshal.ReplayOptions{})
		require.NoError(t, err)
		assert.EqualValues(t, 1, result.Handled)
	})
}

// failAll starts a worker that makes a dead letter of each message, and passes replayed ones to replay. It writes
// messages to all partitions in turn, so that their dead letters are interleaved.
func (s *fixture) failAll(partitions int32, rounds, each, size int, replay func(*process)) {
	s.ro.DeadLetterTopic = "dlq"
	p := s.start("a", func(ctx context.Context, p *process, _ []*marshal.Message) error {
		if !marshal.IsReplay(ctx) {
			return marshal.Permanent(errors.New("invalid"))
		}
		replay(p)
		return nil
	})
	for round := range rounds {
		for partition := range partitions {
			_, err := s.k.Fill("t", partition, each, size)
			must(s.t, err)
		}
		require.True(s.t, within(time.Minute, func() bool { return p.c.Stats().DeadLettered == int64((round+1)*each*int(partitions)) }))
	}
}

func (s *fixture) expireAll(partitions int32, next int) {
	for partition := range partitions {
		must(s.t, s.k.DeleteRecords("t", partition, int64(next)))
	}
}

func TestReplayOfLargeMessagesKeepsToTheMemoryLimit(t *testing.T) {
	for _, expired := range []bool{false, true} {
		t.Run(fmt.Sprint("expired ", expired), func(t *testing.T) {
			const partitions, size, limit = 60, 200_000, 4 << 20
			withFixture(t, partitions, func(t *testing.T, s *fixture) {
				s.co.MaxBufferedBytes = limit
				s.failAll(partitions, 1, 1, size, func(p *process) {
					time.Sleep(200 * ms)
					held := 0
					for _, partition := range p.c.Stats().Partitions {
						held += partition.BufferedBytes
					}
					assert.LessOrEqual(t, held, limit+size)
				})
				if expired {
					s.expireAll(partitions, 1)
				}
				began := time.Now()
				result, err := s.admin().Replay(bg, "g", marshal.DeadLetterFilter{}, marshal.ReplayOptions{})
				require.NoError(t, err)
				assert.Equal(t, partitions, result.Handled)
				assert.Less(t, time.Since(began), 5*time.Second, "a partition must go on as soon as there is room")
			})
		})
	}
}

func TestReplayOfExpiredMessagesFetchesTheirDeadLettersOnlyAFewTimes(t *testing.T) {
	const partitions, rounds, each = 40, 10, 4
	withFixture(t, partitions, func(t *testing.T, s *fixture) {
		callTime, letterPartitions := time.Duration(1<<rand.N(17))*time.Microsecond, int32(1<<rand.N(4))
		must(t, s.k.RecreateTopic("dlq", letterPartitions, nil))
		s.failAll(partitions, rounds, each, 100, func(*process) { time.Sleep(callTime) })
		s.expireAll(partitions, rounds*each)
		var fetched atomic.Int64
		for p := range letterPartitions {
			s.k.OnFetch("dlq", p, func(p *kmsg.FetchResponseTopicPartition) { fetched.Add(int64(len(p.RecordBatches))) })
		}
		admin := s.admin()
		for _, err := range admin.DeadLetters(bg, "g", marshal.DeadLetterFilter{}) {
			require.NoError(t, err)
		}
		once := fetched.Swap(0)
		result, err := admin.Replay(bg, "g", marshal.DeadLetterFilter{}, marshal.ReplayOptions{})
		require.NoError(t, err)
		assert.Equal(t, partitions*rounds*each, result.Handled)
		assert.Less(t, fetched.Load(), 5*once, "calls of %v, and %d partitions of dead letters", callTime, letterPartitions)
	})
}

func TestAFewStuckLargeMessagesDoNotHoldUpTheReplayOfOthers(t *testing.T) {
	const partitions, stuck = 16, 6
	withFixture(t, partitions, func(t *testing.T, s *fixture) {
		s.co.MaxBufferedBytes = 4 << 20
		var calls atomic.Int32
		s.failAll(partitions, 1, 1, 200_000, func(*process) {
			if calls.Add(1) <= stuck {
				time.Sleep(10 * time.Second)
			}
		})
		ctx, cancel := context.WithTimeout(bg, 5*time.Second)
		defer cancel()
		result, _ := s.admin().Replay(ctx, "g", marshal.DeadLetterFilter{}, marshal.ReplayOptions{})
		assert.Equal(t, partitions-stuck, result.Handled)
		time.Sleep(10 * time.Second)
	})
}
