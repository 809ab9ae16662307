package member

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// balancedPair starts two processes, and waits until each owns two of four partitions.
func balancedPair(s *script) (p, q *proc) {
	p = s.process("p", Config{}, want(partitionsOfT(4)))
	s.pass(5 * time.Second)
	q = s.process("q", Config{}, want(partitionsOfT(4)))
	s.until(5*time.Second, "balance", func() bool { return p.numRunning() == 2 && q.numRunning() == 2 })
	s.pass(3 * time.Second)
	return p, q
}

// firstRunning returns the first partition that p has a claim on.
func firstRunning(p *proc) lease.Key { return p.m.Running()[0] }

func TestHandoverSuccessorStartsAtTheExactNextOffset(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(time.Second)
	p.commit(part(0), 41)
	p.commit(part(1), 42)
	p.manualDrain = true
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "a drain", func() bool { return p.did(Drain, part(0)) || p.did(Drain, part(1)) })
	k := part(0)
	other := part(1)
	if p.did(Drain, part(1)) {
		k, other = other, k
	}
	assert.False(t, p.delivers(k), "a draining partition must not be delivered")
	assert.True(t, p.delivers(other), "the other partition must not pause")
	s.pass(3 * time.Second)
	require.Empty(t, p.recordsOf(lease.KindRelease), "the Release must wait for the messages in flight")
	p.done[k] = 50
	p.drained(k)
	require.Len(t, p.recordsOf(lease.KindRelease), 1)
	r := p.recordsOf(lease.KindRelease)[0].Release
	assert.Equal(t, lease.Release{Successor: q.id, Keys: []lease.ReleasedKey{
		{Key: k, Epoch: p.keys[k].Epoch, Partitions: []int32{k.Partition}, Next: []int64{50}},
	}}, r)
	assert.False(t, p.delivers(k))
	s.pass(writeDelay + readDelay)
	assert.True(t, q.delivers(k), "the successor should deliver as soon as it reads the Release")
	assert.EqualValues(t, 50, q.done[k])
	assert.True(t, p.did(Finish, k))
	assert.False(t, p.did(Stop, k))
}

func TestWholeTopicsAreHandedOverWithAllTheirOffsets(t *testing.T) {
	s := newScript(t)
	whole := lease.Interest{Whole: true, Topics: []lease.TopicInterest{{Topic: "t", Partitions: 3}}}
	p := s.process("p", Config{}, want(whole))
	s.pass(time.Second)
	key := lease.Key{Topic: "t", Partition: lease.WholeTopic}
	require.True(t, p.delivers(key))
	p.manualDrain = true
	e := p.keys[key].Epoch
	p.do(p.m.Positions([]Position{{Key: part(1), Epoch: e, Next: 5}}, lease.Load{}, p.clock(false)))
	q := s.process("q", Config{}, want(whole))
	s.pass(3 * time.Second)
	require.Equal(t, 0, q.numRunning(), "one topic, one owner")
	w, _ := p.log.World().Progress("t", 1)
	require.EqualValues(t, 5, w.Next)
	p.leave(false, 0)
	require.True(t, p.did(Drain, key))
	p.do(p.m.Drained(key, e, lease.TopicID{9}, []Position{{Key: part(2), Next: 8}, {Key: part(0), Next: 6}, {Key: part(1), Next: 7}}, p.clock(false)))
	s.until(time.Second, "left", func() bool { return p.left })
	s.pass(ms)
	assert.True(t, q.delivers(key))
	for i, next := range []int64{6, 7, 8} {
		w, _ := q.log.World().Progress("t", int32(i))
		assert.Equal(t, next, w.Next)
	}
}

func TestRebalanceWaitsForStableMembership(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.pass(400 * ms)
	require.GreaterOrEqual(t, p.log.World().Instance(q.id).Seq, uint64(3))
	r := s.process("r", Config{}, want()) // changes the membership, but subscribes to nothing
	s.pass(400 * ms)
	require.Empty(t, p.recordsOf(lease.KindRelease))
	r.want(Wanted{Pinned: []lease.Key{part(9)}}) // a member's later Join also counts as a change
	joined := s.now + writeDelay + readDelay
	s.until(5*time.Second, "a drain", func() bool { return len(p.actions) > 2 })
	assert.Equal(t, joined+500*ms, p.timesOf(lease.KindRelease)[0], "the Release should follow a quarter of an interval after the last Join")
}

