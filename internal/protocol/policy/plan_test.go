package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func greedy(in lease.Interest) lease.Interest { in.Greedy = true; return in }

func whole(in lease.Interest) lease.Interest { in.Whole = true; return in }

func withMax(n int32, in lease.Interest) lease.Interest { in.Max = n; return in }

func withWeight(n int32, in lease.Interest) lease.Interest { in.Weight = n; return in }

func TestAssignmentIsEvenPerTopicAndInTotal(t *testing.T) {
	g, ns := newGroup(), names(3)
	for _, n := range ns {
		g.join(n, n, topics(4, "a", "b"))
	}
	g.settle(ns)
	assert.ElementsMatch(t, []int{3, 3, 2}, g.counts(ns))
	ns = append(ns, "new")
	g.join("new", "new", topics(4, "a", "b"))
	assert.Equal(t, 2, g.settle(ns), "a new member should cause only as many moves as it gets partitions")
	assert.Equal(t, []int{2, 2, 2, 2}, g.counts(ns))
	assert.Empty(t, Compute(g.World).Moves(), "a balanced group should need no moves")
}

func TestAssignmentIsProportionalToWeight(t *testing.T) {
	g, ns := newGroup(), names(3)
	g.join("m0", "m0", withWeight(2, topics(1, "a", "b", "c", "d", "e", "f", "g", "h")))
	g.join("m1", "m1", topics(1, "a", "b", "c", "d", "e", "f", "g", "h"))
	g.join("m2", "m2", topics(1, "a", "b", "c", "d", "e", "f", "g", "h"))
	g.settle(ns)
	assert.Equal(t, []int{4, 2, 2}, g.counts(ns), "weights should apply even if each topic has only one partition")
}

func TestWholeTopicClaimCountsAsOnePartitionInBalancing(t *testing.T) {
	g, ns := newGroup(), names(2)
	for _, n := range ns {
		g.join(n, n, whole(topics(50, "a", "b", "c")))
	}
	g.settle(ns)
	assert.ElementsMatch(t, []int{1, 2}, g.counts(ns))
	for k := range g.Leases() {
		assert.Equal(t, lease.WholeTopic, k.Partition)
	}
}

func TestAssignmentRespectsEachMembersMaximumClaims(t *testing.T) {
	g, ns := newGroup(), names(3)
	g.join("m0", "m0", withMax(2, topics(6, "a", "b")))
	g.join("m1", "m1", topics(6, "a", "b"))
	g.join("m2", "m2", withMax(3, topics(6, "a")))
	g.settle(ns)
	assert.Equal(t, []int{2, 7, 3}, g.counts(ns))
	g.join("m1", "m1", withMax(1, topics(6, "a", "b")))
	g.settle(ns)
	assert.Equal(t, []int{2, 1, 3}, g.counts(ns))
	p := Compute(g.World)
	assert.Empty(t, p.Free(), "a partition for which no member has room must not be listed as free")
	assert.Equal(t, -1, p.TurnOf(key("a", 0), id("m0")))
}

func TestMemberAboveItsMaximumGivesUpItsNewestLeases(t *testing.T) {
	g := newGroup()
	g.join("a", "a", topics(4, "t"))
	g.claim("a", key("t", 3))
	g.claim("a", key("t", 1), key("t", 0))
	g.claim("a", key("t", 2))
	g.join("a", "a", withMax(2, topics(4, "t")))
	p := Compute(g.World)
	assert.Equal(t, []lease.Key{key("t", 1), key("t", 2)}, p.Overflow(id("a")))
	assert.Equal(t, []Move{{Key: key("t", 1), From: id("a"), Forced: true}, {Key: key("t", 2), From: id("a"), Forced: true}},
		p.MovesOf(id("a")), "there is no other member, so the partitions are freed")
	assert.Empty(t, Compute(g.World).Overflow(id("b")))
}

func TestRestartingMembersLeasesAreReservedForItsClientID(t *testing.T) {
	g := newGroup()
	g.join("a", "one", topics(4, "t"))
	g.claim("a", key("t", 0), key("t", 1), key("t", 2))
	g.leave("a", true)
	g.join("b", "one", withMax(2, topics(4, "t")))
	g.join("c", "two", topics(4, "t"))
	p := Compute(g.World)
	assert.Equal(t, []lease.Key{key("t", 3)}, p.Free())
	assert.Empty(t, p.Moves())
	assert.Equal(t, []lease.Key{key("t", 0), key("t", 1)}, p.Parked(id("b")), "an instance with the same client ID may claim them, up to its maximum")
	assert.Empty(t, p.Parked(id("c")))
}

