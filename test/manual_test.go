package test

import (
	"context"
	"fmt"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestManualClaimIsHeldUntilReleased(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		assert.False(t, m1.IsClaimed("t", 1))
		require.True(t, m1.ClaimPartition("t", 1))
		assert.True(t, m1.IsClaimed("t", 1))
		assert.True(t, m1.ClaimPartition("t", 1), "claiming a partition that is already ours must succeed")
		require.NoError(t, m1.Heartbeat("t", 1, 40))
		assert.EqualValues(t, 40, m1.GetPartitionClaim("t", 1).LastOffset)
		eventually(t, "b to see the committed offset", func() bool { return m2.GetPartitionClaim("t", 1).LastOffset == 40 })
		held := m2.GetPartitionClaim("t", 1)
		assert.Equal(t, "a", held.ClientID)

		assert.False(t, m2.ClaimPartition("t", 1))
		assert.ErrorIs(t, m2.Heartbeat("t", 1, 50), marshal.ErrNotClaimed)
		assert.ErrorIs(t, m2.ReleasePartition("t", 1, 50), marshal.ErrNotClaimed)

		require.NoError(t, m1.ReleasePartition("t", 1, 55))
		assert.False(t, m1.IsClaimed("t", 1))
		assert.ErrorIs(t, m1.Heartbeat("t", 1, 60), marshal.ErrNotClaimed)
		assert.ErrorIs(t, m1.ReleasePartition("t", 1, 60), marshal.ErrNotClaimed)
		eventually(t, "b to see the release", func() bool { return !m2.IsClaimed("t", 1) })
		c, err := m2.Claim(within(t, patience), "t", 1)
		require.NoError(t, err)
		assert.EqualValues(t, 55, c.Start)
		assert.Greater(t, c.Token(), held.Epoch)
	})
}

// A program passes the start offset to its own Kafka client, which would interpret -1 as the end of the partition.
func TestManualClaimReportsItsStartOffsetImmediately(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(b *testEnv, m *marshal.Marshaler)
		start   int64
	}{
		"a new group":              {func(*testEnv, *marshal.Marshaler) {}, 0},
		"old records have expired": {func(b *testEnv, _ *marshal.Marshaler) { require.NoError(b.t, b.DeleteRecords("t", 0, 30)) }, 30},
		"only Kafka has an offset": {func(b *testEnv, m *marshal.Marshaler) { require.NoError(b.t, m.CommitOffsets("t", 0, 40)) }, 40},
		"the topic was re-created": {func(b *testEnv, m *marshal.Marshaler) {
			require.True(b.t, m.ClaimPartition("t", 0))
			require.NoError(b.t, m.ReleasePartition("t", 0, 70))
			require.NoError(b.t, b.DeleteTopic("t"))
			b.CreateFilled("t", 100)
		}, 0},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 100)
			m := b.marshaler("a")
			reports := func(want int64) {
				t.Helper()
				assert.Equal(t, want, m.GetPartitionClaim("t", 0).LastOffset)
				assert.Equal(t, want, m.GetLastPartitionClaim("t", 0).LastOffset)
				offsets, err := m.GetPartitionOffsets("t", 0)
				require.NoError(t, err)
				assert.Equal(t, want, offsets.Current)
			}
			c.prepare(b, m)
			require.True(t, m.ClaimPartition("t", 0))
			reports(c.start)

			outage := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Freeze})
			claim, err := m.Claim(within(t, 100*time.Millisecond), "t", 0)
			require.NoError(t, err)
			require.Error(t, claim.Progress(within(t, 100*time.Millisecond), 90))
			reports(c.start) // The start offset must still be reported, because offset 90 is not durable yet.

			outage.Remove()
			require.NoError(t, m.Heartbeat("t", 0, 90))
			reports(90)
		})
	}
}