func TestRebalanceWaitsAtMostFourIntervalsForStableMembership(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	wanted := s.now + writeDelay + readDelay
	for len(p.recordsOf(lease.KindRelease)) == 0 && s.now < wanted+20*time.Second {
		x := s.process(string(rune('A'+len(s.procs))), Config{}, want())
		s.pass(150 * ms)
		x.leave(false, 0)
		s.pass(150 * ms)
	}
	require.NotEmpty(t, p.recordsOf(lease.KindRelease))
	assert.Equal(t, wanted+8*time.Second, p.timesOf(lease.KindRelease)[0])
	assert.Equal(t, q.id, p.recordsOf(lease.KindRelease)[0].Release.Successor)
}

func TestRebalanceWaitsForAnEligibleSuccessor(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.pass(writeDelay + readDelay + writeDelay) // long enough for the new member to write its Join and its first heartbeat
	q.silent = true
	s.pass(4 * time.Second)
	require.EqualValues(t, 2, p.log.World().Instance(q.id).Seq)
	require.Empty(t, p.recordsOf(lease.KindRelease), "the successor needs a seq of at least 3")
	q.release()
	s.pass(50 * ms)
	require.Len(t, p.recordsOf(lease.KindRelease), 1)

	s = newScript(t)
	p = s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	q = s.process("q", Config{}, want(partitionsOfT(2)))
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindRelease }
	s.pass(300 * ms)
	require.EqualValues(t, 3, p.log.World().Instance(q.id).Seq)
	require.True(t, p.m.isEligible(q.id))
	q.silent = true
	s.pass(3 * time.Second)
	require.True(t, p.m.isEligible(q.id))
	s.pass(3 * time.Second)
	assert.False(t, p.m.isEligible(q.id), "the successor must have renewed within two intervals")
}

func TestLeaveHandsOverAtOnceEvenToAMemberThatHasJustJoined(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.pass(writeDelay + readDelay)
	require.EqualValues(t, 1, p.log.World().Instance(q.id).Seq)
	p.leave(false, 0)
	s.until(time.Second, "left", func() bool { return p.left })
	s.pass(readDelay)
	assert.Equal(t, 2, q.numRunning())
}

func TestUnsubscribeWritesAJoinBeforeTheRelease(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	n := len(p.written)
	p.manualDrain = true
	p.want(want())
	for k := range p.keys {
		assert.False(t, p.delivers(k), "the drain should start at once")
	}
	require.Equal(t, []lease.Kind{lease.KindJoin}, p.kinds(n))
	assert.Empty(t, p.written[n].Join.Interests)
	p.drained(p.m.Running()[0])
	p.drained(p.m.Running()[1])
	require.Equal(t, []lease.Kind{lease.KindJoin}, p.kinds(n), "the Release must wait until the Join is read back")
	s.pass(writeDelay + readDelay)
	require.Equal(t, []lease.Kind{lease.KindJoin, lease.KindRelease}, p.kinds(n), "several partitions share one Release")
	assert.Equal(t, q.id, p.written[n+1].Release.Successor)
	s.pass(writeDelay + readDelay)
	assert.Equal(t, 4, q.numRunning())
	assert.Zero(t, p.numRunning())
	s.pass(10 * time.Second)
	assert.Equal(t, 4, q.numRunning())
}

// A committed offset can advance while a drained partition waits for its Release, for example over
// offsets without messages at the end of the partition. No record may carry a lower offset than an
// earlier record did.
func TestReleaseCarriesAnOffsetReportedAfterTheDrain(t *testing.T) {
	s := newScript(t)
	p, _ := balancedPair(s)
	p.manualDrain = true
	n := len(p.written)
	p.want(want())
	k := firstRunning(p)
	p.done[k] = 114
	p.drained(k)
	require.Equal(t, []lease.Kind{lease.KindJoin}, p.kinds(n), "the Release must wait until the Join is read back")
	p.commit(k, 120)
	p.commit(k, 117) // a stale report, collected before the previous one
	s.pass(writeDelay + readDelay)
	require.Equal(t, lease.KindRelease, p.written[len(p.written)-1].Kind)
	r := p.written[len(p.written)-1].Release.Keys[0]
	assert.Equal(t, k, r.Key)
	assert.Equal(t, []int64{120}, r.Next)
}

