package test

import (
	"context"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

// observer dials one, and sees to it that nobody who has this name ever writes.
func (b *testEnv) observer(options ...marshal.Option) *marshal.KafkaCluster {
	b.t.Helper()
	writes := b.Faults().Add(testutil.Fault{Client: "observer", Keys: testutil.Writes, Do: testutil.Cut})
	c, err := marshal.DialContext(within(b.t, patience), "observer", b.Addrs(), append([]marshal.Option{b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(b.t))}, options...)...)
	require.NoError(b.t, err)
	b.t.Cleanup(func() {
		c.Terminate()
		assert.Zero(b.t, writes.Hits(), "an observer writes nothing")
	})
	return c
}

// sees is what a cluster knows of a group; the zero State where it knows none of that name.
func sees(c *marshal.KafkaCluster, group string) marshal.State {
	for _, s := range c.State() {
		if s.Group == group {
			return s
		}
	}
	return marshal.State{}
}

// agrees tells whether an observer knows of a member's group what the member knows.
func agrees(c *marshal.KafkaCluster, m *marshal.Marshaler) bool {
	seen, known := sees(c, m.GroupID()), m.State()
	return len(seen.Instances) == len(known.Instances) && len(known.Keys) > 0 && reflect.DeepEqual(seen.Keys, known.Keys)
}

func TestAnObserverFollowsAllGroupsAndWritesNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		first, second := b.member("a", "one", "t"), b.member("b", "two", "u")
		begun := func(m *marshal.Marshaler) bool {
			return holds(m) == 4 && !slices.ContainsFunc(m.State().Keys, func(k marshal.KeyState) bool { return k.Next < 0 })
		}
		eventually(t, "claims", func() bool { return begun(first) && begun(second) })
		known := []marshal.State{first.State(), second.State()}
		c := b.observer()
		for i, s := range c.State() { // what was there when Dial was called is there when it returns
			assert.Equal(t, known[i].Group, s.Group)
			assert.Equal(t, known[i].Keys, s.Keys)
			require.Len(t, s.Instances, 1)
			assert.GreaterOrEqual(t, s.Offset, known[i].Offset)
			assert.Empty(t, s.Unreadable)
			assert.EqualValues(t, -1, s.Instances[0].Silent, "it measures no silence")
			assert.WithinDuration(t, time.Now(), s.Instances[0].LastHeartbeat, patience)
		}
		require.Len(t, c.State(), 2)

		third := b.member("c", "three", "t") // appears afterwards
		fourth := b.member("d", "one", "t")
		eventually(t, "what came later", func() bool { return holds(third) == 4 && agrees(c, third) && holds(fourth) == 2 && agrees(c, first) })
		names := []string{}
		for _, s := range c.State() {
			names = append(names, s.Group)
		}
		assert.Equal(t, []string{"one", "three", "two"}, names)

		third.Terminate()
		eventually(t, "a group that everybody has left", func() bool { return len(sees(c, "three").Instances) == 0 })
		for _, k := range sees(c, "three").Keys {
			assert.Equal(t, "free, no member subscribes to it", k.Why)
		}
		_, err := c.NewMarshaler("x", "one")
		assert.ErrorContains(t, err, "only observes")
		c.Terminate()
		assert.Empty(t, c.State())
	})
}

func TestAnObserverShowsALeaseThatLooksExpired(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", "one", "t")
		eventually(t, "claims", func() bool { return holds(m) == 4 })
		c := b.observer()
		eventually(t, "a lease that looks valid", func() bool { return !sees(c, "one").Instances[0].Overdue })
		defer b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut}).Remove()
		eventually(t, "an expired lease", func() bool { return sees(c, "one").Instances[0].Overdue })
		assert.Contains(t, sees(c, "one").String(), "its lease looks expired")
		assert.Len(t, sees(c, "one").Keys, 4, "its keys are its own until somebody declares it dead")
	})
}

func TestAnObserverMakesNoTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		_, err := marshal.DialContext(within(t, patience), "observer", b.Addrs(), b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorContains(t, err, marshal.MarshalTopic)
		_, _, err = b.Offsets(marshal.MarshalTopic, 0)
		assert.Error(t, err, "there is none")
	})
}

func TestAnObserverReportsAGroupWhoseHistoryWasCutUntilASnapshotComes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		eventually(t, "claims", func() bool { return holds(m) == 4 })
		other := b.member("b", "other", "t")
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), m.State().Offset))
		c := b.observer()
		var s marshal.State
		eventually(t, "a group that cannot be read", func() bool { s = sees(c, testGroup); return s.Unreadable != "" })
		assert.Contains(t, s.Unreadable, "no snapshot is left")
		assert.EqualValues(t, -1, s.Offset)
		assert.Empty(t, s.Keys)
		assert.Contains(t, s.String(), "state unavailable")
		eventually(t, "the other group", func() bool { return agrees(c, other) })

		ask := lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}}
		b.AppendRecords(wire.AppendRecord(nil, &ask))
		eventually(t, "a snapshot", func() bool { return agrees(c, m) })
		assert.Empty(t, sees(c, testGroup).Unreadable)
	})
}

func TestAnObserverGoesOnAfterTheTopicWasMadeAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		eventually(t, "claims", func() bool { return holds(m) == 4 })
		c := b.observer()
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
		later := b.member("b", "later", "t")
		eventually(t, "both groups in the new log", func() bool { return holds(m) == 4 && agrees(c, m) && agrees(c, later) })
	})
}

func TestDialingAnObserverEndsWithItsContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.member("a", testGroup, "t")
		defer b.Faults().Add(testutil.Fault{Client: "observer", Keys: testutil.Reads, Do: testutil.Drop}).Remove()
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		defer cancel()
		began := time.Now()
		_, err := marshal.DialContext(ctx, "observer", b.Addrs(), b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Less(t, time.Since(began), patience)
	})
}

func TestAClusterTellsTheStateOfItsOwnGroups(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.member("a", "others", "t")
		c, err := marshal.Dial("mine", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer c.Terminate()
		require.Empty(t, c.State())
		for _, group := range []string{"two", "one"} {
			m, err := c.NewMarshaler("mine", group)
			require.NoError(t, err)
			b.consumer(m, marshal.ConsumerOptions{}, "t")
			eventually(t, "claims", func() bool { return holds(m) == 4 })
		}
		states := c.State()
		require.Len(t, states, 2)
		assert.Equal(t, "one", states[0].Group)
		assert.Equal(t, "two", states[1].Group)
		assert.Len(t, states[0].Keys, 4)
		assert.Zero(t, states[0].Instances[0].Silent, "our own")
	})
}
