package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// The cases are in the order in which decide checks its conditions.
func TestReconcileChoosesWhatToDoWithAHeldPartition(t *testing.T) {
	k, other := part(0), instance("other")
	moving := func(m *Member, forced bool) {
		p := &peer{id: other, ttl: 10 * time.Second}
		m.detector.peers, m.detector.byID[other] = append(m.detector.peers, p), p
		m.claims.moves[k] = policy.Move{Key: k, From: m.cfg.Instance, To: other, Forced: forced}
		m.detector.changedAt = m.now // a move for balance must wait for stable membership
	}
	unwanted := func(m *Member) { clear(m.claims.subscribed) }
	for _, c := range []struct {
		name   string
		change func(m *Member, q *claim)
		want   decision
	}{
		{"no change", func(*Member, *claim) {}, toRun},
		{"leaving", func(m *Member, _ *claim) { m.leaving.active = true }, toRelease},
		{"parking", func(m *Member, _ *claim) { m.leaving.active, m.leaving.keep = true, true }, toPark},
		{"parking, unfit", func(m *Member, q *claim) { m.leaving.active, m.leaving.keep, q.unfit = true, true, true }, toPark},
		{"not parking yet", func(m *Member, _ *claim) { m.leaving.keep = true }, toRun},
		{"unfit", func(_ *Member, q *claim) { q.unfit = true }, toRelease},
		{"unfit, claimed manually", func(m *Member, q *claim) { q.unfit, m.claims.pinned[k] = true, true }, toRelease},
		{"claimed manually, not subscribed", func(m *Member, _ *claim) { unwanted(m); m.claims.pinned[k] = true }, toRun},
		{"claimed manually, and kept", func(m *Member, _ *claim) { m.claims.pinned[k], m.claims.kept[k] = true, true }, toRun},
		{"kept", func(m *Member, _ *claim) { m.claims.kept[k] = true }, toKeep},
		{"not subscribed", func(m *Member, _ *claim) { unwanted(m) }, toRelease},
		{"not subscribed, reclaimed", func(m *Member, _ *claim) { unwanted(m); m.claims.reclaimed[k] = true }, toKeep},
		{"not subscribed, reclaimed, 5s after the first subscription", func(m *Member, _ *claim) {
			unwanted(m)
			m.claims.reclaimed[k], m.claims.firstSubscribed = true, m.now-5*time.Second
		}, toRelease},
		{"not subscribed, reclaimed, just under 5s after the first subscription", func(m *Member, _ *claim) {
			unwanted(m)
			m.claims.reclaimed[k], m.claims.firstSubscribed = true, m.now-5*time.Second+1
		}, toKeep},
		{"over the maximum", func(m *Member, _ *claim) { m.claims.surplus[k] = true }, toRelease},
		{"over the maximum, never started", func(m *Member, q *claim) { m.claims.surplus[k], q.idle = true, true }, toHoldIdle},
		{"over the maximum, no claim", func(m *Member, _ *claim) { m.claims.surplus[k] = true; delete(m.claims.byKey, k) }, toHoldIdle},
		{"over the maximum, unread", func(m *Member, q *claim) { m.claims.surplus[k], q.unread = true, true }, toHoldIdle},
		{"over the maximum, reclaimed", func(m *Member, q *claim) { m.claims.surplus[k], m.claims.reclaimed[k], q.unread = true, true, true }, toKeep},
		{"over the maximum, with a successor", func(m *Member, q *claim) { moving(m, true); m.claims.surplus[k], q.unread = true, true }, toRelease},
		{"moving to an expired peer", func(m *Member, _ *claim) { moving(m, true); m.detector.byID[other].expired = true }, toRun},
		{"forced", func(m *Member, _ *claim) { moving(m, true) }, toRelease},
		{"forced, but the Join is not current", func(m *Member, _ *claim) { moving(m, true); m.join.repeat = true }, toRun},
		{"balance", func(m *Member, _ *claim) { moving(m, false) }, toRun},
		{"balance, draining", func(m *Member, q *claim) { moving(m, false); q.phase = draining }, toMove},
		{"balance, drained", func(m *Member, q *claim) { moving(m, false); q.phase = drained }, toMove},
		{"balance, drained without being read", func(m *Member, q *claim) { moving(m, false); q.phase, q.unread = drained, true }, toRun},
		{"balance, no claim", func(m *Member, _ *claim) { moving(m, false); delete(m.claims.byKey, k) }, toRun},
	} {
		m, _, _ := settledMember(t, 2)
		c.change(m, m.claims.byKey[k])
		assert.Equal(t, c.want, m.decide(k), c.name)
	}
}