func TestEachSuccessorGetsItsOwnRelease(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(4)))
	s.pass(3 * time.Second)
	q := s.process("q", Config{}, want())
	r := s.process("r", Config{}, want())
	s.pass(3 * time.Second)
	q.want(want(partitionsOfT(4)))
	r.want(want(partitionsOfT(4)))
	p.want(want())
	s.pass(time.Second)
	assert.Len(t, p.recordsOf(lease.KindRelease), 2)
	assert.Equal(t, 2, q.numRunning())
	assert.Equal(t, 2, r.numRunning())
}

// If a topic is re-created while it is being released, its partitions can have two different topic IDs.
func TestAReleaseNamesOneIDOfEachTopic(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(4)))
	s.pass(3 * time.Second)
	old, fresh := lease.TopicID{1}, lease.TopicID{2}
	p.manualDrain = true
	p.want(want())
	for i, id := range []lease.TopicID{old, fresh, old, fresh} {
		k := part(int32(i))
		at := []Position{{Key: k, Epoch: p.keys[k].Epoch, TopicID: id, Next: 5}}
		p.do(p.m.Drained(k, p.keys[k].Epoch, id, at, p.clock(false)))
	}
	s.pass(time.Second)
	released := 0
	for _, r := range p.recordsOf(lease.KindRelease) {
		for _, k := range r.Release.Keys {
			assert.Equal(t, r.Release.Keys[0].TopicID, k.TopicID)
			released++
		}
	}
	assert.Equal(t, 4, released)
	assert.Zero(t, p.numRunning())
}

func TestReleaseHasNoSuccessorIfNoMemberIsEligible(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(3 * time.Second)
	p.commit(part(0), 5)
	p.want(want())
	s.pass(time.Second)
	require.Len(t, p.recordsOf(lease.KindRelease), 1)
	assert.True(t, p.recordsOf(lease.KindRelease)[0].Release.Successor.IsZero())
	assert.Zero(t, p.numRunning())
	_, ok := p.lease(part(0))
	assert.False(t, ok)
	w, _ := p.log.World().Progress("t", 0)
	assert.EqualValues(t, 5, w.Next)
}

func TestPartitionIsNotDeliveredWhileItsReleaseIsInFlight(t *testing.T) {
	s := newScript(t)
	p, _ := balancedPair(s)
	p.silent = true
	k := firstRunning(p)
	p.do(p.m.ReleaseStalled(k, p.keys[k].Epoch, p.clock(false)))
	require.Len(t, p.held, 1)
	for range 8 {
		assert.False(t, p.delivers(k))
		s.pass(time.Second)
	}
	require.Greater(t, len(p.held), 2, "heartbeats should continue")
	// A later record is read back first, so the Release can have no effect and is written again.
	later := p.held[len(p.held)-1]
	p.silent = false
	p.send(later)
	n := len(p.written)
	s.pass(writeDelay + readDelay)
	assert.False(t, p.delivers(k))
	require.GreaterOrEqual(t, len(p.written), n+1)
	assert.Equal(t, lease.KindRelease, p.written[n].Kind)
	assert.Equal(t, p.held[0].Release, p.written[n].Release)
	s.pass(10 * ms)
	assert.True(t, p.did(Finish, k))
	for _, r := range p.written[n:] {
		assert.True(t, r.Kind != lease.KindHeartbeat || r.Seq != later.Seq, "a heartbeat must not be written again")
	}
}

