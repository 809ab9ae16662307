package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func TestDrainedOffsetIsRaisedButNeverLowered(t *testing.T) {
	id := lease.TopicID{1}
	for _, c := range []struct {
		name string
		p    Position
		want []int64
	}{
		{"higher offset", Position{Key: part(1), TopicID: id, Next: 8}, []int64{5, 8}},
		{"unknown topic ID", Position{Key: part(1), Next: 8}, []int64{5, 8}},
		{"lower offset", Position{Key: part(1), TopicID: id, Next: 6}, []int64{5, 7}},
		{"another partition", Position{Key: part(2), TopicID: id, Next: 8}, []int64{5, 7}},
	} {
		q := claim{topicID: id, offsets: []Position{{Key: part(0), Next: 5}, {Key: part(1), Next: 7}}}
		q.advanceOffsets(c.p)
		assert.Equal(t, c.want, []int64{q.offsets[0].Next, q.offsets[1].Next}, c.name)
		assert.Len(t, q.offsets, 2)
	}
}

// With the drain's older epoch, an offset that has passed an election would look truncated to the successor.
func TestReleaseCarriesEachOffsetWithItsOwnLeaderEpoch(t *testing.T) {
	at := func(partition int32, next int64, reached int32) Position {
		return Position{Key: part(partition), Next: next, Reached: reached}
	}
	_, p := rangesOwner(t, Config{}, 0)
	c := &claim{offsets: []Position{at(0, 5, 1), at(1, 5, 2), at(2, 5, 3), at(3, 5, 4)}}
	c.advanceOffsets(at(1, 8, 6)) // a higher offset
	c.advanceOffsets(at(2, 5, 7)) // only a new epoch
	c.advanceOffsets(at(3, 4, 8)) // a lower offset, which is ignored
	r := p.m.releasedKey(lease.Key{Topic: "t", Partition: lease.WholeTopic}, c)
	assert.Equal(t, []int64{5, 8, 5, 5}, r.Next)
	assert.Equal(t, []int32{1, 6, 7, 4}, r.Reached)
}

// The world state treats any topic ID that it has not seen as the newest. Suppose that a heartbeat
// names the re-created topic's ID, and a Release then names the old ID from the time of the drain. No
// committed offset would ever be recorded again.
func TestATopicRecreatedAfterTheDrainKeepsItsNewID(t *testing.T) {
	old, recreated := lease.TopicID{1}, lease.TopicID{2}
	for name, test := range map[string]struct {
		whole bool
		stop  func(p *proc)
	}{
		"release":                  {false, func(p *proc) { p.want(want()) }},
		"release of a whole topic": {true, func(p *proc) { p.want(want()) }},
		"leave":                    {false, func(p *proc) { p.leave(false, 0) }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			interest, key := partitionsOfT(1), part(0)
			if interest.Whole = test.whole; test.whole {
				key.Partition = lease.WholeTopic
			}
			p := s.process("p", Config{}, want(interest))
			s.pass(3 * time.Second)
			epoch := p.keys[key].Epoch

			p.manualDrain = true
			p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindRelease || r.Kind == lease.KindLeave }
			test.stop(p)
			p.do(p.m.Drained(key, epoch, old, []Position{{Key: part(0), TopicID: old, Next: 5}}, p.clock(false)))
			p.do(p.m.Positions([]Position{{Key: part(0), Epoch: epoch, TopicID: recreated}}, lease.Load{}, p.clock(false)))
			p.do(p.m.Flush(p.clock(false)))
			s.pass(writeDelay + readDelay)
			require.True(t, p.holds(key))
			p.lose = nil
			s.until(time.Minute, "released", func() bool { return !p.holds(key) })

			progress, _ := p.log.World().Progress("t", 0)
			assert.Equal(t, recreated, progress.TopicID)
			assert.Zero(t, progress.Next)
		})
	}
}