// reconcileFirstKey applies change to a stable member and reconciles its first partition. It returns
// the member, that partition's claim, and the kinds of the resulting actions.
func reconcileFirstKey(t *testing.T, change func(m *Member, q *claim)) (m *Member, q *claim, kinds []ActionKind) {
	m, _, _ = settledMember(t, 2)
	k := part(0)
	q = m.claims.byKey[k]
	change(m, q)
	if c := m.claims.byKey[k]; c != nil {
		switch c.phase {
		case draining:
			m.claims.draining++
		case drained:
			m.claims.ready[k] = true
		}
	}
	m.out = Output{}
	m.reconcileKey(k, q.epoch)
	for _, a := range m.out.Actions {
		kinds = append(kinds, a.Kind)
	}
	return m, m.claims.byKey[k], kinds
}

func TestReconcileStartsResumesOrEndsAClaimAsDecided(t *testing.T) {
	k := part(0)
	kept := func(m *Member) { m.claims.kept[k] = true }
	parking := func(m *Member) { m.leaving.active, m.leaving.keep = true, true }
	for _, c := range []struct {
		name   string
		change func(m *Member, q *claim)
		kinds  []ActionKind
		phase  phase // 0: no claim
		unread bool
	}{
		{"run a running claim", func(*Member, *claim) {}, nil, running, false},
		{"run a draining claim", func(_ *Member, q *claim) { q.phase = draining }, []ActionKind{Resume}, running, false},
		{"run a drained claim", func(_ *Member, q *claim) { q.phase = drained }, []ActionKind{Resume}, running, false},
		{"run a claim that never started", func(_ *Member, q *claim) { q.phase, q.idle = drained, true }, []ActionKind{Start}, running, false},
		{"run a claim that was only kept", func(_ *Member, q *claim) { q.unread = true }, []ActionKind{Finish, Start}, running, false},
		{"run a draining claim as a manual one", func(m *Member, q *claim) { m.claims.pinned[k], q.phase = true, draining }, []ActionKind{Finish, Start}, running, false},
		{"keep a running claim", func(m *Member, _ *claim) { kept(m) }, []ActionKind{Finish, Start}, running, true},
		{"keep a draining claim", func(m *Member, q *claim) { kept(m); q.phase = draining }, []ActionKind{Finish, Start}, running, true},
		{"keep a kept claim", func(m *Member, q *claim) { kept(m); q.unread = true }, nil, running, true},
		{"keep a claim that was about to be released", func(m *Member, q *claim) { kept(m); q.unread, q.phase = true, drained }, nil, running, true},
		{"keep a claim that never started", func(m *Member, q *claim) { kept(m); q.phase, q.idle = drained, true }, []ActionKind{Start}, running, true},
		{"keep a partition without a claim", func(m *Member, _ *claim) { kept(m); delete(m.claims.byKey, k) }, []ActionKind{Start}, running, true},
		{"hold idle a claim that never started", func(m *Member, q *claim) { m.claims.surplus[k], q.phase, q.idle = true, drained, true }, nil, 0, false},
		{"hold idle an unread claim", func(m *Member, q *claim) { m.claims.surplus[k], q.unread = true, true }, nil, running, true},
		{"hold idle a partition without a claim", func(m *Member, _ *claim) { m.claims.surplus[k] = true; delete(m.claims.byKey, k) }, nil, 0, false},
		{"park a running claim", func(m *Member, _ *claim) { parking(m) }, []ActionKind{Drain}, draining, false},
		{"park a draining claim", func(m *Member, q *claim) { parking(m); q.phase = draining }, nil, draining, false},
		{"park an unread claim", func(m *Member, q *claim) { parking(m); q.unread = true }, nil, running, true},
		{"park a partition without a claim", func(m *Member, _ *claim) { parking(m); delete(m.claims.byKey, k) }, nil, 0, false},
		{"release a running claim", func(m *Member, _ *claim) { m.leaving.active = true }, []ActionKind{Drain}, draining, false},
		{"release a draining claim", func(m *Member, q *claim) { m.leaving.active, q.phase = true, draining }, nil, draining, false},
		{"release an unread claim", func(m *Member, q *claim) { m.leaving.active, q.unread = true, true }, nil, drained, true},
		{"release a partition without a claim", func(m *Member, _ *claim) { m.leaving.active = true; delete(m.claims.byKey, k) }, nil, drained, false},
		{"claim with a Release in flight", func(_ *Member, q *claim) { q.phase, q.release = draining, 7 }, nil, draining, false},
		{"lost claim", func(_ *Member, q *claim) { q.phase, q.lost = draining, true }, nil, draining, false},
	} {
		m, q, kinds := reconcileFirstKey(t, c.change)
		assert.Equal(t, c.kinds, kinds, c.name)
		drains, gone := 0, false
		if c.phase == 0 {
			assert.Nil(t, q, c.name)
		} else if assert.NotNil(t, q, c.name) {
			assert.True(t, q.phase == c.phase && q.unread == c.unread, c.name)
			gone = c.phase == drained
			if c.phase == draining {
				drains = 1
			}
		}
		assert.Equal(t, drains, m.claims.draining, c.name)
		assert.Equal(t, gone, m.claims.ready[k], c.name)
	}
}