func TestDeliveryResumesIfALostReleaseIsNoLongerNeeded(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindRelease }
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "a Release", func() bool { return len(p.recordsOf(lease.KindRelease)) == 1 })
	k := p.recordsOf(lease.KindRelease)[0].Release.Keys[0].Key
	p.lose = nil
	q.leave(false, 0)
	s.pass(writeDelay + readDelay)
	require.False(t, p.delivers(k), "p does not know yet that the Release was lost")
	s.until(3*time.Second, "delivery to resume", func() bool { return p.delivers(k) })
	assert.True(t, p.did(Resume, k))
	assert.Len(t, p.recordsOf(lease.KindRelease), 1)
}

func TestDeliveryResumesIfADrainIsNoLongerNeeded(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	p.manualDrain = true
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "a drain", func() bool { return len(p.actions) > 2 })
	k := p.actions[2].Key
	q.leave(false, 0)
	s.pass(20 * ms)
	assert.True(t, p.did(Resume, k))
	assert.True(t, p.delivers(k))
	n := len(p.written)
	p.drained(k) // this call raced with the Resume
	s.pass(10 * time.Second)
	assert.True(t, p.delivers(k))
	for _, kind := range p.kinds(n) {
		assert.Equal(t, lease.KindHeartbeat, kind)
	}
}

func TestHandoverToAMemberWhoseClaimWasLostWaitsForItsHeartbeat(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	q := s.process("q", Config{}, want())
	s.pass(5 * time.Second)
	q.want(want(partitionsOfT(2)))
	q.lose = func(r *lease.Record) bool { return r.Kind == lease.KindClaim }
	p.want(want(partitionsOfT(2)))
	s.until(time.Second, "p to claim both partitions", func() bool { return p.numRunning() == 2 })
	n := len(q.recordsOf(lease.KindHeartbeat))
	s.pass(500 * ms)
	require.Len(t, q.recordsOf(lease.KindHeartbeat), n)
	require.Empty(t, p.recordsOf(lease.KindRelease))
	s.until(3*time.Second, "q to get one partition", func() bool { return q.numRunning() == 1 })
	assert.Greater(t, len(q.recordsOf(lease.KindHeartbeat)), n)
}

func TestDrainIsCancelledIfTheSuccessorExpires(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	p.manualDrain = true
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "a drain", func() bool { return len(p.actions) > 2 })
	k := p.actions[2].Key
	q.crashed = true
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	s.until(12*time.Second, "delivery to resume", func() bool { return p.delivers(k) })
	assert.Equal(t, lease.Alive, p.log.World().Instance(q.id).Status, "q should still be alive in the world state")
	s.pass(time.Second)
	assert.True(t, p.delivers(k))
	p.lose = nil
	s.pass(5 * time.Second)
	assert.Equal(t, 2, p.numRunning())
}

func TestHandoverSkipsAMemberThatIsPastItsTTL(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(6)))
	q := s.process("q", Config{}, want(partitionsOfT(6)))
	r := s.process("r", Config{}, want(partitionsOfT(6)))
	s.pass(5 * time.Second)
	require.Equal(t, 2, p.numRunning())
	q.crashed = true
	for _, x := range []*proc{p, r} {
		x.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	}
	s.pass(13 * time.Second)
	require.Equal(t, lease.Alive, p.log.World().Instance(q.id).Status)
	p.leave(false, 0)
	s.until(time.Second, "left", func() bool { return p.left })
	s.pass(readDelay)
	for _, rec := range p.recordsOf(lease.KindRelease) {
		assert.Equal(t, r.id, rec.Release.Successor)
	}
	assert.Equal(t, 4, r.numRunning())
}

func TestReleasesLargerThanTheLimitAreSplit(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{MaxReleaseBytes: minRecordSize}, want(partitionsOfT(200)))
	s.pass(3 * time.Second)
	p.want(want())
	s.pass(3 * time.Second)
	require.Greater(t, len(p.recordsOf(lease.KindRelease)), 2)
	for _, r := range p.recordsOf(lease.KindRelease) {
		assert.LessOrEqual(t, encodedSize(r), minRecordSize)
	}
	assert.Zero(t, p.log.World().HeldCount(p.id))
}

