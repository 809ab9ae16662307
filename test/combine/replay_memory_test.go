package combine

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
