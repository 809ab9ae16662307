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

// observer dials the cluster with WithAllGroups and the client ID "observer". The test fails if that
// client writes anything.
func (b *testEnv) observer(options ...marshal.Option) *marshal.KafkaCluster {
	b.t.Helper()
	writes := b.Faults().Add(testutil.Fault{Client: "observer", Keys: testutil.Writes, Do: testutil.Cut})
	c, err := marshal.DialContext(within(b.t, patience), "observer", b.Addrs(), append([]marshal.Option{b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(b.t))}, options...)...)
	require.NoError(b.t, err)
	b.t.Cleanup(func() {
		c.Terminate()
		assert.Zero(b.t, writes.Hits(), "an observer must not write anything")
	})
	return c
}

// groupState returns c's state of a group, or the zero State if c does not know the group.
func groupState(c *marshal.KafkaCluster, group string) marshal.State {
	for _, s := range c.State() {
		if s.Group == group {
			return s
		}
	}
	return marshal.State{}
}

// statesMatch reports whether the observer c and the member m see the same partitions and number of
// members in m's group.
func statesMatch(c *marshal.KafkaCluster, m *marshal.Marshaler) bool {
	seen, known := groupState(c, m.GroupID()), m.State()
	return len(seen.Instances) == len(known.Instances) && len(known.Keys) > 0 && reflect.DeepEqual(seen.Keys, known.Keys)
}

func TestObserverFollowsAllGroupsAndWritesNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		first, second := b.member("a", "one", "t"), b.member("b", "two", "u")
		begun := func(m *marshal.Marshaler) bool {
			return claimCount(m) == 4 && !slices.ContainsFunc(m.State().Keys, func(k marshal.KeyState) bool { return k.Next < 0 })
		}
		eventually(t, "claims", func() bool { return begun(first) && begun(second) })
		known := []marshal.State{first.State(), second.State()}
		c := b.observer()
		for i, s := range c.State() { // when Dial returns, the state includes everything written before the call
			assert.Equal(t, known[i].Group, s.Group)
			assert.Equal(t, known[i].Keys, s.Keys)
			require.Len(t, s.Instances, 1)
			assert.GreaterOrEqual(t, s.Offset, known[i].Offset)
			assert.Empty(t, s.Unreadable)
			assert.EqualValues(t, -1, s.Instances[0].Silent, "an observer does not measure how long a member is silent")
			assert.WithinDuration(t, time.Now(), s.Instances[0].LastHeartbeat, patience)
		}
		require.Len(t, c.State(), 2)

		third := b.member("c", "three", "t") // this group starts after the observer
		fourth := b.member("d", "one", "t")
		eventually(t, "the observer to see the new group and the new member", func() bool {
			return claimCount(third) == 4 && statesMatch(c, third) && claimCount(fourth) == 2 && statesMatch(c, first)
		})
		names := []string{}
		for _, s := range c.State() {
			names = append(names, s.Group)
		}
		assert.Equal(t, []string{"one", "three", "two"}, names)

		third.Terminate()
		eventually(t, "the observer to see that the group is empty", func() bool { return len(groupState(c, "three").Instances) == 0 })
		for _, k := range groupState(c, "three").Keys {
			assert.Equal(t, "free, no member subscribes to it", k.Why)
		}
		_, err := c.NewMarshaler("x", "one")
		assert.ErrorContains(t, err, "only observes")
		c.Terminate()
		assert.Empty(t, c.State())
	})
}

func TestObserverShowsALeaseThatLooksExpired(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", "one", "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		c := b.observer()
		eventually(t, "a lease that looks valid", func() bool { return !groupState(c, "one").Instances[0].Overdue })
		defer b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut}).Remove()
		eventually(t, "an expired lease", func() bool { return groupState(c, "one").Instances[0].Overdue })
		assert.Contains(t, groupState(c, "one").String(), "its lease looks expired")
		assert.Len(t, groupState(c, "one").Keys, 4, "a member keeps its partitions until another member evicts it")
	})
}

func TestObserverDoesNotCreateTheCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		_, err := marshal.DialContext(within(t, patience), "observer", b.Addrs(), b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorContains(t, err, marshal.MarshalTopic)
		_, _, err = b.Offsets(marshal.MarshalTopic, 0)
		assert.Error(t, err, "the coordination topic must not exist")
	})
}

func TestObserverReportsTruncatedHistoryUntilASnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		other := b.member("b", "other", "t")
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), m.State().Offset))
		c := b.observer()
		var s marshal.State
		eventually(t, "a group that cannot be read", func() bool { s = groupState(c, testGroup); return s.Unreadable != "" })
		assert.Contains(t, s.Unreadable, "no snapshot is left")
		assert.EqualValues(t, -1, s.Offset)
		assert.Empty(t, s.Keys)
		assert.Contains(t, s.String(), "state unavailable")
		eventually(t, "the other group", func() bool { return statesMatch(c, other) })

		ask := lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}}
		b.AppendRecords(wire.AppendRecord(nil, &ask))
		eventually(t, "a snapshot", func() bool { return statesMatch(c, m) })
		assert.Empty(t, groupState(c, testGroup).Unreadable)
	})
}

func TestObserverResumesAfterCoordinationTopicRecreation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		c := b.observer()
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
		later := b.member("b", "later", "t")
		eventually(t, "both groups in the re-created topic", func() bool { return claimCount(m) == 4 && statesMatch(c, m) && statesMatch(c, later) })
	})
}

func TestObserverDialEndsWithItsContext(t *testing.T) {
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

func TestClusterStateListsOnlyItsOwnGroups(t *testing.T) {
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
			eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		}
		states := c.State()
		require.Len(t, states, 2)
		assert.Equal(t, "one", states[0].Group)
		assert.Equal(t, "two", states[1].Group)
		assert.Len(t, states[0].Keys, 4)
		assert.Zero(t, states[0].Instances[0].Silent, "the cluster's own member is never silent")
	})
}
