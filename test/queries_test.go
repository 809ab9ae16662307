package test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestPartitionsAndTopicsReturnCurrentMetadata(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "a")
		m := b.marshaler("m")
		assert.Equal(t, 4, m.Partitions("t"))
		assert.Zero(t, m.Partitions("none"))
		assert.Equal(t, []string{"a", "t"}, m.Topics())
		b.AddPartitions("t", 6)
		assert.Equal(t, 6, m.Partitions("t"), "expected the current partition count")
		require.NoError(t, b.CreateTopic("new", 2, nil))
		assert.Contains(t, m.Topics(), "new")
		m.Terminate()
		assert.Zero(t, m.Partitions("t"))
		assert.Nil(t, m.Topics())
	})
}

func TestGetPartitionClaimReportsCurrentAndLastOwner(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		assert.False(t, m2.IsClaimed("t", 0))
		assert.Zero(t, m2.GetPartitionClaim("t", 0))
		assert.Zero(t, m2.GetLastPartitionClaim("t", 0), "the partition has never had an owner")

		before := time.Now().Unix()
		c := b.consumer(m1, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		require.NoError(t, c.Flush(within(t, patience)))
		eventually(t, "b to see the committed offset", func() bool { return m2.GetPartitionClaim("t", 0).LastOffset == 10 })
		got := m2.GetPartitionClaim("t", 0)
		var state marshal.KeyState
		for _, k := range m2.State().Keys {
			if k.Topic == "t" && k.Partition == 0 {
				state = k
			}
		}
		assert.Equal(t, "a", got.ClientID)
		assert.Equal(t, testGroup, got.GroupID)
		assert.Equal(t, state.Instance, got.InstanceID)
		assert.Equal(t, state.Epoch, got.Epoch)
		assert.InDelta(t, before, got.LastHeartbeat, 60, "LastHeartbeat must be in seconds, by the broker's clock")
		assert.True(t, m2.IsClaimed("t", 0))
		assert.False(t, m2.IsClaimed("t", 4))
		assert.False(t, m2.IsClaimed("t", -2))
		assert.Equal(t, got.Epoch, m2.GetLastPartitionClaim("t", 0).Epoch)

		m1.Terminate()
		eventually(t, "the partition to be free", func() bool { return !m2.IsClaimed("t", 0) })
		assert.Zero(t, m2.GetPartitionClaim("t", 0))
		assert.Equal(t, marshal.PartitionClaim{LastOffset: 10, ClientID: "a", GroupID: testGroup, Epoch: got.Epoch}, m2.GetLastPartitionClaim("t", 0))

		m2.Terminate()
		assert.Zero(t, m2.GetLastPartitionClaim("t", 0), "a terminated Marshaler must report nothing")
		assert.Zero(t, m2.GetPartitionClaim("t", 0))
		assert.False(t, m2.IsClaimed("t", 0))
	})
}

func TestIsClaimedCoversThePartitionsOfAWholeTopicClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		require.NoError(t, c.Flush(within(t, patience)))
		for id := range 4 {
			assert.True(t, m.IsClaimed("t", id))
			assert.EqualValues(t, 10, m.GetPartitionClaim("t", id).LastOffset)
			assert.Equal(t, m.GetPartitionClaim("t", 0).Epoch, m.GetPartitionClaim("t", id).Epoch)
		}
		assert.True(t, m.IsClaimed("t", -1))
		assert.False(t, m.IsClaimed("u", 0))
	})
}

func TestGetPartitionOffsetsReturnsCurrentEarliestLatestAndCommitted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		got, err := m.GetPartitionOffsets("t", 1)
		require.NoError(t, err)
		assert.Equal(t, marshal.PartitionOffsets{Current: -1, Earliest: 0, Latest: 10, Committed: -1}, got)

		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collectBut(t, c, func(msg *marshal.Message) bool { return msg.Partition == 1 && msg.Offset >= 6 })
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		require.NoError(t, c.Flush(within(t, patience)))
		require.NoError(t, b.DeleteRecords("t", 1, 3))
		got, err = m.GetPartitionOffsets("t", 1)
		require.NoError(t, err)
		assert.Equal(t, marshal.PartitionOffsets{Current: 6, Earliest: 3, Latest: 10, Committed: 6}, got)

		for _, bad := range []int{4, -1, -2, math.MaxInt} {
			_, err = m.GetPartitionOffsets("t", bad)
			assert.Error(t, err, bad)
		}
		_, err = m.GetPartitionOffsets("none", 0)
		assert.ErrorContains(t, err, "none/0")
		m.Terminate()
		_, err = m.GetPartitionOffsets("t", 1)
		assert.ErrorIs(t, err, marshal.ErrTerminated)
	})
}

func TestGetPartitionOffsetsForgetsTheOffsetOfARecreatedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		require.NoError(t, c.Release(within(t, patience), 7))
		require.NoError(t, b.DeleteTopic("t"))
		require.NoError(t, b.CreateTopic("t", 1, nil))
		got, err := m.GetPartitionOffsets("t", 0)
		require.NoError(t, err)
		assert.EqualValues(t, -1, got.Current)
	})
}

func TestPartitionsReturnsInTimeWhileNoBrokerResponds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("m", unhurried)
		b.Faults().Add(testutil.Fault{Client: "m", Do: testutil.Cut})
		began := time.Now()
		done := make(chan int, 1)
		go func() { done <- m.Partitions("t") }()
		assert.Zero(t, <-done)
		assert.Less(t, time.Since(began), callLimit+patience)
		began = time.Now()
		_ = m.Close(within(t, 100*time.Millisecond)) // Close fails, unless the member is about to rejoin the group and so has no membership to end.
		assert.Less(t, time.Since(began), patience)
	})
}