func TestManualHeartbeatIsDurableAndNeverMovesBack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		require.True(t, m.ClaimPartition("t", 0))
		require.NoError(t, m.Heartbeat("t", 0, 7))
		require.NoError(t, m.Heartbeat("t", 0, 7), "repeating an offset must succeed")
		assert.ErrorContains(t, m.Heartbeat("t", 0, 6), "cannot go back")
		eventually(t, "the offset to be committed to Kafka", func() bool { at, _, _ := b.Committed(testGroup, "t", 0); return at == 7 })
		b.Crash(m)
		assert.Error(t, m.Close(within(t, 100*time.Millisecond)))
		m2 := b.marshaler("b")
		eventually(t, "a's lease to expire", func() bool { return !m2.IsClaimed("t", 0) })
		assert.EqualValues(t, 7, m2.GetLastPartitionClaim("t", 0).LastOffset)
		c, err := m2.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 7, c.Start)
	})
}

func TestManualClaimSurvivesErrorsUntilReleased(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m, other := b.process("a", testGroup, 0), b.process("b", testGroup, 0)
		require.True(t, m.ClaimPartition("t", 0))
		outage := func() { time.AfterFunc(12*time.Second, b.Faults().Add(testutil.Fault{Do: testutil.Cut}).Remove) }

		outage()
		require.ErrorIs(t, m.Heartbeat("t", 0, 5), context.DeadlineExceeded)
		require.Error(t, m.ReleasePartition("t", 0, 4), "the offset is too low")
		time.Sleep(time.Minute)
		assert.False(t, other.ClaimPartition("t", 0))
		assert.NoError(t, m.Heartbeat("t", 0, 5))

		outage()
		require.ErrorIs(t, m.ReleasePartition("t", 0, -1), context.DeadlineExceeded)
		require.NoError(t, m.ReleasePartition("t", 0, -1))
		eventually(t, "the partition is free", func() bool { return other.ClaimPartition("t", 0) })
		assert.EqualValues(t, 5, other.GetPartitionClaim("t", 0).LastOffset)
	})
}

func TestManualClaimOfAnOwnedPartitionReturnsClaimedError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		eventually(t, "a to own partition 3", func() bool { return m2.IsClaimed("t", 3) })
		held := m2.GetPartitionClaim("t", 3)
		var taken *marshal.ClaimedError
		for _, partition := range []int32{3, -1} {
			_, err := m2.Claim(within(t, patience), "t", partition)
			require.ErrorAs(t, err, &taken)
			assert.NotErrorIs(t, err, context.DeadlineExceeded)
		}
		assert.Equal(t, marshal.ClaimedError{
			Topic: "t", Partition: 0, HolderClient: "a", HolderInstance: held.InstanceID, HolderEpoch: m2.GetPartitionClaim("t", 0).Epoch,
		}, *taken)
		assert.ErrorContains(t, taken, "t/0 is claimed by a")

		whole, err := m2.Claim(within(t, patience), "u", -1)
		assert.Error(t, err, "no such topic")
		assert.Nil(t, whole)
		require.NoError(t, b.CreateTopic("u", 2, nil))
		whole, err = m2.Claim(within(t, patience), "u", -1)
		require.NoError(t, err)
		assert.EqualValues(t, -1, whole.Start)
		eventually(t, "a to see the whole-topic claim", func() bool { return m1.IsClaimed("u", 1) })
		_, err = m1.Claim(within(t, patience), "u", 1)
		require.ErrorAs(t, err, &taken)
		assert.EqualValues(t, -1, taken.Partition)
		assert.ErrorContains(t, taken, "u (whole) is claimed by b")
		_, err = m2.Claim(within(t, patience), "u", 1)
		require.ErrorAs(t, err, &taken, "the caller's own whole-topic claim must conflict too")
		assert.Equal(t, "b", taken.HolderClient)
	})
}

