package test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestPauseLetsMessagesInFlightFinish(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		ctx := within(t, patience)
		first, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		c.Pause("t")
		_, err = c.FetchMessage(within(t, 100*time.Millisecond))
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, first.Context().Err())
		require.NoError(t, c.CommitMessages(ctx, first))
		at, _ := c.Position("t", 0)
		assert.EqualValues(t, 1, at)
		c.Resume("t")
		second, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 1, second.Offset)
		for batch, err := range c.Batches(ctx) {
			require.NoError(t, err)
			assert.EqualValues(t, 2, batch.Messages[0].Offset)
			break
		}
	})
}

func TestPauseStillAppliesWhenAPartitionMovesAwayAndBack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{}, "t")
		k1 := collect(t, c1)
		eventually(t, "every partition", func() bool { return claimCount(m1) == 4 })
		c1.Pause("t")
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "two partitions for each member", func() bool { return claimCount(m1) == 2 && claimCount(m2) == 2 })
		m2.Terminate()
		b.ProduceNumbered("t", 4, 0, 10)
		eventually(t, "every partition again", func() bool {
			for id := range int32(4) {
				if _, held := c1.Position("t", id); !held {
					return false
				}
			}
			return true
		})
		c1.Resume("t", 3)
		eventually(t, "the messages of the resumed partition", func() bool { return k1.Count() == 10 })
		assert.Equal(t, upTo(10), k1.Offsets("t", 3))
		c1.Resume("t")
		eventually(t, "all messages", func() bool { return k1.Count() == 40 })
	})
}

func TestPositionIsTheFirstUncommittedOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		var got []*marshal.Message
		for range 3 {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			got = append(got, msg)
		}
		require.NoError(t, got[1].Commit())
		at, held := c.Position("t", 0)
		assert.True(t, held)
		assert.Zero(t, at, "the first message is still uncommitted")
		require.NoError(t, got[0].Commit())
		at, _ = c.Position("t", 0)
		assert.EqualValues(t, 2, at)
		for _, other := range []struct {
			topic     string
			partition int32
		}{{"t", 1}, {"t", -1}, {"u", 0}} {
			_, held = c.Position(other.topic, other.partition)
			assert.False(t, held, other)
		}
		c.Pause("u")
		c.Resume("u")
		assert.True(t, c.Terminate(true))
		_, held = c.Position("t", 0)
		assert.False(t, held)
		c.Pause("t")
		c.Resume("t")
	})
}

func TestPauseAndResumeAppearInEventsStatsAndLogs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		c := b.consumer(b.marshaler("a", marshal.WithLogger(log)), marshal.ConsumerOptions{}, "t")
		eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
		heard := listen(t, c)
		paused := func() (is []bool) {
			for _, p := range c.Stats().Partitions {
				is = append(is, p.Paused)
			}
			return is
		}
		type pauseEvent struct {
			kind      marshal.EventKind
			partition int32
		}
		var want []pauseEvent
		expectEvents := func(ts ...pauseEvent) {
			t.Helper()
			want = append(want, ts...)
			eventually(t, "the pause and resume events", func() bool { return len(heard.Of(marshal.PartitionPaused, marshal.PartitionResumed)) == len(want) })
			for i, e := range heard.Of(marshal.PartitionPaused, marshal.PartitionResumed) {
				require.Equal(t, want[i], pauseEvent{e.Kind, e.Partition})
				require.Equal(t, "t", e.Topic)
			}
		}
		c.Pause("t", 1, 2)
		expectEvents(pauseEvent{marshal.PartitionPaused, 1}, pauseEvent{marshal.PartitionPaused, 2})
		assert.Equal(t, []bool{false, true, true, false}, paused())
		eventually(t, "a log line for the pause", func() bool { return seen.Has("info", "t/2 is paused by the application") })
		c.Pause("t", 1, 3)
		expectEvents(pauseEvent{marshal.PartitionPaused, 3})
		c.Resume("t", 0, 1)
		expectEvents(pauseEvent{marshal.PartitionResumed, 1})
		assert.Equal(t, []bool{false, false, true, true}, paused())
		c.Pause("t")
		c.Pause("t")
		expectEvents(pauseEvent{marshal.PartitionPaused, -1})
		assert.Equal(t, []bool{true, true, true, true}, paused())
		c.Resume("t", 0)
		c.Resume("t")
		c.Resume("t")
		expectEvents(pauseEvent{marshal.PartitionResumed, 0}, pauseEvent{marshal.PartitionResumed, -1})
		assert.Equal(t, []bool{false, false, false, false}, paused())
		eventually(t, "a log line for the resume", func() bool { return seen.Has("info", "t (whole) is resumed by the application") })
		c.Pause("other")
		c.Terminate(true)
		c.Pause("t")
		<-heard.Done
		expectEvents()
		eventually(t, "a log line for each event", func() bool { return seen.Count("info", "by the application") >= len(want) })
		assert.Equal(t, len(want), seen.Count("info", "by the application"))
	})
}

func TestPausedPartitionDeliversNothingAndKeepsItsClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		m := b.marshaler("a", unhurried)
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		c.Pause("t", 1) // before it is claimed
		k := collect(t, c)
		eventually(t, "the messages of the other partitions", func() bool { return k.Count() == 300 && len(c.Stats().Partitions) == 4 })
		assert.True(t, c.Stats().Partitions[1].Paused)
		assert.False(t, c.Stats().Partitions[0].Paused)
		b.ProduceNumbered("t", 4, 100, 100)
		eventually(t, "the later messages of the other partitions", func() bool { return k.Count() == 600 })
		assert.Empty(t, k.Offsets("t", 1))
		at, held := c.Position("t", 1)
		assert.True(t, held, "the paused partition must keep its claim")
		assert.Zero(t, at)
		assert.Equal(t, 4, claimCount(m))
		epochs := m.State().Keys

		c.Resume("t", 1)
		eventually(t, "all messages", func() bool { return k.Count() == 800 })
		assert.Equal(t, upTo(200), k.Offsets("t", 1))
		for i, now := range m.State().Keys {
			assert.Equal(t, epochs[i].Epoch, now.Epoch, "no partition must have been claimed again")
		}
	})
}

func TestPauseOfATopicAppliesToPartitionsAddedLater(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a", unhurried), marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		c.Pause("t")
		c.Resume("t", 5)
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 0, 10)
		eventually(t, "the new partitions", func() bool { return len(c.Stats().Partitions) == 6 })
		eventually(t, "the messages of the resumed partition", func() bool { return k.Count() == 10 })
		_, held := c.Position("t", 4)
		assert.True(t, held)
		assert.Equal(t, upTo(10), k.Offsets("t", 5))
		c.Resume("t")
		eventually(t, "all messages", func() bool { return k.Count() == 60 })
	})
}