func TestReservedWholeTopicCanBeReclaimedAsPartitionsAndViceVersa(t *testing.T) {
	g := newGroup()
	g.join("a", "one", whole(topics(2, "t")))
	g.claim("a", key("t", lease.WholeTopic))
	g.leave("a", true)
	g.join("b", "one", topics(2, "t"))
	assert.Equal(t, []lease.Key{key("t", 0), key("t", 1)}, Compute(g.World).Parked(id("b")))
	g.claim("b", key("t", 0), key("t", 1))
	g.leave("b", true)
	g.join("c", "one", whole(topics(2, "t")))
	assert.Equal(t, []lease.Key{key("t", lease.WholeTopic)}, Compute(g.World).Parked(id("c")))
}

func TestMemberWithGreedyClaimsKeepsItsLeasesUpToItsMaximum(t *testing.T) {
	g := newGroup()
	g.join("a", "a", greedy(topics(8, "t")))
	assert.Len(t, Compute(g.World).Greedy(id("a")), 8)
	g.claim("a", key("t", 0), key("t", 1), key("t", 2), key("t", 3), key("t", 4))
	g.join("b", "b", topics(8, "t"))
	g.join("c", "c", topics(8, "t"))
	p := Compute(g.World)
	assert.Empty(t, p.Moves())
	assert.Len(t, p.Greedy(id("a")), 3)
	for part := int32(5); part < 8; part++ {
		first, ok := p.Claimant(key("t", part), 0)
		assert.True(t, ok)
		assert.NotEqual(t, id("a"), first, "members that are not greedy have the first turn")
	}
	g.settle([]string{"b", "c"})
	assert.ElementsMatch(t, []int{1, 2}, g.counts([]string{"b", "c"}), "only the partitions that the greedy member does not hold are balanced")
	g.join("a", "a", greedy(withMax(4, topics(8, "t"))))
	moves := Compute(g.World).Moves()
	require.Len(t, moves, 1, "a greedy member gives up what is above its maximum")
	assert.Equal(t, key("t", 4), moves[0].Key)
	assert.True(t, moves[0].Forced)
}

func TestMembersWithGreedyClaimsAndAMaximumPickDifferentPartitions(t *testing.T) {
	g := newGroup()
	taken := map[lease.Key]int{}
	for _, n := range names(8) {
		g.join(n, n, greedy(withMax(10, topics(200, "t"))))
	}
	p := Compute(g.World)
	for _, n := range names(8) {
		keys := p.Greedy(id(n))
		assert.Len(t, keys, 10)
		assert.IsNonDecreasing(t, func() (parts []int32) {
			for _, k := range keys {
				parts = append(parts, k.Partition)
				taken[k]++
			}
			return parts
		}())
	}
	assert.Greater(t, len(taken), 40)
}

func TestManuallyClaimedPartitionsAreLeftOutOfBalancing(t *testing.T) {
	g, ns := newGroup(), []string{"a", "b"}
	g.joinPinned("a", "a", []lease.Key{key("t", 0), key("t", 1), key("u", 9)}, topics(6, "t"))
	p := Compute(g.World)
	assert.Equal(t, 0, p.TurnOf(key("u", 9), id("a")), "a manual claim has the first turn, even without a subscription")
	assert.True(t, p.Wants(id("a"), key("u", 9)))
	assert.False(t, p.Wants(id("a"), key("u", 8)))
	g.claim("a", key("t", 0), key("t", 1), key("u", 9))
	g.join("b", "b", topics(6, "t"))
	g.settle(ns)
	assert.Equal(t, []int{5, 2}, g.counts(ns))
}

// A member pins a partition by asking for it by name, as a manual claim does. Once the partition
// reaches that member, it is no longer balanced, and the shares of the other partitions are recomputed.
func TestPartitionLeavesBalancingOnceItReachesItsManualClaimant(t *testing.T) {
	g, ns := newGroup(), []string{"a", "b"}
	g.join("a", "a", topics(3, "t"))
	g.claim("a", key("t", 0), key("t", 1), key("t", 2))
	g.joinPinned("b", "b", []lease.Key{key("t", 2)}, topics(3, "t"))
	assert.Equal(t, []Move{{Key: key("t", 2), From: id("a"), To: id("b")}}, Compute(g.World).Moves())
	assert.Equal(t, 2, g.settle(ns))
	assert.Equal(t, []int{1, 2}, g.counts(ns))
}