func TestDroppingAClaimRemovesAllItsState(t *testing.T) {
	m, _, _ := settledMember(t, 2)
	c, k := &m.claims, part(0)
	q := c.byKey[k]
	q.phase, c.draining = draining, 2
	c.ready[k], c.releasing[k], c.reclaimed[k] = true, 7, true
	for i := range int32(2) {
		m.heartbeat.dirty[part(i)] = &progress{Key: part(i)}
	}
	m.drop(k, q)
	m.forgetPositions(k)
	assert.Equal(t, 1, c.draining)
	assert.Len(t, c.byKey, 1)
	assert.True(t, len(c.ready) == 0 && len(c.releasing) == 0 && len(c.reclaimed) == 0)
	assert.Len(t, m.heartbeat.dirty, 1, "only the dropped claim's offset should be forgotten")
	assert.Contains(t, m.heartbeat.dirty, part(1))
	m.drop(part(1), c.byKey[part(1)])
	assert.Equal(t, 1, c.draining, "the second claim was not draining")
}

func TestLostClaimsAreStoppedOnceAndInOrder(t *testing.T) {
	const n = 12
	m, _, _ := settledMember(t, n)
	kept := part(n - 1)
	for k, q := range m.claims.byKey {
		if k != kept {
			q.epoch-- // the world state now has a different epoch
		}
	}
	under, idle := part(3), part(5)
	m.claims.byKey[under].release = 9
	m.claims.byKey[idle].idle = true
	m.heartbeat.dirty[under] = &progress{Key: under}
	m.out = Output{}
	m.stopLost()
	var keys []lease.Key
	for _, a := range m.out.Actions {
		assert.Equal(t, Stop, a.Kind)
		keys = append(keys, a.Key)
	}
	want := []lease.Key{}
	for i := range int32(n - 1) {
		if part(i) != idle {
			want = append(want, part(i))
		}
	}
	assert.Equal(t, want, keys)
	assert.Len(t, m.claims.byKey, 2)
	assert.True(t, m.claims.byKey[under].lost, "the claim stays until the outcome of its Release is known")
	assert.Empty(t, m.heartbeat.dirty)
	m.out = Output{}
	m.stopLost()
	assert.Empty(t, m.out.Actions)
	assert.Equal(t, []lease.Key{kept}, m.Running())
	m.end("evicted")
	require.Len(t, m.out.Actions, 1, "a stopped claim must not be stopped again")
	assert.Equal(t, kept, m.out.Actions[0].Key)
}

func TestRunningClaimsAreListedInOrder(t *testing.T) {
	m, _, _ := settledMember(t, 12)
	m.claims.byKey[part(2)].idle = true
	m.claims.byKey[part(4)].lost = true
	var want []lease.Key
	for i := range int32(12) {
		if i != 2 && i != 4 {
			want = append(want, part(i))
		}
	}
	assert.Equal(t, want, m.Running())
}

func TestReservationsOfPartitionsForARestartExpireOnTime(t *testing.T) {
	m, _, _ := settledMember(t, 2)
	m.applyJoinSilently(instance("other"))
	m.applySilently(lease.Record{Kind: lease.KindClaim, Instance: instance("other"), Seq: 2, Claim: lease.Claim{Keys: []lease.Key{part(5)}}})
	l, ok := m.world().Lease(part(5))
	require.True(t, ok && l.Instance == instance("other"))
	m.claims.want.Kept, m.claims.want.KeptUntil = []lease.Key{part(1), part(5), part(6)}, m.now+1
	m.claims.reclaimed[part(0)], m.claims.firstSubscribed = true, m.now-5*time.Second+1
	m.claims.dueAt = Never
	m.updateKept()
	assert.Equal(t, map[lease.Key]bool{part(1): true}, m.claims.kept)
	assert.Len(t, m.claims.reclaimed, 1)
	assert.Equal(t, m.now+1, m.claims.dueAt)
	m.now++
	m.claims.dueAt = Never
	m.updateKept()
	assert.Empty(t, m.claims.kept)
	assert.Empty(t, m.claims.reclaimed)
	assert.Equal(t, Never, m.claims.dueAt)
}

func TestNewAssignmentReplacesThePreviousMoves(t *testing.T) {
	m, _, _ := settledMember(t, 2)
	c, gone := &m.claims, part(9)
	c.surplus[gone], c.moveSince[gone], c.moves[gone] = true, 1, policy.Move{Key: gone}
	m.refreshPlan()
	assert.Len(t, c.surplus, 1, "the world state has not changed")
	c.version++
	m.refreshPlan()
	assert.True(t, len(c.surplus) == 0 && len(c.moveSince) == 0 && len(c.moves) == 0)
}