// Until the owner has noticed on every partition that a topic was re-created, its claim of the whole
// topic can hold partitions with both the old and the new topic ID.
func TestADrainDoesNotRecordAnOffsetUnderAnotherTopicID(t *testing.T) {
	old, recreated := lease.TopicID{1}, lease.TopicID{2}
	whole := lease.Key{Topic: "t", Partition: lease.WholeTopic}
	interest := partitionsOfT(2)
	interest.Whole = true
	s := newScript(t)
	p := s.process("p", Config{}, want(interest))
	s.pass(3 * time.Second)

	p.manualDrain = true
	p.want(want())
	positions := []Position{{Key: part(0), TopicID: recreated}, {Key: part(1), TopicID: old, Next: 100}}
	p.do(p.m.Drained(whole, p.keys[whole].Epoch, recreated, positions, p.clock(false)))
	p.do(p.m.Flush(p.clock(false)))
	s.until(time.Second, "released", func() bool { return !p.holds(whole) })

	progress, _ := p.log.World().Progress("t", 0)
	assert.Equal(t, recreated, progress.TopicID)
	progress, _ = p.log.World().Progress("t", 1)
	assert.NotEqual(t, recreated, progress.TopicID, "the next owner would skip 100 messages of the new topic")
}

// The assignment does not yet reflect a Release that is in flight.
func TestMoveForBalanceWaitsForAReleaseInFlight(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	mv := policy.Move{Key: firstRunning(p), To: q.id}
	s.pass(20 * time.Second)
	p.m.claims.dueAt, p.m.claims.waiting = Never, false
	require.True(t, p.m.mayMove(mv))
	p.m.claims.releasing[part(9)] = 1
	assert.False(t, p.m.mayMove(mv))
	assert.Equal(t, Never, p.m.claims.dueAt, "no timer is needed, because the outcome of the Release triggers a reconcile")
	assert.False(t, p.m.claims.waiting)
	delete(p.m.claims.releasing, part(9))
	p.m.detector.byID[q.id].silent = 4 * time.Second
	assert.False(t, p.m.mayMove(mv))
	assert.True(t, p.m.claims.waiting, "the move should wait for the successor's renewal")
}

// Suppose that the later of two Releases is appended first, so the earlier one has no effect. Its
// partitions should then go where the current assignment says. But Releases that are still in flight
// under the previous assignment may be going to the same member, so a move for balance waits for them.
func TestRebalanceWaitsForReleasesFromAnOlderAssignment(t *testing.T) {
	for _, c := range []struct {
		name                    string
		underway, older, forced bool
		released                bool
	}{
		{"in flight under an older assignment", true, true, false, false},
		{"in flight under the same assignment", true, false, false, true},
		{"no Release in flight", false, true, false, true},
		{"forced move", true, true, true, true},
	} {
		s := newScript(t)
		p, q := balancedPair(s)
		s.pass(20 * time.Second)
		m, k := p.m, firstRunning(p)
		m.claims.moves[k] = policy.Move{Key: k, From: p.id, To: q.id, Forced: c.forced}
		m.claims.byKey[k].phase, m.claims.ready[k] = drained, true
		m.claims.releaseVersion = m.claims.version
		if c.older {
			m.claims.releaseVersion--
		}
		if c.underway {
			m.claims.releasing[part(9)] = 1
		}
		m.release(p.clock(false))
		assert.Equal(t, !c.released, m.claims.ready[k], c.name)
		assert.Equal(t, c.released, m.claims.releasing[k] != 0, c.name)
		assert.Equal(t, !c.underway || !c.older, m.claims.releaseVersion == m.claims.version, c.name)
	}
}

// A member does not get back a partition that it released as unfit, even if the new owner releases it normally.
func TestSuccessorIsNeverAMemberThatGaveThePartitionUpAsStalled(t *testing.T) {
	s := newScript(t)
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "balance", func() bool { return p.numRunning() == 1 && q.numRunning() == 1 })
	s.pass(5 * time.Second)
	k := firstRunning(q)
	require.Equal(t, p.id, q.m.successor(k, false))
	q.do(q.m.ReleaseStalled(k, q.keys[k].Epoch, q.clock(false)))
	s.until(time.Second, "the unfit release to p", func() bool { return p.delivers(k) })
	require.True(t, p.log.World().Unfit(q.id, k))
	assert.True(t, p.m.successor(k, true).IsZero())
	assert.True(t, p.m.successor(k, false).IsZero())
	other := part(1 - k.Partition)
	assert.Equal(t, q.id, p.m.successor(other, true), "the mark applies to only one partition")
}