func TestManualCallsRejectAPartitionOwnedByAConsumer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "a claim", func() bool { _, held := c.Position("t", 2); return held })
		_, err := m.Claim(within(t, patience), "t", 2)
		assert.ErrorIs(t, err, marshal.ErrOwnedByConsumer)
		_, err = m.Claim(within(t, patience), "t", -1)
		assert.ErrorIs(t, err, marshal.ErrOwnedByConsumer)
		assert.False(t, m.ClaimPartition("t", 2))
		assert.ErrorIs(t, m.Heartbeat("t", 2, 1), marshal.ErrOwnedByConsumer)
		assert.ErrorIs(t, m.ReleasePartition("t", 2, 1), marshal.ErrOwnedByConsumer)
		at, held := c.Position("t", 2)
		assert.True(t, held, "the consumer must keep the partition")
		assert.Zero(t, at)
	})
}

func TestManualClaimsAreExcludedFromBalancing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		for id := range 2 {
			require.True(t, m1.ClaimPartition("t", id))
		}
		require.NoError(t, m1.Heartbeat("t", 0, 4))
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{}, "t"))
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		eventually(t, "each consumer to own one of the other partitions", func() bool { return claimCount(m1) == 3 && claimCount(m2) == 1 && k1.Count()+k2.Count() == 20 })
		assert.Empty(t, k1.Offsets("t", 0))
		assert.Empty(t, k1.Offsets("t", 1))

		require.NoError(t, m1.ReleasePartition("t", 0, -1)) // a consumer of the same process may now claim it
		eventually(t, "the released partition to resume at its committed offset", func() bool { return len(k1.Offsets("t", 0))+len(k2.Offsets("t", 0)) == 6 })
		assert.EqualValues(t, 4, append(k1.Offsets("t", 0), k2.Offsets("t", 0)...)[0])
		assert.Error(t, m1.Heartbeat("t", 0, 5))
	})
}

func TestManualClaimIsLostOnEvictionAndNotReclaimed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		c, err := m1.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		instance := m1.GetPartitionClaim("t", 0).InstanceID
		eventually(t, "b to see the claim", func() bool { return m2.IsClaimed("t", 0) })
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Drop})
		eventually(t, "a to be evicted", func() bool { return !m2.IsClaimed("t", 0) })
		f.Remove()
		eventually(t, "a new instance", func() bool {
			s := m2.State()
			return len(s.Instances) == 2 && s.Instances[0].Instance != instance && s.Instances[1].Instance != instance
		})
		<-c.Context().Done()
		assert.ErrorIs(t, context.Cause(c.Context()), marshal.ErrClaimLost)
		assert.ErrorIs(t, m1.Heartbeat("t", 0, 3), marshal.ErrNotClaimed)
		assert.ErrorIs(t, c.Progress(within(t, patience), 3), marshal.ErrClaimLost)
		assert.ErrorIs(t, c.Release(within(t, patience), 3), marshal.ErrClaimLost)
		require.True(t, m2.ClaimPartition("t", 0), "the partition must still be free")
		require.NoError(t, m2.ReleasePartition("t", 0, -1))

		released := m2.State().Offset // needed because m1 also sees the partition as free before it has read m2's claim
		eventually(t, "a to see the release", func() bool { return m1.State().Offset >= released && !m1.IsClaimed("t", 0) })
		again, err := m1.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		assert.NotSame(t, c, again)
		assert.Greater(t, again.Token(), c.Token())
	})
}

func TestSeekEndsAManualClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		c, err := m1.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		require.NoError(t, c.Progress(within(t, patience), 8))
		other := b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		require.NoError(t, other.Seek(within(t, patience), "t", 0, 3))
		<-c.Context().Done()
		assert.ErrorIs(t, context.Cause(c.Context()), marshal.ErrClaimLost)
		assert.ErrorIs(t, m1.Heartbeat("t", 0, 9), marshal.ErrNotClaimed)
		eventually(t, "a to release the partition", func() bool { return m1.GetPartitionClaim("t", 0).ClientID != "a" })
		assert.EqualValues(t, 3, m1.GetLastPartitionClaim("t", 0).LastOffset)
	})
}