func TestPartitionsReceivedAboveTheMaximumAreHandedOn(t *testing.T) {
	s := newScript(t)
	i := partitionsOfT(4)
	i.Max = 1
	p := s.process("p", Config{}, want(partitionsOfT(4)))
	s.pass(3 * time.Second)
	q := s.process("q", Config{}, want(i))
	s.until(5*time.Second, "q to get one partition", func() bool { return q.numRunning() == 1 })
	s.pass(3 * time.Second)
	// q receives two more partitions, from an owner that had not read that q is at its maximum.
	m := s.process("m", Config{}, want())
	_ = m
	p.manualDrain = true
	for _, k := range p.m.Running()[:2] {
		p.m.own.seq++
		s.append(lease.Record{Kind: lease.KindRelease, Instance: p.id, Seq: p.m.own.seq, Release: lease.Release{
			Successor: q.id, Keys: []lease.ReleasedKey{{Key: k, Epoch: p.keys[k].Epoch}}}})
	}
	had := firstRunning(q)
	s.pass(readDelay)
	require.Equal(t, 3, q.log.World().HeldCount(q.id))
	assert.Equal(t, 1, q.numRunning(), "partitions above the maximum must not be started")
	assert.True(t, q.delivers(had))
	s.pass(20 * ms)
	assert.Equal(t, 1, q.log.World().HeldCount(q.id))
	assert.Equal(t, 3, p.numRunning())
}

func TestBackoffBeforeReclaimingAStalledPartitionDoublesUpToAMinute(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	// giveUp hands the partition to a new member that leaves at once, so only p can claim it.
	giveUp := func(round int) (gone time.Duration) {
		q := s.process(fmt.Sprint("q", round), Config{}, want(partitionsOfT(1)))
		s.until(5*time.Second, "an eligible successor", func() bool { return p.m.StallSuccessor(part(0)) == q.id })
		p.do(p.m.ReleaseStalled(part(0), p.keys[part(0)].Epoch, p.clock(false)))
		rec := p.written[len(p.written)-1]
		require.Equal(t, lease.KindRelease, rec.Kind)
		require.True(t, rec.Release.Unfit)
		require.Equal(t, q.id, rec.Release.Successor)
		s.pass(writeDelay + readDelay)
		gone = s.now
		require.True(t, q.holds(part(0)))
		q.crashed = true
		s.append(lease.Record{Kind: lease.KindLeave, Instance: q.id, Seq: q.m.own.seq + 1})
		return gone
	}
	s.pass(time.Second)
	want := time.Second
	for round := range 9 {
		require.True(t, p.delivers(part(0)))
		gone := giveUp(round)
		s.pass(gone + want - ms - s.now)
		require.False(t, p.holds(part(0)))
		s.until(100*ms, "p to claim the partition again", func() bool { return p.numRunning() == 1 })
		assert.InDelta(t, want, s.now-gone, float64(60*ms))
		want = min(2*want, time.Minute)
	}
	// The backoff is reset once p commits an offset for the partition.
	p.commit(part(0), 1)
	s.pass(2 * time.Second)
	giveUp(9)
	s.pass(1200 * ms)
	assert.Equal(t, 1, p.numRunning())
}

