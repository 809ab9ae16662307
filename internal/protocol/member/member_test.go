package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func TestConfigAppliesDefaultsAndClampsTheTTL(t *testing.T) {
	for given, want := range map[time.Duration]time.Duration{
		0: 10 * time.Second, -1: 10 * time.Second, 1: lease.MinTTL, lease.MinTTL: lease.MinTTL, 20 * time.Second: 20 * time.Second, 1000 * time.Hour: lease.MaxTTL,
	} {
		m := New(Config{TTL: given}, emptyShared(), Now{})
		assert.Equal(t, want, m.cfg.TTL, given)
		assert.Equal(t, 2*time.Second, m.cfg.Heartbeat)
		assert.Equal(t, time.Second, m.cfg.CommitInterval)
		assert.Equal(t, 512<<10, m.own.maxSize)
	}
	m := New(Config{Heartbeat: 3, CommitInterval: 4, MaxReleaseBytes: 5}, emptyShared(), Now{})
	assert.True(t, m.cfg.Heartbeat == 3 && m.cfg.CommitInterval == 4 && m.own.maxSize == 5)
}

// Callers read the clock before they take the lock, so a call may pass an earlier time than the previous call.
func TestCallWithAnEarlierTimeUsesTheLatestTime(t *testing.T) {
	m, log, now := settledMember(t, 1)
	at := m.now
	back := now
	back.Mono -= 5 * ms
	out := m.Flush(back)
	require.Len(t, out.Appends, 1)
	assert.Equal(t, at, m.own.sent[len(m.own.sent)-1].started.Mono)
	rec := out.Appends[0].Record
	rec.Offset = m.world().Last() + 1
	events, _ := log.Take(&rec, nil, nil)
	m.own.readAt = 0
	m.Step(events, back)
	assert.Equal(t, at, m.own.readAt)

	out = m.Flush(now)
	out = m.Rejected(out.Appends[0].Record.Seq, back)
	require.Len(t, out.Appends, 1, "an empty heartbeat")
	assert.Equal(t, at, m.own.sent[len(m.own.sent)-1].started.Mono)
}

func TestDeferredReleaseRequestsAnImmediateTick(t *testing.T) {
	m, _, now := settledMember(t, 1)
	require.Greater(t, m.nextWake(), m.now)
	m.claims.deferRelease = true
	assert.Equal(t, m.now, m.nextWake())
	assert.Greater(t, m.Tick(now).Wake, m.now)
}

func TestOverdueReadBackEndsWhenThatRecordOrALaterOneIsRead(t *testing.T) {
	for seq, overdue := range map[uint64]uint64{4: 5, 5: 0, 6: 0} {
		m := memberWithPeers()
		m.own.overdue, m.claims.stale = 5, false
		m.readBack(seq, Now{Mono: m.now})
		assert.Equal(t, overdue, m.own.overdue)
		assert.Equal(t, overdue == 0, m.claims.stale, "a reconcile is needed to write what was held back")
	}
}

func TestRecordNotReadBackHalfATTLAfterItsAckIsReportedOverdue(t *testing.T) {
	m := memberWithPeers()
	m.own.sent = []sentRecord{{seq: 3, acked: -1}, {seq: 4, acked: m.now - 5*time.Second + 1}, {seq: 5, acked: m.now - 5*time.Second}, {seq: 6, acked: m.now - 6*time.Second}}
	m.checkReadBack()
	assert.Equal(t, uint64(5), m.own.overdue)
	assert.Equal(t, []Notice{{Kind: ReadBackOverdue}}, m.out.Notices)
	assert.True(t, m.out.Reopen)

	m = memberWithPeers()
	m.now = 5 * time.Second
	m.own.sent = []sentRecord{{seq: 4}}
	m.checkReadBack()
	assert.Equal(t, uint64(4), m.own.overdue, "an acknowledgement at time zero counts")
}

func TestRepeatedAcknowledgementKeepsTheTimeOfTheFirst(t *testing.T) {
	m := memberWithPeers()
	m.own.sent = []sentRecord{{seq: 3, acked: -1}, {seq: 4, acked: 0}, {seq: 5, acked: m.now - 1}, {seq: 6, acked: -1}}
	for seq := range uint64(6) {
		m.Acked(seq, Now{Mono: m.now})
	}
	var acked []time.Duration
	for _, s := range m.own.sent {
		acked = append(acked, s.acked)
	}
	assert.Equal(t, []time.Duration{m.now, 0, m.now - 1, -1}, acked)
}