func TestClaimSucceedsRightAfterASeekHasEndedTheManualClaim(t *testing.T) {
	for _, partition := range []int32{0, -1} {
		simulateSubtest(t, fmt.Sprint(partition), func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 100)
			m, operator := b.marshaler("a"), b.marshaler("operator")
			claim, err := m.Claim(within(t, patience), "t", partition)
			require.NoError(t, err)
			for offset := range int64(30) { // the call races with the release of the claim that the seek has started
				var seeking sync.WaitGroup
				seeking.Go(func() { assert.NoError(t, operator.Seek(within(t, patience), "t", 0, offset)) })
				<-claim.Context().Done()
				claim, err = m.Claim(within(t, patience), "t", partition)
				seeking.Wait()
				require.NoError(t, err)
				for msg, err := range claim.Messages(within(t, patience)) {
					require.NoError(t, err)
					require.Equal(t, offset, msg.Offset)
					require.NoError(t, msg.Commit())
					break
				}
			}
		})
	}
}

func TestManualClaimAttemptEndsWithItsContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		_, err := m.Claim(within(t, 300*time.Millisecond), "t", 0)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		f.Remove()
		m2 := b.marshaler("b")
		eventually(t, "the abandoned partition to be claimable", func() bool { return m2.ClaimPartition("t", 0) })
	})
}

func TestManualClaimTakesAPartitionReservedByRestartGrace(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{RestartGrace: time.Minute}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		assert.True(t, c.Terminate(false))
		assert.ErrorIs(t, m.Heartbeat("t", 0, 11), marshal.ErrNotClaimed, "the partition is reserved, not claimed")
		mine, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 10, mine.Start)
		require.NoError(t, mine.Release(within(t, patience), -1))
		assert.False(t, m.IsClaimed("t", 0))
		m.Terminate()

		m = b.marshaler("a")
		assert.True(t, m.IsClaimed("t", 1), "the partition must be reserved for this client ID")
		mine, err = m.Claim(within(t, patience), "t", 1)
		require.NoError(t, err)
		assert.EqualValues(t, 10, mine.Start)
	})
}

func TestCommitOffsetsChangesOnlyKafkasOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		began := time.Now()
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}, "t")
		k := collect(t, c)
		eventually(t, "all messages to be committed", func() bool { return k.Count() == 40 && b.CommittedSum("t", 4) == 40 })
		for range 3 { // A new owner sends its first commit to Kafka three times. Use up those repeats now.
			require.NoError(t, c.Flush(within(t, patience)))
		}
		commits := b.WatchCommits("t")
		require.NoError(t, m.CommitOffsets("t", 0, 2), "CommitOffsets must work whoever owns the partition")
		assert.Contains(t, commits()[0], int64(2))
		offsets, err := m.GetPartitionOffsets("t", 0)
		require.NoError(t, err)
		want := marshal.PartitionOffsets{Current: 10, Earliest: 0, Latest: 10, Committed: 2}
		if offsets.Committed == 10 && strayChecksSince(began) > 0 {
			want.Committed = 10
		}
		assert.Equal(t, want, offsets)
		b.Crash(m)
		assert.Error(t, m.Close(within(t, 100*time.Millisecond)))

		m2 := b.marshaler("b")
		c2 := b.consumer(m2, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}, "t")
		eventually(t, "the next owner to resume where the first stopped", func() bool { at, held := c2.Position("t", 0); return held && at == 10 })
		eventually(t, "Kafka's offset to catch up", func() bool { at, _, _ := b.Committed(testGroup, "t", 0); return at == 10 })
		assert.Error(t, m2.CommitOffsets("t", 9, 2))
		assert.Error(t, m2.CommitOffsets("t", -1, 2))
		assert.Error(t, m2.CommitOffsets("t", 0, -1))
		assert.Error(t, m2.CommitOffsets("none", 0, 2))
	})
}