func TestStalledPartitionMovesOnlyToAnEligibleMemberThatHasNotGivenItUp(t *testing.T) {
	join := func(s *script, name string, i lease.Interest) *proc {
		p := s.process(name, Config{}, want(i))
		s.pass(5 * time.Second)
		return p
	}
	givenUpBefore := func(s *script) *proc { // q gives the partition up as stalled, and hands it to p
		q := join(s, "q", partitionsOfT(2))
		p := join(s, "p", partitionsOfT(2))
		q.do(q.m.ReleaseStalled(part(0), q.keys[part(0)].Epoch, q.clock(false)))
		s.pass(5 * time.Second)
		return p
	}
	full := partitionsOfT(2)
	full.Max = 1
	for _, c := range []struct {
		name  string
		build func(s *script) (holder *proc)
		to    string
	}{
		{"alone", func(s *script) *proc { return join(s, "p", partitionsOfT(2)) }, ""},
		{"another member", func(s *script) *proc { p := join(s, "p", partitionsOfT(2)); join(s, "q", partitionsOfT(2)); return p }, "q"},
		{"the other subscribes to another topic", func(s *script) *proc {
			p := join(s, "p", partitionsOfT(2))
			join(s, "q", lease.Interest{Topics: []lease.TopicInterest{{Topic: "u", Partitions: 1}}})
			return p
		}, ""},
		{"the other is at its maximum", func(s *script) *proc { p := join(s, "p", partitionsOfT(2)); join(s, "q", full); return p }, ""},
		{"the other has not shown that it is running", func(s *script) *proc {
			p := join(s, "p", partitionsOfT(2))
			s.process("q", Config{}, want(partitionsOfT(2))).crashed = true
			s.pass(50 * ms)
			return p
		}, ""},
		{"the other is silent", func(s *script) *proc {
			p := join(s, "p", partitionsOfT(2))
			join(s, "q", partitionsOfT(2)).crashed = true
			s.pass(5 * time.Second)
			return p
		}, ""},
		{"the other released it as unfit", givenUpBefore, ""},
		{"the other released it as unfit, a third did not", func(s *script) *proc { p := givenUpBefore(s); join(s, "r", partitionsOfT(2)); return p }, "r"},
		{"the other released it as unfit, and has written a Join since", func(s *script) *proc {
			p := givenUpBefore(s)
			s.procs[0].want(want(partitionsOfT(3)))
			s.pass(5 * time.Second)
			return p
		}, "q"},
	} {
		s := newScript(t)
		p := c.build(s)
		require.True(t, p.delivers(part(0)), c.name)
		var to lease.InstanceID
		if c.to != "" {
			to = instance(c.to)
		}
		assert.Equal(t, to, p.m.StallSuccessor(part(0)), c.name)
		p.do(p.m.ReleaseStalled(part(0), p.keys[part(0)].Epoch, p.clock(false)))
		s.pass(10 * ms)
		assert.Equal(t, to.IsZero(), p.delivers(part(0)), "%s: delivery should continue only if there is no successor", c.name)
	}
}

func TestStalledPartitionResumesIfItsSuccessorLeavesDuringTheDrain(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	k := firstRunning(p)
	p.manualDrain = true
	p.do(p.m.ReleaseStalled(k, p.keys[k].Epoch, p.clock(false)))
	require.False(t, p.delivers(k), "the partition should be draining")
	q.leave(false, 0)
	s.until(time.Second, "delivery to resume", func() bool { return p.delivers(k) })
	assert.True(t, p.did(Resume, k))
	for _, r := range p.recordsOf(lease.KindRelease) {
		assert.False(t, r.Release.Unfit)
	}
}

// A partition with a message that no member can handle visits each member once. The last member keeps it.
func TestPartitionThatStallsEverywhereVisitsEachMemberOnce(t *testing.T) {
	for n := 2; n <= 4; n++ {
		s := newScript(t)
		var all []*proc
		for i := range n {
			all = append(all, s.process(fmt.Sprint("p", i), Config{}, want(partitionsOfT(4))))
		}
		s.pass(10 * time.Second)
		moves := 0
		for range 100 { // the partition stalls on every owner, which notices within a second
			for _, p := range all {
				if p.delivers(part(0)) && !p.m.StallSuccessor(part(0)).IsZero() {
					p.do(p.m.ReleaseStalled(part(0), p.keys[part(0)].Epoch, p.clock(false)))
					moves++
					break
				}
			}
			s.pass(time.Second)
			held := 0
			for _, p := range all {
				if p.delivers(part(0)) {
					held++
				}
			}
			require.Equal(t, 1, held, "the partition must always have exactly one owner")
		}
		assert.Equal(t, n-1, moves, "with %d members", n)
	}
}

// A process that can handle no message releases each of its partitions once, and the other process keeps them.
func TestMemberThatStallsOnEverythingReleasesEachPartitionOnce(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	gaveUp := 0
	for range 100 {
		for _, k := range p.m.Running() {
			if !p.m.StallSuccessor(k).IsZero() {
				p.do(p.m.ReleaseStalled(k, p.keys[k].Epoch, p.clock(false)))
				gaveUp++
			}
		}
		s.pass(time.Second)
	}
	assert.Equal(t, 4, q.numRunning())
	assert.Zero(t, p.numRunning())
	assert.LessOrEqual(t, gaveUp, 4, "each partition should be released at most once")
}