func TestSubscriptionsAreUpToDateOnceTheLatestJoinIsReadBack(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(j *joinState)
		want   bool
	}{
		{"read back", func(*joinState) {}, true},
		{"in flight", func(j *joinState) { j.seq = 7 }, false},
		{"in flight, and refused", func(j *joinState) { j.seq, j.refused = 7, true }, false},
		{"lost", func(j *joinState) { j.repeat = true }, false},
		{"out of date", func(j *joinState) { j.latest.pinned = []lease.Key{part(7)} }, false},
		{"refused", func(j *joinState) { j.refused, j.repeat = true, true }, true},
	} {
		m, _, _ := settledMember(t, 1)
		c.change(&m.join)
		assert.Equal(t, c.want, m.joinIsCurrent(), c.name)
	}
}

func TestPendingJoinResolvesAsAcceptedLostOrRefused(t *testing.T) {
	for _, c := range []struct {
		name    string
		r       resolution
		joining bool
		seq     uint64 // the seq of the Join that is still in flight
		lost    bool
		refused bool
		own     uint64
	}{
		{"unresolved", resolution{seq: 4}, false, 5, false, false, 9},
		{"accepted", resolution{seq: 5}, false, 0, false, false, 9},
		{"lost", resolution{seq: 6}, false, 0, true, false, 9},
		{"refused", resolution{5, true}, false, 0, true, true, 9},
		{"first Join refused", resolution{5, true}, true, 0, true, true, 0},
	} {
		m, _, _ := settledMember(t, 1)
		if c.joining {
			m.stage = joining
		}
		m.join.seq, m.own.seq, m.claims.stale = 5, 9, false
		m.resolveJoin(c.r)
		assert.True(t, m.join.seq == c.seq && m.join.repeat == c.lost && m.join.refused == c.refused, c.name)
		assert.Equal(t, c.seq == 0, m.claims.stale, c.name)
		assert.Equal(t, c.own, m.own.seq, "%s: only a refused first Join resets the seq", c.name)
	}
}

func TestFastReclaimStopsWaitingOnceItsEvictIsAccepted(t *testing.T) {
	for seq, want := range map[uint64]challenge{4: {active: true, evict: 5}, 5: {}, 6: {active: true}} {
		m := memberWithPeers()
		m.challenge = challenge{active: true, evict: 5}
		m.resolveTakeOver(resolution{seq: seq})
		assert.Equal(t, want, m.challenge)
	}
}

func TestFastReclaimEvictsOnlyASilentSolePeerWithTheSameClientID(t *testing.T) {
	silent := func() *Member {
		m := memberWithPeers(&peer{ttl: 10 * time.Second})
		m.applyJoinSilently(m.detector.peers[0].id)
		m.claims.want.FastReclaim = true
		m.challenge = challenge{active: true, target: m.detector.peers[0].id, silent: challengeSilence, since: m.now}
		return m
	}
	m := silent()
	assert.Equal(t, m.now, m.takeOverDue())
	assert.Equal(t, Never, m.challengeHeartbeatDue())
	m.challenge.silent--
	assert.Equal(t, Never, m.takeOverDue())
	assert.NotEqual(t, Never, m.challengeHeartbeatDue())
	m.challenge.silent++
	m.pending.retryAt = m.now + 5
	assert.Equal(t, m.now+5, m.takeOverDue())
	m.takeOver(Now{Mono: m.now})
	assert.Empty(t, m.out.Appends)
	m.pending.retryAt = 0
	m.takeOver(Now{Mono: m.now})
	require.Len(t, m.out.Appends, 1)
	assert.True(t, m.out.Appends[0].Record.Evict.Takeover)
	assert.Equal(t, m.out.Appends[0].Record.Seq, m.challenge.evict)

	for name, change := range map[string]func(m *Member){
		"a third instance has the client ID":   func(m *Member) { m.detector.peers = append(m.detector.peers, &peer{id: instance("third")}) },
		"no peer":                              func(m *Member) { m.detector.peers = nil },
		"a different peer":                     func(m *Member) { m.detector.peers[0] = &peer{id: instance("third")} },
		"the target is not in the world state": func(m *Member) { m.challenge.target, m.detector.peers[0].id = instance("x"), instance("x") },
		"the target is parked":                 func(m *Member) { m.detector.peers[0].parked = true },
		"the target has another client ID":     func(m *Member) { m.detector.peers[0].client = "new" },
	} {
		m := silent()
		change(m)
		m.takeOver(Now{Mono: m.now})
		assert.Empty(t, m.out.Appends, name)
		assert.Equal(t, challenge{}, m.challenge, name)
	}
}