func TestManualWholeTopicClaimCommitsPerPartitionAndIsReleasedAsAWhole(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c, err := m.Claim(within(t, patience), "t", lease.WholeTopic)
		require.NoError(t, err)
		assert.ErrorContains(t, c.Progress(within(t, patience), 3), "commit its messages")
		assert.ErrorContains(t, c.Release(within(t, patience), 3), "commit its messages")
		n := 0
		for msg, err := range c.Messages(within(t, patience)) {
			require.NoError(t, err)
			if msg.Partition != 2 {
				require.NoError(t, msg.Commit())
			}
			if n++; n == 40 {
				break
			}
		}
		require.NoError(t, m.Heartbeat("t", 2, 6), "Heartbeat must accept a partition of the claimed topic")
		assert.ErrorIs(t, m.ReleasePartition("t", 2, 6), marshal.ErrNotClaimed, "a partition can be released only with its whole topic")
		require.NoError(t, m.ReleasePartition("t", -1, -1))
		for partition, want := range []int64{10, 10, 6, 10} {
			assert.Equal(t, want, m.GetLastPartitionClaim("t", partition).LastOffset)
		}
	})
}

func TestTopicRecreationEndsAManualClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		require.NoError(t, c.Progress(within(t, patience), 5))
		require.NoError(t, b.DeleteTopic("t"))
		require.NoError(t, b.CreateTopic("t", 4, nil))
		eventually(t, "a claim of the re-created topic", func() bool {
			again, err := m.Claim(within(t, patience), "t", 0)
			return err == nil && again != c && again.Start == 0
		})
		assert.ErrorIs(t, context.Cause(c.Context()), marshal.ErrClaimLost)
	})
}

func TestTerminateReleasesManualClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		require.NoError(t, m.Heartbeat("t", 0, 4))
		m.Terminate()
		<-c.Draining()
		<-c.Context().Done()
		assert.ErrorIs(t, m.Heartbeat("t", 0, 5), marshal.ErrTerminated)
		assert.ErrorIs(t, m.ReleasePartition("t", 0, 5), marshal.ErrTerminated)
		assert.ErrorIs(t, m.CommitOffsets("t", 0, 5), marshal.ErrTerminated)
		assert.False(t, m.ClaimPartition("t", 0))
		_, err = m.Claim(within(t, patience), "t", 0)
		assert.ErrorIs(t, err, marshal.ErrTerminated)
		m2 := b.marshaler("b")
		assert.False(t, m2.IsClaimed("t", 0))
		assert.EqualValues(t, 4, m2.GetLastPartitionClaim("t", 0).LastOffset)
	})
}

func TestManualCallsRejectBadArguments(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		for _, c := range []struct {
			topic     string
			partition int32
		}{{"t", 4}, {"t", -2}, {"none", 0}, {"", 0}, {"not a topic", 0}, {marshal.MarshalTopic, 0}} {
			_, err := m.Claim(within(t, patience), c.topic, c.partition)
			assert.Error(t, err, c)
			assert.NotErrorIs(t, err, context.DeadlineExceeded, c)
			assert.ErrorIs(t, m.Heartbeat(c.topic, int(c.partition), 1), marshal.ErrNotClaimed, c)
		}
		assert.False(t, m.ClaimPartition("t", math.MaxInt))
		require.True(t, m.ClaimPartition("t", 0))
		assert.Error(t, m.Heartbeat("t", 0, -1))
		assert.Error(t, m.ReleasePartition("t", 0, -2))
		assert.True(t, m.IsClaimed("t", 0))
	})
}

func TestManualClaimOfAWholeTopicWaitsForItsStartOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		require.NoError(t, b.DeleteRecords("t", 1, 3))
		b.SetOffset("t", 2, 7)
		m := b.marshaler("a")
		outage := b.leaderless("t", 3)
		_, err := m.Claim(within(t, callLimit), "t", -1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, "t/3")
		eventually(t, "the topic to be free", func() bool { return !m.IsClaimed("t", 0) })

		time.AfterFunc(time.Second, outage.Remove)
		require.True(t, m.ClaimPartition("t", -1))
		for partition, start := range []int64{0, 3, 7, 0} {
			assert.Equal(t, start, m.GetPartitionClaim("t", partition).LastOffset, "partition %d", partition)
		}
	})
}