func TestLeaveNamesOneTopicIDAndOmitsOffsetsOfTheOther(t *testing.T) {
	old, fresh := lease.TopicID{1}, lease.TopicID{2}
	for range 20 { // repeated, so that the result cannot depend on map order
		s := newScript(t)
		whole := lease.Interest{Whole: true, Topics: []lease.TopicInterest{{Topic: "t", Partitions: 4}}}
		p := s.process("p", Config{}, want(whole))
		s.pass(time.Second)
		e := p.keys[lease.Key{Topic: "t", Partition: lease.WholeTopic}].Epoch
		report := func(id lease.TopicID, partition int32, next int64) {
			p.do(p.m.Positions([]Position{{Key: part(partition), TopicID: id, Epoch: e, Next: next}}, lease.Load{}, p.clock(false)))
		}
		for i := range int32(4) {
			report(old, i, 100)
		}
		s.pass(5 * time.Second)
		for i := range int32(4) {
			report(old, i, 200)
		}
		report(fresh, 1, 5)
		report(fresh, 2, 6)
		p.do(p.m.Leave(true, time.Minute, p.clock(false)))
		s.pass(5 * time.Second)
		for i, want := range []lease.Progress{{TopicID: old, Next: 100}, {TopicID: fresh, Next: 5}, {TopicID: fresh, Next: 6}, {TopicID: old, Next: 100}} {
			got, _ := p.log.World().Progress("t", int32(i))
			assert.Equal(t, want.TopicID, got.TopicID, "partition %d", i)
			assert.Equal(t, want.Next, got.Next, "partition %d", i)
		}
	}
}

func TestPartitionGivenUpWithoutASuccessorIsClaimedAgainAfterABackoff(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.until(time.Second, "p to deliver the partition", func() bool { return p.delivers(part(0)) })
	epoch := p.keys[part(0)].Epoch
	p.do(p.m.ReleaseStalled(part(0), epoch, p.clock(false)))
	s.pass(time.Second)
	require.True(t, p.delivers(part(0)), "ReleaseStalled must keep the partition if there is no successor")
	p.do(p.m.ReleaseUnfit(part(0), epoch, p.clock(false)))
	s.until(time.Second, "the partition to be free", func() bool { return !p.holds(part(0)) })
	let := s.now
	s.until(3*time.Second, "p to claim the partition again", func() bool { return p.delivers(part(0)) })
	assert.GreaterOrEqual(t, s.now-let, 900*ms)
}

// Several sets of moves can lead to the same balance, and reading the first Releases may make the
// assignment choose another set for the rest. An owner that acted on that at once would hand over more
// partitions than necessary.
func TestRebalanceStartsNoMoveWhileAReleaseIsInFlight(t *testing.T) {
	all := lease.Interest{Topics: []lease.TopicInterest{{Topic: "a", Partitions: 3}, {Topic: "b", Partitions: 2}, {Topic: "c", Partitions: 1}}}
	for i := range 40 {
		s := newScript(t)
		p := s.process(fmt.Sprint("p", i), Config{}, want(all))
		s.pass(5 * time.Second)
		require.Equal(t, 6, p.numRunning())
		p.manualDrain = true
		for j := range 3 {
			s.process(fmt.Sprint("q", i, j), Config{}, want(all))
		}
		s.until(5*time.Second, "a drain", func() bool { return p.actions[len(p.actions)-1].Kind == Drain })
		moves := len(p.m.claims.plan.Moves())
		for end := s.now + 3*time.Second; s.now < end; s.pass(ms / 2) {
			for k, c := range p.m.claims.byKey { // one at a time, so that the Releases are read one after the other
				if c.phase == draining {
					p.drained(k)
					break
				}
			}
		}
		assert.Equal(t, moves, 6-p.numRunning(), "%s should hand over as many partitions as the assignment first asked for", p.name)
		for _, q := range s.procs[1:] {
			assert.Empty(t, q.recordsOf(lease.KindRelease))
		}
	}
}