func TestMemberThatGaveAPartitionUpIsAvoidedUnlessAllSubscribersDid(t *testing.T) {
	g, ns := newGroup(), []string{"a", "b"}
	for _, n := range ns {
		g.join(n, n, topics(4, "t"))
	}
	g.claim("a", key("t", 0), key("t", 1))
	g.claim("b", key("t", 2), key("t", 3))
	g.release("a", lease.InstanceID{}, true, key("t", 0))
	p := Compute(g.World)
	assert.Equal(t, 0, p.TurnOf(key("t", 0), id("b")))
	assert.Equal(t, 1, p.TurnOf(key("t", 0), id("a")), "the unfit member remains the last resort, so that the partition always gets an owner")
	assert.Equal(t, id("b"), p.Successor(key("t", 0), id("c"), nil))
	g.claim("b", key("t", 0))
	assert.Empty(t, Compute(g.World).Moves(), "a partition with an unfit mark is left out of balancing")
	g.release("b", lease.InstanceID{}, true, key("t", 0))
	p = Compute(g.World)
	assert.Equal(t, 0, p.TurnOf(key("t", 0), id("a")), "both are unfit, so the marks do not count, and a has fewer partitions")
	g.claim("b", key("t", 0))
	assert.Len(t, Compute(g.World).Moves(), 1, "the partition is balanced again, and b has three to a's one")
	assert.Equal(t, []int{1, 3}, g.counts(ns))
}

func TestMemberInAPossibleCrashLoopIsAssignedNothingAndClaimsLast(t *testing.T) {
	g := newGroup()
	g.join("a", "same", topics(6, "t"))
	g.claim("a", key("t", 0), key("t", 1), key("t", 2))
	g.join("b", "other", topics(6, "t"))
	g.claim("b", key("t", 3), key("t", 4))
	g.join("a2", "same", topics(6, "t"))
	var planner Planner
	p := planner.Plan(g.World)
	assert.Empty(t, p.Moves())
	assert.Equal(t, 0, p.TurnOf(key("t", 5), id("b")))
	assert.Equal(t, 2, p.TurnOf(key("t", 5), id("a2")), "a2 should come after all other members")
	assert.Equal(t, lease.InstanceID{}, p.Successor(key("t", 0), id("a"), func(i lease.InstanceID) bool { return i == id("b") }))
	assert.Same(t, p, planner.Plan(g.World))
	g.heartbeat("b")
	assert.Same(t, p, planner.Plan(g.World), "this renewal should not change the assignment")
	g.heartbeat("a")
	p = planner.Plan(g.World)
	assert.Equal(t, 0, p.TurnOf(key("t", 5), id("a2")), "the older instance has renewed, so both are assigned partitions")
	assert.Len(t, p.Moves(), 1)
}

func TestRestartedMemberIsAssignedNothingUntilItReclaimsItsPartitions(t *testing.T) {
	g := newGroup()
	g.join("a", "one", topics(6, "t"))
	g.join("b", "two", topics(6, "t"))
	g.claim("a", key("t", 0), key("t", 1), key("t", 2))
	g.claim("b", key("t", 3), key("t", 4), key("t", 5))
	g.leave("a", true)
	assert.Empty(t, Compute(g.World).Moves())
	g.join("a2", "one", topics(6, "t"))
	assert.Empty(t, Compute(g.World).Moves(), "a2 is about to reclaim three partitions")
	g.claim("a2", key("t", 0), key("t", 1), key("t", 2))
	assert.Empty(t, Compute(g.World).Moves())

	g.leave("a2", true)
	g.join("c", "three", topics(6, "t"))
	assert.Len(t, Compute(g.World).MovesOf(id("b")), 1, "a member with another client ID has nothing to reclaim")
	g.join("a3", "one", topics(6, "other"))
	p := Compute(g.World)
	assert.Len(t, p.MovesOf(id("b")), 1, "a restarted member that subscribes to another topic has nothing to reclaim")
	assert.False(t, p.getsNothing[p.index[id("a3")]])
	g.join("a3", "one", withMax(1, topics(6, "t")))
	g.claim("a3", key("t", 0))
	for _, m := range Compute(g.World).Moves() {
		assert.NotEqual(t, id("a3"), m.To, "it is at its maximum")
	}
}

