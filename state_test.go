package marshal

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/topics"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

func TestStateShowsPausedFailedAndDrainingClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{OnOutOfRange: FailOutOfRange, DrainTimeout: time.Minute}, "t")
		ctx := within(t, patience)
		eventually(t, "all partitions to start", func() bool { return c.Lag() == 40 })
		for p := range int32(4) {
			k := partitionState(m, "t", p)
			assert.Empty(t, k.Pending)
			assert.False(t, k.Paused || k.Draining || k.Failed != "" || k.Stalled > 0 || k.Why != "", "%v", k)
		}
		c.Pause("t", 1)
		assert.True(t, partitionState(m, "t", 1).Paused)
		assert.False(t, partitionState(m, "t", 2).Paused)
		c.Resume("t", 1)
		assert.False(t, partitionState(m, "t", 1).Paused)

		m.withMember(func(now member.Now) member.Output {
			return m.member.Seek(lease.Key{Topic: "t", Partition: 2}, lease.TopicID{}, 500, lease.NoEpoch, now)
		})
		eventually(t, "the partition to fail", func() bool { return partitionState(m, "t", 2).Failed != "" })
		assert.Contains(t, partitionState(m, "t", 2).Failed, "out of range")
		assert.Contains(t, partitionState(m, "t", 2).String(), "out of range")
		assert.Empty(t, partitionState(m, "t", 1).Failed)

		msg, err := c.FetchMessage(ctx)
		for err != nil { // skips the errors of the failed partition
			require.NoError(t, ctx.Err())
			msg, err = c.FetchMessage(ctx)
		}
		done := make(chan bool, 1)
		var wg sync.WaitGroup
		wg.Go(func() { done <- c.Terminate(true) })
		eventually(t, "the partition to drain", func() bool { return partitionState(m, "t", msg.Partition).Draining })
		require.NoError(t, msg.Commit())
		require.True(t, <-done)
	})
}

func TestNewMarshalerReturnsOnlyOnceStateListsTheMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m1 := b.marshaler("a")
		require.Len(t, m1.State().Instances, 1)
		assert.Equal(t, "a", m1.State().Instances[0].Client)
		assert.Equal(t, "a", m1.ClientID())
		assert.Equal(t, testGroup, m1.GroupID())
		m2, err := m1.cluster.NewMarshalerContext(within(t, patience), "b", testGroup)
		require.NoError(t, err)
		clients := []string{m2.State().Instances[0].Client, m2.State().Instances[1].Client}
		assert.ElementsMatch(t, []string{"a", "b"}, clients)
	})
}

func TestSummaryTracksCountSumMinAndMax(t *testing.T) {
	var s Summary[time.Duration]
	for _, v := range []time.Duration{3, 1, 2} {
		s.add(v * time.Second)
	}
	assert.Equal(t, Summary[time.Duration]{Count: 3, Sum: 6 * time.Second, Min: time.Second, Max: 3 * time.Second}, s)
}

func TestStateExplainsMemberStatusAndIdlePartitions(t *testing.T) {
	now := time.Date(2026, 1, 2, 15, 4, 5, 0, time.UTC)
	for name, c := range map[string]struct {
		heard, measured time.Duration // the age of the last heartbeat, and the measured silence; -1 means to use the broker's clock
		parked          bool
		claims          int
		alone           bool
		status, why     string
	}{
		"recent heartbeat":                           {heard: 4 * time.Second, measured: -1, claims: 1, status: "alive"},
		"silent by the broker's clock":               {heard: 9 * time.Second, measured: -1, claims: 1, status: "silent", why: "its owner is missing heartbeats (last heartbeat 9s ago, lease 10s)"},
		"alive by measurement":                       {heard: 9 * time.Second, measured: 0, claims: 1, status: "alive"},
		"measured silence":                           {heard: time.Second, measured: 5 * time.Second, claims: 1, status: "silent", why: "last heartbeat 5s ago"},
		"overdue":                                    {heard: 11 * time.Second, measured: -1, claims: 1, status: "overdue", why: "(last heartbeat 11s ago, lease 10s) and will be evicted"},
		"overdue with no member running":             {heard: time.Hour, measured: -1, claims: 1, alone: true, status: "overdue", why: "its owner looks dead (last heartbeat 1h0m0s ago) and no member is running: start a process"},
		"parked":                                     {heard: 3 * time.Second, measured: -1, parked: true, claims: 1, status: "parked", why: "parked, reserved for a restart of a, for up to 7s more, until 15:04:12Z"},
		"parked for too long":                        {heard: 13 * time.Second, measured: -1, parked: true, claims: 1, status: "parked", why: "parked, reserved for a restart of a; the grace period has expired: free soon"},
		"parked for too long with no member running": {heard: 13 * time.Second, measured: -1, parked: true, claims: 1, alone: true, status: "parked", why: "the grace period has expired and no member is running: start a process"},
		"replaced":                                   {heard: 3 * time.Second, measured: -1, parked: true, status: "replaced", why: "reserved"},
	} {
		i := InstanceState{Instance: "x", Client: "a", TTL: 10 * time.Second, LastHeartbeat: now.Add(-c.heard), Silent: c.measured, Parked: c.parked, Claims: c.claims}
		i.Status = i.status(now)
		assert.Equal(t, c.status, i.Status, name)
		s := State{Instances: []InstanceState{i, {Instance: "y", Status: isAlive}}}
		if c.alone {
			s.Instances[1].Status = isOverdue
		}
		why := s.ownerNotes(now)["x"]
		assert.Contains(t, why, c.why, name)
		assert.Equal(t, c.why == "", why == "", "%s: %s", name, why)
	}
}

