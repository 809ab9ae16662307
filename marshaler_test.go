package marshal

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// One lease covers all partitions of a process. So the process can lose just one of its two partitions
// only if a record gives that partition to another member. Here that record is a forged Release in the
// owner's name. Every API must report the loss at once, and the other partition must continue.
func TestLossOfOnePartitionIsReportedAndTheOtherContinues(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		m := b.marshaler("p", WithLease(lease.MaxTTL, 0)) // longer than the test waits, so no expiry causes the loss
		c := b.consumer(m, ConsumerOptions{CommitInterval: 10 * time.Second}, "t")
		heard := listen(t, c)
		claims := map[int32]*Claim{}
		for claim, err := range c.Claims(within(t, patience)) {
			require.NoError(t, err)
			if claims[claim.Partition] = claim; len(claims) == 2 {
				break
			}
		}
		mine, lost := take(t, claims[0], 3), take(t, claims[1], 3)
		require.NoError(t, mine[0].Commit())
		other := b.NewFakeMember(7)
		other.TTL = lease.MaxTTL
		other.Join("q")
		k := lease.Key{Topic: "t", Partition: 1}
		release := lease.Record{Kind: lease.KindRelease, Release: lease.Release{Successor: other.ID, Keys: []lease.ReleasedKey{
			{Key: k, Epoch: partitionState(m, "t", 1).Epoch, Partitions: []int32{1}, Next: []int64{7}},
		}}}
		b.forgeNext(m, func(x *testenv.FakeMember) { x.Write(release) })
		e := heard.Wait(t, ClaimLost)
		eventually(t, "the end of the claim, which follows its event", func() bool { return claims[1].Context().Err() != nil })
		assert.Equal(t, []any{"t", int32(1), lost[0].Token()}, []any{e.Topic, e.Partition, e.Token})
		for _, msg := range lost {
			require.ErrorIs(t, msg.Commit(), ErrClaimLost)
			require.ErrorIs(t, context.Cause(msg.Context()), ErrClaimLost)
		}
		require.ErrorIs(t, context.Cause(claims[1].Context()), ErrClaimLost)
		require.ErrorIs(t, claims[1].Progress(within(t, patience), 5), ErrClaimLost)
		require.ErrorIs(t, c.CommitMessages(within(t, patience), lost[1]), ErrClaimLost)
		for msg, err := range claims[1].Messages(within(t, patience)) {
			require.Error(t, err, "%v", msg)
		}
		_, held := c.Position("t", 1)
		assert.False(t, held)
		assert.Equal(t, 1, c.GetCurrentLoad())
		assert.EqualValues(t, 1, c.Stats().Losses)
		assert.Equal(t, "q", partitionState(m, "t", 1).Client)

		require.NoError(t, mine[1].Commit(), "the other partition must continue")
		take(t, claims[0], 7)
		require.NoError(t, claims[0].Context().Err())
		assert.Len(t, heard.Of(ClaimLost), 1)
		assert.Equal(t, claims[0].Token(), partitionState(m, "t", 0).Token)
	})
}

func TestFastReclaimAfterACrashDoesNotWaitForTheOldLease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a", WithLease(10*time.Second, 0))
		b.consumer(m1, ConsumerOptions{}, "t")
		eventually(t, "all partitions to be claimed", func() bool { return claimCount(m1) == 4 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		m1.cancel()                                  // as if the process were gone
		_ = m1.Close(within(t, 10*time.Millisecond)) // cleans up what is left of it
		f.Remove()
		began := time.Now()
		m2 := b.marshaler("a", WithLease(10*time.Second, 0))
		k2 := collect(t, b.consumer(m2, ConsumerOptions{FastReclaim: true}, "t"))
		eventually(t, "all messages", func() bool { return k2.Count() >= 40 })
		assert.Less(t, time.Since(began), 8*time.Second, "FastReclaim must not wait for the old lease")
	})
}

// An instance ends just after the broker has acknowledged its Join. The next one's Join has the same number, and is lost.
func TestAcknowledgementDoesNotReachTheNextInstance(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c, events := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		k := collect(t, c)
		time.Sleep(2500 * time.Millisecond)
		end := func() int64 {
			_, next, err := b.Offsets(MarshalTopic, lease.ShardOf(testGroup))
			require.NoError(t, err)
			return next
		}

		m.group.mu.Lock()
		before := end()
		m.end("test")
		m.rejoin()
		for end() == before {
			runtime.Gosched()
		}
		for i := 0; i < 100_000 && m.out.Len() > 0; i++ { // until the producer waits for the lock
			runtime.Gosched()
		}
		lost := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		m.end("test")
		m.rejoin()
		m.group.mu.Unlock()

		b.ProduceNumbered("t", 4, 0, 1)
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			require.False(t, m.leaseValid())
		}
		require.Zero(t, k.Count())
		for _, e := range events.Of(Trouble) {
			assert.NotContains(t, e.Text, "not read back")
		}
		lost.Remove()
		time.Sleep(40 * time.Second)
		assert.Equal(t, 4, k.Count())
	})
}

// Flush relies on collected to know that the member has its offsets. In a large group, the regular checks leave
// out those of ExactlyOnce.
func TestCollectedAdvancesOnlyWithTheOffsetsOfExactlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		m := b.marshaler("a", WithLease(LeaseTTL, 0))
		for id := range byte(200) {
			bystander := b.NewFakeMember(id + 1)
			bystander.TTL = lease.MaxTTL
			bystander.Join(fmt.Sprint("bystander", id))
		}
		c := b.consumer(m, ConsumerOptions{ExactlyOnce: true, CommitInterval: 100 * time.Millisecond}, "t")
		go func() { _ = c.Run(t.Context(), func(context.Context, *Message) error { return nil }, RunOptions{}) }()
		eventually(t, "the offset", func() bool { at, _ := c.Position("t", 0); return at == 1 })
		require.True(t, c.transactions.Crowded())

		m.group.mu.Lock()
		round := m.collecting
		m.group.mu.Unlock()
		eventually(t, "a later collection", func() bool {
			m.group.mu.Lock()
			defer m.group.mu.Unlock()
			if m.collected <= round {
				return false
			}
			key := lease.Key{Topic: "t"}
			assert.True(t, m.member.Unconfirmed(key) || m.recorded(key).Next == 1)
			return true
		})
	})
}