func TestReleasePrefersTheTopicIDThatTheWorldStateHasNotSeen(t *testing.T) {
	m, _, _ := settledMember(t, 4)
	old, fresh, none := lease.TopicID{1}, lease.TopicID{2}, lease.TopicID{}
	l, _ := m.world().Lease(part(1))
	m.applySilently(lease.Record{Kind: lease.KindHeartbeat, Instance: m.cfg.Instance, Seq: m.own.seq + 1, Heartbeat: lease.Heartbeat{
		Topics: []lease.TopicProgress{{Topic: "t", TopicID: old, Partitions: []int32{1}, Epochs: []int64{l.Epoch}, Next: []int64{5}}}}})
	known, _ := m.world().Progress("t", 1)
	require.Equal(t, old, known.TopicID)
	for _, c := range []struct {
		ids  []lease.TopicID // the topic IDs of partitions 0, 1, ...
		want lease.TopicID
	}{
		{nil, none},
		{[]lease.TopicID{none}, none},
		{[]lease.TopicID{old}, old},
		{[]lease.TopicID{fresh, fresh}, fresh},
		{[]lease.TopicID{none, old}, old},
		{[]lease.TopicID{old, none}, old},
		{[]lease.TopicID{old, old, none}, old},
		{[]lease.TopicID{fresh, old}, fresh},
		{[]lease.TopicID{old, fresh}, fresh},
		{[]lease.TopicID{old, none, fresh}, fresh},
	} {
		var ps []Position
		for i, id := range c.ids {
			ps = append(ps, Position{Key: part(int32(i)), TopicID: id})
		}
		assert.Equal(t, c.want, m.topicIDOf(ps), c.ids)
	}
}

func TestOffsetsNotYetReadBackAreListedInPartitionOrder(t *testing.T) {
	m := memberWithPeers()
	whole := lease.Key{Topic: "t", Partition: lease.WholeTopic}
	for i := range int32(9) {
		m.heartbeat.dirty[part(i)] = &progress{Key: part(i), Epoch: 5, Next: int64(i)}
	}
	m.heartbeat.dirty[part(9)] = &progress{Key: part(9), Epoch: 4}
	m.heartbeat.dirty[lease.Key{Topic: "u"}] = &progress{Key: lease.Key{Topic: "u"}, Epoch: 5}
	ps := m.unconfirmedPositions(whole, 5)
	require.Len(t, ps, 9)
	for i, p := range ps {
		assert.Equal(t, part(int32(i)), p.Key)
	}
	assert.Equal(t, []Position{{Key: part(3), Epoch: 5, Next: 3}}, m.unconfirmedPositions(part(3), 5))
}

// drainedMember returns a member whose first partition is drained, and that has nothing else to do.
func drainedMember(t *testing.T) (m *Member, k lease.Key, now Now) {
	m, _, now = settledMember(t, 2)
	k = part(0)
	m.claims.byKey[k].phase = drained
	m.claims.ready[k] = true
	m.out = Output{}
	return m, k, now
}

func TestDrainedPartitionResumesIfItNoLongerHasToMove(t *testing.T) {
	m, k, now := drainedMember(t)
	epoch := m.claims.byKey[k].epoch
	m.release(now)
	assert.Empty(t, m.out.Appends)
	assert.Equal(t, []Action{{Kind: Resume, Key: k, Epoch: epoch}}, m.out.Actions)
	assert.Empty(t, m.claims.ready)
	assert.Equal(t, running, m.claims.byKey[k].phase)
}

func TestReleaseWaitsForAPendingJoinUnlessThePartitionIsUnprocessable(t *testing.T) {
	for _, c := range []struct {
		name           string
		settled, leave bool
		released       bool
	}{
		{"unfit, Join is current", true, false, true},
		{"unfit, Join is not current", false, false, true},
		{"leaving, Join is not current", false, true, false},
		{"leaving, Join is current", true, true, true},
	} {
		m, k, now := drainedMember(t)
		m.leaving.active = c.leave
		m.join.latest = m.desiredJoin()
		q := m.claims.byKey[k]
		q.unfit, q.unconditional = !c.leave, true
		m.join.repeat = !c.settled
		m.release(now)
		assert.Equal(t, c.released, len(m.out.Appends) == 1, c.name)
		assert.Equal(t, !c.released, m.claims.ready[k], c.name)
	}
}