// largeGroup returns a member that owns 9,000 of 10,000 partitions. Nothing runs in the background.
func largeGroup(t testing.TB) *Marshaler {
	b := newEnv(t)
	cluster := b.readOnlyCluster()
	defer cluster.Terminate()
	owner := b.NewFakeMember(1)
	m := &Marshaler{instance: owner.ID, claims: map[lease.Key]*claim{}}
	for id := range int32(9000) {
		key := lease.Key{Topic: "t", Partition: id}
		m.claims[key] = &claim{key: key}
	}
	interest := lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 10_000}}}
	owner.TTL = lease.MaxTTL
	owner.Join("a", interest)
	owner.Claim(slices.SortedFunc(maps.Keys(m.claims), lease.CompareKeys)...)
	m.group = groupOf(cluster.follower.Acquire(testGroup))
	require.NoError(t, m.group.EnsureLive(within(t, patience)))
	m.group.planner = nil
	return m
}

// lockProbe is an error whose text says whether a lock was held while it was formatted.
type lockProbe struct{ mu *sync.Mutex }

func (p lockProbe) Error() string {
	if !p.mu.TryLock() {
		return "locked"
	}
	p.mu.Unlock()
	return "unlocked"
}

// fixedMetadata is a topics.Client that only answers Topics.
type fixedMetadata struct {
	topics.Client
	known map[string]kafka.Topic
}

func (f fixedMetadata) Topics(context.Context, ...string) (map[string]kafka.Topic, error) {
	return f.known, nil
}

func TestStateHoldsTheGroupLockOnlyToCopyData(t *testing.T) {
	m := largeGroup(t) // the members' planner is nil, so using it would panic
	failing := topics.New(topics.Config{Client: fixedMetadata{known: map[string]kafka.Topic{"t": {Err: lockProbe{m.group.mu}}}}})
	require.NoError(t, failing.Load(t.Context()))
	m.claims[lease.Key{Topic: "t"}].consumer = &Consumer{topicSet: failing}
	s := m.State()
	require.Len(t, s.Keys, 10_000)
	assert.Equal(t, "unlocked", s.Keys[0].Pending)
	assert.Equal(t, "free, to be claimed by a", s.Keys[9999].Why)
	assert.Less(t, testing.AllocsPerRun(5, func() { m.group.copyState(m) }), 500.0, "copyState must not allocate for each partition")
}

func TestStateStringShowsPausesDrainsAndMemberProblems(t *testing.T) {
	at := time.Date(2026, 1, 2, 16, 4, 5, 0, time.FixedZone("CET", 3600))
	s := State{
		Group: "billing", Offset: 12, Notices: []string{"balancing is off"},
		Pauses: []PauseState{
			{Topic: "orders", Partition: 3, By: "ann", Reason: "bad deploy", Since: at},
			{Topic: "bills", Partition: lease.WholeTopic, Except: []int32{1, 2}, By: "bob", Since: at},
		},
		Drains:    []DrainState{{Client: "a", By: "ann", Reason: "new disk", Since: at}},
		Instances: []InstanceState{{Instance: "x", Client: "a", Host: "h", Status: isSilent, Silent: 5 * time.Second, TTL: 10 * time.Second, OmittedConditions: 2}},
		Keys:      []KeyState{{Topic: "bills", Partition: lease.WholeTopic, Why: "free"}},
	}
	assert.Equal(t, `group billing at offset 12: 1 members, 1 keys
  notice: balancing is off
  pause of orders/3 by ann at 2026-01-02T15:04:05Z: bad deploy
  pause of bills (whole) except partitions [1 2] by bob at 2026-01-02T15:04:05Z
  drain of a by ann at 2026-01-02T15:04:05Z: new disk
  member a (x) on h: 0 claims, lag 0, in flight 0, silent 5s of 10s, missing heartbeats, conditions of 2 more partitions omitted
  bills: free`, s.String())
}
