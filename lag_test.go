package marshal

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/testutil"
)

// heldNow returns the partitions and topics that this instance owns. It does not go by the client ID,
// which another instance may have too.
func (m *Marshaler) heldNow() (keys []lease.Key) {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	for k, c := range m.claims {
		if !c.isOver() {
			keys = append(keys, k)
		}
	}
	return keys
}

// A partition stops counting when it is handed over, when its silent owner is evicted and when its
// owner terminates. Partitions of a topic that has since been re-created do not count either.
func TestLagAndLoadCountOnlyOwnedPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		const n = 25
		b.ProduceNumbered("t", 4, 0, n)
		m1 := b.marshaler("p", shortLease)
		o := ConsumerOptions{LagInterval: 100 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}
		c1 := b.consumer(m1, o, "t")
		sums := func(load1, load2, lag int, c2 *Consumer) func() bool {
			return func() bool {
				return c1.GetCurrentLoad() == load1 && c2.GetCurrentLoad() == load2 && c1.GetCurrentLag()+c2.GetCurrentLag() == int64(lag) &&
					c1.GetCurrentLag() == int64(lag)/4*int64(load1)
			}
		}
		eventually(t, "member p to own all partitions", func() bool { return c1.GetCurrentLoad() == 4 && c1.GetCurrentLag() == 4*n })
		m2 := b.marshaler("q")
		c2 := b.consumer(m2, o, "t")
		eventually(t, "two partitions to be handed over", sums(2, 2, 4*n, c2))
		f := b.Faults().Add(testutil.Fault{Client: "p", Keys: testutil.Writes, Do: testutil.Drop})
		eventually(t, "the silent member to lose its partitions", sums(0, 4, 4*n, c2))
		b.ProduceNumbered("t", 4, n, n)
		eventually(t, "the lag to include the new messages", sums(0, 4, 8*n, c2))
		f.Remove()
		eventually(t, "two partitions each again", sums(2, 2, 8*n, c2))
		held := c1.m.heldNow()
		at := held[0].Partition
		require.NoError(t, c1.Seek(within(t, patience), "t", at, 2*n))
		eventually(t, "the lag to exclude what the Seek skipped", func() bool { return c1.GetCurrentLag()+c2.GetCurrentLag() == 6*n && c1.GetCurrentLoad() == 2 })
		require.NoError(t, b.RecreateTopic("t", 4, nil))
		b.ProduceNumbered("t", 4, 0, 5)
		eventually(t, "the lag of the re-created topic only", sums(2, 2, 20, c2))
		m1.Terminate()
		eventually(t, "member q to own all partitions", sums(0, 4, 20, c2))
		m2.Terminate()
		assert.Zero(t, c2.GetCurrentLag())
		assert.Zero(t, c2.GetCurrentLoad())
	})
}

func TestReadLagWaitsForTheFirstAssignment(t *testing.T) {
	owner := func(b *testEnv, client string, o ConsumerOptions, options ...Option) *Consumer {
		c := b.consumer(b.marshaler(client, options...), o, "t")
		eventually(b.t, "the first owner to start", func() bool { return c.Lag() == 100 })
		return c
	}
	crashed := func(client string) func(*testEnv) {
		return func(b *testEnv) {
			m := owner(b, client, ConsumerOptions{GreedyClaims: true}, shortLease).m
			m.cancel()
			assert.Error(b.t, m.Close(within(b.t, 10*time.Millisecond)))
		}
	}
	for name, tt := range map[string]struct {
		before  func(*testEnv)
		options ConsumerOptions
		want    int64
	}{
		"alone":                 {want: 100},
		"whole topic":           {options: ConsumerOptions{ClaimEntireTopic: true}, want: 100},
		"MaximumClaims":         {options: ConsumerOptions{MaximumClaims: 1}, want: 25},
		"by handover":           {before: func(b *testEnv) { owner(b, "b", ConsumerOptions{}) }, want: 50},
		"empty":                 {before: func(b *testEnv) { owner(b, "b", ConsumerOptions{GreedyClaims: true}) }},
		"after its own crash":   {before: crashed("a"), want: 100},
		"after another's crash": {before: crashed("b"), want: 100},
		"after a restart": {want: 100, before: func(b *testEnv) {
			c := owner(b, "a", ConsumerOptions{})
			c.Terminate(false)
			c.m.Terminate()
		}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 25)
			if tt.before != nil {
				tt.before(b)
			}
			lag, err := b.consumer(b.marshaler("a"), tt.options, "t").ReadLag(within(t, patience))
			require.NoError(t, err)
			assert.Equal(t, tt.want, lag)
		})
	}
}

func TestLagOfAPartitionThatIsOutOfRangeIsNotZero(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		o := ConsumerOptions{OnOutOfRange: FailOutOfRange, LagInterval: 100 * time.Millisecond}
		c := b.consumer(m, o, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 10 })
		m.withMember(func(now member.Now) member.Output { // bypasses Seek, which would not accept an offset out of range
			return m.member.Seek(lease.Key{Topic: "t"}, lease.TopicID{}, 500, lease.NoEpoch, now)
		})
		eventually(t, "the offset to be out of range", func() bool { return m.State().Keys[0].Next == 500 && c.Lag() == 10 })
		b.ProduceNumbered("t", 1, 10, 5)
		eventually(t, "the lag to cover the whole partition", func() bool { return c.Lag() == 15 })
		lag, err := c.ReadLag(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 15, lag)
		require.NoError(t, c.Seek(ctx, "t", 0, 12))
		eventually(t, "the offset to be in range again", func() bool { return c.Lag() == 3 })
	})
}