func TestRoundTripIsAMovingAverageThatStartsAtTheFirstSample(t *testing.T) {
	m := memberWithPeers()
	for _, c := range []struct{ sample, trip time.Duration }{{80 * ms, 80 * ms}, {160 * ms, 90 * ms}, {-time.Second, 90*ms - 90*ms/8}} {
		m.measureRoundTrip(c.sample)
		assert.Equal(t, c.trip, m.own.roundTrip)
	}
	m.own.roundTrip = 0
	m.measureRoundTrip(time.Hour)
	assert.Equal(t, m.interval, m.own.roundTrip, "at most an interval")
}

func TestSentRecordListIsCappedAndRecordSizeLimitHasAFloor(t *testing.T) {
	assert.Equal(t, 128, maxSent)
	assert.Equal(t, 4<<10, minRecordSize)
	m := memberWithPeers()
	for range 200 {
		m.write(lease.Record{Kind: lease.KindClaim}, Now{Mono: m.now})
	}
	require.Len(t, m.own.sent, 128)
	assert.Equal(t, m.own.seq, m.own.sent[127].seq)
	m.own.maxSize = 5000
	m.Rejected(m.own.seq, Now{Mono: m.now})
	assert.Equal(t, 4096, m.own.maxSize)
}

func TestRecordSplittingStartsANewPartBeforeTheSizeLimitIsExceeded(t *testing.T) {
	self := func(n int) int { return n }
	for _, c := range []struct {
		list []int
		want [][]int
	}{
		{nil, nil},
		{[]int{10}, [][]int{{10}}},
		{[]int{11}, [][]int{{11}}},
		{[]int{4, 6}, [][]int{{4, 6}}},
		{[]int{4, 7}, [][]int{{4}, {7}}},
		{[]int{11, 11, 1}, [][]int{{11}, {11}, {1}}},
		{[]int{1, 11, 5, 5, 1}, [][]int{{1}, {11}, {5, 5}, {1}}},
	} {
		assert.Equal(t, c.want, split(c.list, 10, self))
	}
	assert.Equal(t, topicSize+keySize+3+2*positionSize, sizeOf(lease.ReleasedKey{Key: lease.Key{Topic: "abc"}, Partitions: []int32{1, 2}}))
}

func TestHeartbeatPacksAsManyOffsetsAsFitAndAtLeastOne(t *testing.T) {
	m := memberWithPeers()
	list := []*progress{{Key: part(0)}, {Key: part(1)}, {Key: part(2)}}
	for bound, want := range map[int]int{
		0: 1, topicSize + 1 + 2*positionSize - 1: 1, topicSize + 1 + 2*positionSize: 2, topicSize + 1 + 3*positionSize - 1: 2, topicSize + 1 + 3*positionSize: 3,
	} {
		m.own.maxSize = bound
		_, rest := m.pack(list)
		assert.Len(t, rest, 3-want, bound)
	}
}

func TestFirstHeartbeatIntervalHasJitter(t *testing.T) {
	m := memberWithPeers()
	m.cfg.Seed, m.heartbeat.jitter = 1, 0
	m.startHeartbeats()
	assert.GreaterOrEqual(t, m.heartbeat.jitter, time.Duration(900))
	assert.LessOrEqual(t, m.heartbeat.jitter, time.Duration(1100))
	assert.Equal(t, m.now+m.interval/8, m.heartbeat.second)
}

func TestMemberHeartbeatsAtOnceOnlyIfTheMachineWasSuspended(t *testing.T) {
	sec := time.Second
	for _, c := range []struct {
		name             string
		mono, wall, boot time.Duration // time left until the lease deadline on each clock
		awake            bool
	}{
		{"time is left on all clocks", 1, 1, 1, false},
		{"the wall clock has run ahead", 1, 0, 1, true},
		{"the boot clock has run ahead", 1, 1, 0, true},
		{"the deadline has just passed normally", 0, -sec, 1, false},
		{"the deadline passed long ago", -sec, -sec, -sec, false},
	} {
		m := memberWithPeers()
		now := Now{Mono: m.now, Wall: 1000 * time.Hour, Boot: 7 * time.Hour}
		m.own.deadline = Now{Mono: now.Mono + c.mono, Wall: now.Wall + c.wall, Boot: now.Boot + c.boot}
		m.renewAfterSuspend(now)
		want := Never
		if c.awake {
			want = m.now
		}
		assert.Equal(t, want, m.heartbeat.extraAt, c.name)
	}
}

func TestOwnJoinTriggersAReconcileAndCountsAsAMembershipChange(t *testing.T) {
	m := memberWithPeers()
	m.stage, m.claims.stale, m.detector.changedAt = joining, false, 0
	m.join.first.Seq = 1
	m.ownJoinRead(Now{Mono: m.now})
	assert.Equal(t, joined, m.stage)
	assert.True(t, m.claims.stale)
	assert.Equal(t, m.now, m.detector.changedAt)
	m.claims.stale, m.detector.changedAt = false, 0
	m.ownJoinRead(Now{Mono: m.now})
	assert.False(t, m.claims.stale, "only the first Join has this effect")
	assert.Zero(t, m.detector.changedAt)
}

