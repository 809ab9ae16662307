package test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestAllPartitionsPausesAndResumesTheWholeTopic(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: whole}, "t")
		got := collect(t, c)
		const all = marshal.AllPartitions
		for round, tt := range []struct{ pause, resume []int32 }{
			{pause: []int32{all}},
			{resume: []int32{all}},
			{pause: []int32{0, all}, resume: []int32{all, 1}},
			{pause: []int32{0, 1, 2, 3}, resume: []int32{all}},
		} {
			c.Pause("t", tt.pause...)
			b.ProduceNumbered("t", 4, round, 1)
			time.Sleep(5 * time.Second)
			require.Equal(t, 4*round, got.Count(), "after a pause of %v", tt.pause)
			c.Resume("t", tt.resume...)
			eventually(t, "a message from each partition", func() bool { return got.Count() == 4*(round+1) })
		}
	})
}

func TestAllPartitionsSelectsTheDeadLettersOfEveryPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "other", "dead")
		b.ProduceNumbered("t", 4, 0, 1)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		reject := func(context.Context, *marshal.Message) error { return marshal.Permanent(errors.New("invalid")) }
		handleUntilCleanup(t, c, reject, marshal.RunOptions{DeadLetterTopic: "dead"})
		eventually(t, "four dead letters", func() bool { return b.CommittedSum("t", 4) == 4 })

		admin := b.admin()
		for topic, want := range map[string]int{"": 4, "t": 4, "other": 0} {
			filter := marshal.DeadLetterFilter{DeadLetterTopic: "dead", Topic: topic, Partitions: []int32{marshal.AllPartitions}}
			found := 0
			for _, err := range admin.DeadLetters(t.Context(), testGroup, filter) {
				require.NoError(t, err, topic)
				found++
			}
			assert.Equal(t, want, found, topic)
		}
	})
}

func TestAllPartitionsIsRefusedWhereOnePartitionIsNeeded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const all = marshal.AllPartitions
		b := newEnv(t, "t", "manual")
		b.ProduceNumbered("t", 4, 0, 1)
		m, admin, ctx := b.marshaler("a"), b.admin(), within(t, patience)
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		testenv.FetchUncommitted(t, c, 4)
		_, ok := c.Position("t", all)
		assert.False(t, ok)
		assert.Error(t, c.Seek(ctx, "t", all, 0))
		assert.Error(t, m.Seek(ctx, "t", all, 0))
		assert.Error(t, m.CommitOffsets("t", -1, 0))
		_, err := m.GetPartitionOffsets("t", -1)
		assert.Error(t, err)
		_, err = admin.Why(ctx, testGroup, "t", all)
		assert.Error(t, err)
		_, err = admin.Peek(ctx, "t", all, 0)
		assert.Error(t, err)
		_, err = admin.Skip(ctx, testGroup, "t", all, 0, marshal.ControlOptions{})
		assert.Error(t, err)
		_, err = admin.ReplayMessage(ctx, testGroup, "t", all, 0, marshal.ReplayOptions{})
		assert.Error(t, err)
		assert.Error(t, marshal.ReaderConfig{Brokers: b.Addrs(), Topic: "t", Partition: -1}.Validate())

		require.True(t, m.ClaimPartition("manual", -1))
		assert.True(t, m.IsClaimed("manual", -1))
		assert.Error(t, m.Heartbeat("manual", -1, 0))
		assert.NoError(t, m.ReleasePartition("manual", -1, -1))
		assert.False(t, m.IsClaimed("manual", -1))
		assert.NoError(t, ctx.Err(), "no call waited for its deadline")
	})
}