func TestPendingReleaseResolvesAsAcceptedOrWithoutEffect(t *testing.T) {
	for _, c := range []struct {
		name     string
		seq      uint64
		lost     bool
		run      bool
		underway bool
		ready    bool
		released bool
	}{
		{"unresolved", 4, false, true, true, false, false},
		{"accepted", 5, false, true, false, false, true},
		{"no effect", 6, false, true, false, true, false},
		{"no effect, and the lease was lost meanwhile", 6, true, false, false, false, false},
	} {
		m, k, _ := drainedMember(t)
		q := m.claims.byKey[k]
		delete(m.claims.ready, k)
		q.release, q.lost, m.claims.releasing[k], m.claims.stale = 5, c.lost, 5, false
		m.resolveReleases(resolution{seq: c.seq})
		assert.Equal(t, c.run, m.claims.byKey[k] != nil, c.name)
		assert.Equal(t, c.underway, m.claims.releasing[k] != 0, c.name)
		assert.Equal(t, c.ready, m.claims.ready[k], c.name)
		assert.Equal(t, c.released, q.released, c.name)
		assert.Equal(t, c.underway, q.release != 0, c.name)
		assert.Equal(t, !c.underway, m.claims.stale, c.name)
	}
}

func TestLeaveCarriesWhatFitsAndEarlierRecordsCarryTheRest(t *testing.T) {
	kinds := func(m *Member) (kinds []lease.Kind) {
		for _, a := range m.out.Appends {
			kinds = append(kinds, a.Record.Kind)
		}
		return kinds
	}
	for _, c := range []struct {
		name   string
		keys   int32 // the number of partitions that have an offset
		fit    int   // how many of them fit in one record
		keep   bool
		before []lease.Kind
		last   int // the number of partitions in the Leave
	}{
		{"no offsets", 0, 9, false, nil, 0},
		{"no offsets, with keep", 0, 9, true, nil, 0},
		{"all fit", 3, 9, false, nil, 3},
		{"all fit, with keep", 3, 9, true, nil, 3},
		{"two records", 2, 1, false, []lease.Kind{lease.KindRelease}, 1},
		{"three records", 3, 1, false, []lease.Kind{lease.KindRelease, lease.KindRelease}, 1},
		{"too many, with keep", 3, 2, true, []lease.Kind{lease.KindHeartbeat}, 0},
	} {
		m, _, now := settledMember(t, 4)
		m.leaving = leaveRequest{active: true, keep: c.keep}
		for i := range c.keys {
			m.claims.byKey[part(i)].offsets = []Position{{Key: part(i), Next: 7}}
		}
		m.own.maxSize = c.fit * (topicSize + keySize + 1 + positionSize)
		m.out = Output{}
		seq := m.own.seq + uint64(len(c.before)) + 1
		assert.Equal(t, seq, m.writeLeave(now), c.name)
		assert.Equal(t, append(c.before, lease.KindLeave), kinds(m), c.name)
		for i := range c.before {
			if !c.keep {
				assert.Len(t, m.out.Appends[i].Record.Release.Keys, 1, c.name)
			}
		}
		assert.Len(t, m.out.Appends[len(c.before)].Record.Release.Keys, c.last, c.name)
	}
}

func TestLeaveWaitsForTheRetryBackoff(t *testing.T) {
	m, _, _ := settledMember(t, 1)
	assert.Equal(t, Never, m.leaveDue())
	m.leaving = leaveRequest{active: true, keep: true}
	assert.Equal(t, m.now, m.leaveDue())
	m.pending.retryAt = m.now + 5
	assert.Equal(t, m.now+5, m.leaveDue())
	m.leaving.seq = 3
	assert.Equal(t, Never, m.leaveDue())
}

func TestLeaveCancelsAPendingFastReclaim(t *testing.T) {
	m, _, now := settledMember(t, 1)
	m.challenge = challenge{active: true, target: instance("other"), since: m.now}
	m.Leave(false, 0, now)
	assert.Equal(t, challenge{}, m.challenge)
}