func TestOwnRecordCountsAsRefusedOnlyIfAllOfItWasIgnored(t *testing.T) {
	for _, c := range []struct {
		name    string
		author  lease.InstanceID
		key     lease.Key
		refused bool
	}{
		{"our record", instance("me"), lease.Key{}, true},
		{"one key of our record", instance("me"), part(1), false},
		{"another member's record", instance("a"), lease.Key{}, false},
	} {
		m := memberWithPeers()
		m.own.sent = []sentRecord{{seq: 7, kind: lease.KindClaim, acked: -1}}
		m.read([]lease.Event{{Kind: lease.Ignored, Author: c.author, Key: c.key, Seq: 7, Reason: lease.TooMany}}, Now{Mono: m.now})
		assert.Equal(t, c.refused, len(m.own.sent) == 0, c.name)
	}
}

func TestEventsAfterTheMembersEndAreIgnored(t *testing.T) {
	for _, last := range []lease.Event{
		{Kind: lease.Left, Instance: instance("me")},
		{Kind: lease.Parked, Instance: instance("me")},
		{Kind: lease.Evicted, Instance: instance("me"), By: instance("a")},
		{Kind: lease.Rebased},
		{Kind: lease.Newer},
	} {
		m := memberWithPeers()
		m.leaving.active = true
		out := m.Step([]lease.Event{last, {Kind: lease.Evicted, Instance: instance("me"), By: instance("b")}, last, {Kind: lease.Newer}}, Now{Mono: m.now})
		assert.Equal(t, last.Kind != lease.Left && last.Kind != lease.Parked, out.Ended, last.Kind)
		assert.Equal(t, !out.Ended, out.Left, last.Kind)
		if out.Ended {
			assert.Len(t, out.Notices, 1, last.Kind)
		}
		assert.Equal(t, ended, m.stage)
	}
}

func TestInstanceMissingFromTheWorldStateIsNotAddedAsAPeer(t *testing.T) {
	m := memberWithPeers()
	m.peerJoined(instance("x"), Now{Mono: m.now})
	assert.Empty(t, m.detector.peers)
}

// A member that has joined heartbeats at once if another instance joins with its client ID, to show
// that it is alive. A member that is still joining does not.
func TestJoiningMemberDoesNotHeartbeatWhenItsClientIDJoinsAgain(t *testing.T) {
	m := memberWithPeers()
	m.stage = joining
	m.challenge = challenge{active: true, target: instance("a")}
	m.sameClientJoined(instance("b"), nil)
	assert.Equal(t, Never, m.heartbeat.extraAt)
	assert.Empty(t, m.out.Notices)
	m.stage = joined
	m.sameClientJoined(instance("b"), nil)
	assert.Equal(t, m.now, m.heartbeat.extraAt)
	assert.Equal(t, []Notice{{Kind: ClientInUse, Other: instance("b")}}, m.out.Notices, "only b is known to be running; nothing is known about the earlier instance")
}

func TestReservedPartitionsAreClaimedOnlyOnceTheLatestJoinIsReadBack(t *testing.T) {
	s := newScript(t)
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(3)))
	s.pass(3 * time.Second)
	old.leave(true, time.Minute)
	s.until(time.Second, "parked", func() bool { return old.left })
	p := s.process("new", Config{Client: "c"}, Wanted{})
	s.pass(time.Second)
	m := p.m
	require.NotNil(t, m.claims.plan)
	require.True(t, m.joinIsCurrent())
	assert.Empty(t, m.parkedKeys(), "the member subscribes to nothing")
	m.claims.want.Interests = []lease.Interest{partitionsOfT(3)}
	require.False(t, m.joinIsCurrent())
	assert.Empty(t, m.parkedKeys(), "the subscription is not in a Join yet")
	m.join.latest = m.desiredJoin()
	assert.Len(t, m.parkedKeys(), 3)
}