func TestADrainingInstanceHandsOverAllThatItHolds(t *testing.T) {
	g, ns := newGroup(), names(3)
	for _, n := range ns {
		g.join(n, n, topics(9, "t"))
	}
	g.settle(ns)
	g.join("m0", "m0")
	p := Compute(g.World)
	require.Len(t, p.MovesOf(id("m0")), 3)
	got := map[lease.InstanceID]int{}
	for _, m := range p.Moves() {
		assert.True(t, m.Forced)
		assert.Equal(t, m.To, p.Successor(m.Key, m.From, nil))
		got[m.To]++
	}
	assert.ElementsMatch(t, []int{1, 2}, []int{got[id("m1")], got[id("m2")]}, "the partitions should be spread evenly")
	g.join("m1", "m1")
	g.join("m2", "m2")
	for _, m := range Compute(g.World).Moves() {
		assert.Zero(t, m.To, "no other member subscribes")
	}
}

func TestWholeTopicsAndPartitionsOfOneTopicNeverLivelock(t *testing.T) {
	g := newGroup()
	g.join("p", "p", topics(3, "t"))
	g.join("w", "w", whole(topics(3, "t")))
	p := Compute(g.World)
	assert.Equal(t, []lease.Key{key("t", lease.WholeTopic), key("t", 0), key("t", 1), key("t", 2)}, p.Free())
	g.claim("p", key("t", 1))
	p = Compute(g.World)
	assert.Equal(t, []lease.Key{key("t", 0), key("t", 2)}, p.Free(), "a held partition blocks the whole topic")
	assert.Equal(t, -1, p.TurnOf(key("t", 0), id("w")))
	g.claim("p", key("t", 0), key("t", 2))
	assert.Empty(t, Compute(g.World).Moves(), "the member that claimed first keeps the topic")
	g.join("p", "p", whole(topics(3, "t")))
	p = Compute(g.World)
	assert.Empty(t, p.Free())
	assert.Len(t, p.Moves(), 3)
	for _, m := range p.Moves() {
		assert.Zero(t, m.To, "no member subscribes by partition any more")
		g.carryOut(m)
	}
	assert.Equal(t, []lease.Key{key("t", lease.WholeTopic)}, Compute(g.World).Free())
}

func TestPartitionCountIsTheLargestThatAnyMemberStates(t *testing.T) {
	g, ns := newGroup(), []string{"a", "b"}
	g.join("a", "a", topics(2, "t"))
	g.join("b", "b", topics(4, "t"))
	p := Compute(g.World)
	assert.Len(t, p.Free(), 4, "the largest partition count applies to all members")
	assert.True(t, p.Wants(id("a"), key("t", 3)))
	assert.False(t, p.Wants(id("a"), key("t", 4)))
	g.settle(ns)
	g.join("b", "b", topics(2, "t"))
	for _, part := range []int32{2, 3} {
		m, ok := Compute(g.World).findMove(key("t", part))
		assert.True(t, ok && m.Forced && m.To.IsZero(), "a partition beyond the count should be freed")
	}
}

func TestDeletedWholeTopicIsFreed(t *testing.T) {
	g := newGroup()
	whole := func(n int32) lease.Interest { i := topics(n, "t"); i.Whole = true; return i }
	g.join("a", "a", whole(3))
	g.settle([]string{"a"})
	k := key("t", lease.WholeTopic)
	assert.True(t, Compute(g.World).Wants(id("a"), k))
	g.join("a", "a", whole(0))
	p := Compute(g.World)
	assert.False(t, p.Wants(id("a"), k))
	m, ok := p.findMove(k)
	assert.True(t, ok && m.Forced && m.To.IsZero())
	assert.Empty(t, p.Free())
	g.carryOut(m)
	assert.Empty(t, Compute(g.World).Free())
}