func TestManualClaimOfAWholeTopicReportsTheStartOfAnAddedPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		require.True(t, m.ClaimPartition("t", -1))
		time.Sleep(time.Millisecond) // for a refresh of the metadata that is under way
		b.AddPartitions("t", 2)
		_, err := b.Fill("t", 1, 10, 10)
		require.NoError(t, err)

		began := time.Now()
		assert.EqualValues(t, 0, m.GetPartitionClaim("t", 1).LastOffset)
		assert.EqualValues(t, 0, m.GetLastPartitionClaim("t", 1).LastOffset)
		assert.EqualValues(t, -1, m.GetPartitionClaim("t", -1).LastOffset)
		assert.EqualValues(t, -1, m.GetPartitionClaim("t", -2).LastOffset)
		assert.Zero(t, time.Since(began), "these calls make no request")
		o, err := m.GetPartitionOffsets("t", 1)
		require.NoError(t, err)
		assert.EqualValues(t, 0, o.Current)
		require.NoError(t, m.Heartbeat("t", 1, 5))
		assert.EqualValues(t, 5, m.GetPartitionClaim("t", 1).LastOffset)
	})
}

// ErrNotClaimed would tell the caller to give up the whole topic.
func TestHeartbeatWaitsForAnAddedPartitionOfItsTopic(t *testing.T) {
	claimed := func(t *testing.T) (*testEnv, *marshal.Marshaler) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		require.True(t, m.ClaimPartition("t", -1))
		time.Sleep(time.Millisecond) // for a refresh of the metadata that is under way
		return b, m
	}
	for _, request := range []kmsg.Key{kmsg.OffsetFetch, kmsg.Metadata} {
		simulateSubtest(t, request.Name()+" fails", func(t *testing.T) {
			b, m := claimed(t)
			outage := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{request}, Do: testutil.Cut})
			b.AddPartitions("t", 2)
			err := m.Heartbeat("t", 1, 0)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			assert.NotErrorIs(t, err, marshal.ErrNotClaimed)
			assert.ErrorContains(t, err, "t/1")
			if request == kmsg.OffsetFetch { // every new connection needs metadata
				assert.NoError(t, m.Heartbeat("t", 0, 5), "the other partitions go on")
			}

			outage.Remove()
			assert.NoError(t, m.Heartbeat("t", 1, 0))
		})
	}
	simulateSubtest(t, "the broker learns of it late", func(t *testing.T) {
		b, m := claimed(t)
		time.AfterFunc(300*time.Millisecond, func() { b.AddPartitions("t", 2) })
		assert.NoError(t, m.Heartbeat("t", 1, 0))
	})
	simulateSubtest(t, "it does not exist", func(t *testing.T) {
		_, m := claimed(t)
		began := time.Now()
		assert.ErrorIs(t, m.Heartbeat("t", 1, 0), marshal.ErrNotClaimed)
		assert.Less(t, time.Since(began), 2*time.Second)

		began = time.Now()
		assert.False(t, m.ClaimPartition("t", 1))
		assert.Less(t, time.Since(began), 100*time.Millisecond, "Claim does not wait for a partition")
	})
}

func TestHeartbeatThatWaitsForAnAddedPartitionDoesNotUndoASeek(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m, operator := b.marshaler("a"), b.marshaler("operator")
		require.True(t, m.ClaimPartition("t", -1))
		synctest.Sleep(time.Second) // so that the fault below meets no periodic request
		b.AddPartitions("t", 2)
		_, err := b.Fill("t", 1, 10, 10)
		require.NoError(t, err)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayAnswers, Delay: time.Second, Count: 1})

		heartbeat := make(chan error, 1)
		go func() { heartbeat <- m.Heartbeat("t", 1, 8) }()
		time.Sleep(200 * time.Millisecond)
		require.NoError(t, operator.Seek(within(t, patience), "t", 1, 2))
		eventually(t, "the topic to be free", func() bool { return !m.IsClaimed("t", 0) })
		require.True(t, m.ClaimPartition("t", -1))

		assert.ErrorIs(t, <-heartbeat, marshal.ErrNotClaimed)
		assert.EqualValues(t, 2, m.GetPartitionClaim("t", 1).LastOffset)
	})
}