func TestCanonicalEncodingShowsClockDriftOnlyForRecentTimes(t *testing.T) {
	const sec = time.Second
	for _, c := range []struct {
		name  string
		n     Now
		spans []time.Duration
		never bool
	}{
		{"never", Now{}, nil, true},
		{"in step", Now{Mono: 95 * sec, Wall: 1095 * sec, Boot: 295 * sec}, []time.Duration{0, 0}, false},
		{"apart", Now{Mono: 95 * sec, Wall: 1096 * sec, Boot: 297 * sec}, []time.Duration{sec, 2 * sec}, false},
		{"ahead", Now{Mono: 112 * sec, Wall: 1111 * sec, Boot: 0}, []time.Duration{-sec}, false},
		{"just within the horizon", Now{Mono: 90*sec + 1, Wall: 1090*sec + 1, Boot: 0}, []time.Duration{0}, false},
		{"long past", Now{Mono: 90 * sec, Wall: 1, Boot: 1}, nil, false},
	} {
		e := encoder{now: 100 * sec, horizon: 10 * sec, tick: Now{Mono: 98 * sec, Wall: 1098 * sec, Boot: 298 * sec}}
		e.stamp(c.n)
		want := encoder{now: e.now, horizon: e.horizon}
		want.time(c.n.Mono)
		want.bit(c.never, c.n.Boot == 0)
		want.span(c.spans...)
		assert.Equal(t, want.b, e.b, c.name)
	}
	m := Member{shared: emptyShared()}
	before := string(m.AppendBinary(nil, 0, 2*Never, 1))
	m.lastTick.Boot = 1
	assert.NotEqual(t, before, string(m.AppendBinary(nil, 0, 2*Never, 1)), "the encoding must show whether the boot clock was ever read")
}

// A candidate may claim a free partition once each candidate ahead of it has had its turn, no matter
// when it first checks.
func TestMemberMayClaimOnceEachMemberAheadHasHadItsTurn(t *testing.T) {
	k := part(0)
	for round := range 12 {
		shared := emptyShared()
		shared.Planner = &policy.Planner{}
		m := New(Config{Instance: instance("me"), TTL: 10 * time.Second}, shared, Now{Mono: time.Hour})
		names := []lease.InstanceID{m.cfg.Instance}
		for i := range 4 {
			names = append(names, instance(string([]byte{byte('a' + round), byte('0' + i)})))
		}
		for _, id := range append(names, instance("idle")) {
			join := lease.Join{Client: "o", TTL: 10 * time.Second, Interests: []lease.Interest{partitionsOfT(1)}}
			if id == instance("idle") {
				join.Interests = nil
			}
			m.applySilently(lease.Record{Kind: lease.KindJoin, Instance: id, Seq: 1, Join: join})
		}
		m.claims.plan = shared.Planner.Plan(m.world())
		for _, id := range names {
			m.cfg.Instance = id
			turn := m.claims.plan.TurnOf(k, id)
			for begun := range 6 {
				for _, d := range []time.Duration{0, minTurn - 1} {
					m.pending.free = map[lease.Key]freeKey{k: {m.now - time.Duration(begun)*minTurn - d, 1}}
					assert.Equal(t, begun >= max(turn, 1), m.isOurTurn(k), "turn %d, after %d turns have passed", turn, begun)
				}
			}
		}
		m.cfg.Instance, _ = m.claims.plan.Claimant(k, 0)
		m.pending.free[k] = freeKey{m.now, 0}
		assert.True(t, m.isOurTurn(k), "the first candidate claims at once")
		m.pending.requested[k] = 4
		assert.False(t, m.isOurTurn(k), "a Claim is already in flight")
		delete(m.pending.requested, k)
		m.pending.free[k] = freeKey{m.now, -1}
		assert.False(t, m.isOurTurn(k), "the member has no turn")
		m.cfg.Instance = instance("idle")
		m.pending.free[k] = freeKey{m.now - time.Hour, 1}
		assert.False(t, m.isOurTurn(k), "a member without a subscription turns out to have no turn")
		assert.Equal(t, -1, m.pending.free[k].turn)
	}
}

func TestMaximumCountsOnlyPartitionsOfItsSubscription(t *testing.T) {
	m := memberWithPeers()
	most := partitionsOfT(8)
	most.Max = 3
	u := lease.TopicInterest{Topic: "u", Partitions: 4}
	m.Want(want(most, lease.Interest{Topics: []lease.TopicInterest{u}}), Now{Mono: m.now})
	m.claims.pinned[part(7)] = true
	m.pending.requested = map[lease.Key]uint64{part(0): 1, part(7): 1, {Topic: "u"}: 1, {Topic: "x"}: 1}
	assert.Equal(t, room{0: 2}, m.room())
}

func TestCanonicalEncodingIncludesTheAcknowledgementTime(t *testing.T) {
	form := func(acked time.Duration) int {
		var e encoder
		e.grain = 1
		e.own(&ownRecords{sent: []sentRecord{{acked: acked}}})
		return len(e.b)
	}
	assert.Equal(t, form(-1)+8, form(0))
	assert.Equal(t, form(0), form(1))
}