func TestAssignmentDividesEachTopicAmongItsOwnSubscribers(t *testing.T) {
	g, ns := newGroup(), names(3)
	g.join("m0", "m0", topics(4, "a"))
	g.join("m1", "m1", topics(4, "a"), topics(6, "b"))
	g.join("m2", "m2", topics(6, "b"))
	g.settle(ns)
	assert.Equal(t, []int{2, 5, 3}, g.counts(ns), "each topic is divided among its subscribers")
}

func TestFallbackClaimantsOfAPartitionFollowRendezvousHashOrder(t *testing.T) {
	g, ns := newGroup(), names(6)
	for _, n := range ns {
		g.join(n, n, topics(6, "t"))
	}
	p := Compute(g.World)
	for part := range int32(6) {
		k := key("t", part)
		first, _ := p.Claimant(k, 0)
		var rest, want []lease.InstanceID
		for turn := 1; ; turn++ {
			i, ok := p.Claimant(k, turn)
			if !ok {
				break
			}
			assert.Equal(t, turn, p.TurnOf(k, i))
			rest = append(rest, i)
		}
		for _, n := range ns {
			if id(n) != first {
				want = append(want, id(n))
			}
		}
		lease.Rank(keyBytes(k), want)
		assert.Equal(t, want, rest)
	}
}

func TestSuccessorIsTheMemberFurthestBelowItsShare(t *testing.T) {
	g := newGroup()
	for _, n := range names(4) {
		g.join(n, n, topics(8, "t"))
	}
	g.claim("m0", key("t", 0), key("t", 1))
	g.claim("m1", key("t", 2), key("t", 3))
	g.claim("m2", key("t", 4), key("t", 5))
	g.claim("m3", key("t", 6))
	p := Compute(g.World)
	assert.Equal(t, id("m3"), p.Successor(key("t", 0), id("m0"), nil))
	next := p.Successor(key("t", 0), id("m0"), func(i lease.InstanceID) bool { return i == id("m3") })
	ids := []lease.InstanceID{id("m1"), id("m2")}
	lease.Rank(keyBytes(key("t", 0)), ids)
	assert.Equal(t, ids[0], next, "ties are broken by the partition's rendezvous order")
	assert.Zero(t, p.Successor(key("t", 0), id("m0"), func(lease.InstanceID) bool { return true }))
}

func TestMemberAtItsMaximumMayNotClaimAFreePartition(t *testing.T) {
	g := newGroup()
	g.join("a", "a", withMax(1, topics(3, "t")))
	g.join("b", "b", topics(3, "t"))
	g.claim("a", key("t", 0))
	p := Compute(g.World)
	assert.Equal(t, -1, p.TurnOf(key("t", 1), id("a")))
	assert.Equal(t, 0, p.TurnOf(key("t", 1), id("b")))
	assert.Zero(t, p.Successor(key("t", 1), id("b"), nil))
}

func TestMemberThatGaveAPartitionUpIsLastInLineToClaimIt(t *testing.T) {
	g := newGroup()
	g.join("a", "a", topics(12, "t"))
	g.join("b", "b", topics(12, "t"))
	for part := range int32(12) {
		g.claim("a", key("t", part))
		g.release("a", lease.InstanceID{}, true, key("t", part))
	}
	p := Compute(g.World)
	for part := range int32(12) {
		assert.Equal(t, 0, p.TurnOf(key("t", part), id("b")))
		assert.Equal(t, 1, p.TurnOf(key("t", part), id("a")))
		assert.Empty(t, p.Greedy(id("b")))
	}
}

func TestMemberAboveItsMaximumKeepsItsNewestLeaseIfAnotherMovesAway(t *testing.T) {
	g := newGroup()
	g.join("a", "a", topics(2, "t", "u"))
	g.claim("a", key("t", 0))
	g.claim("a", key("u", 0))
	g.claim("a", key("t", 1))
	only := withMax(2, lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 2}, {Topic: "u", Partitions: 1}}})
	g.join("a", "a", only)
	g.join("b", "b", topics(1, "u"))
	p := Compute(g.World)
	assert.Equal(t, []lease.Key{key("t", 1)}, p.Overflow(id("a")))
	assert.Equal(t, []Move{{Key: key("u", 0), From: id("a"), To: id("b")}}, p.Moves(), "no other member subscribes to topic t")
	g.carryOut(p.Moves()[0])
	p = Compute(g.World)
	assert.Empty(t, p.Overflow(id("a")))
	assert.Empty(t, p.Moves())
}
