package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// wantFastReclaim returns the given subscriptions with FastReclaim set.
func wantFastReclaim(i ...lease.Interest) Wanted { return Wanted{Interests: i, FastReclaim: true} }

// crashAndRestart crashes a process with client ID c, and starts another with the same client ID.
func crashAndRestart(s *script, w Wanted) (old, restarted *proc) {
	old = s.process("old", Config{Client: "c"}, want(partitionsOfT(4)))
	s.pass(3 * time.Second)
	old.crashed = true
	restarted = s.process("new", Config{Client: "c"}, w)
	return old, restarted
}

func TestFastReclaimTakesOverAfterOneSecondOfSilence(t *testing.T) {
	s := newScript(t)
	_, p := crashAndRestart(s, wantFastReclaim(partitionsOfT(4)))
	joined := s.now + writeDelay + readDelay
	s.until(3*time.Second, "takeover", func() bool { return p.numRunning() == 4 })
	require.Len(t, p.recordsOf(lease.KindEvict), 1, "one record should take over all the partitions")
	e := p.recordsOf(lease.KindEvict)[0].Evict
	assert.True(t, e.Takeover)
	at := p.timesOf(lease.KindEvict)[0]
	assert.GreaterOrEqual(t, at-joined, challengeSilence)
	assert.Less(t, at-joined, challengeSilence+20*ms)
	for _, b := range p.timesOf(lease.KindHeartbeat) {
		assert.LessOrEqual(t, b-joined, challengeSilence+10*ms)
	}
	assert.Empty(t, p.recordsOf(lease.KindClaim))
	assert.False(t, p.has(ClientInUse))
}

func TestRunningMemberSurvivesAFastReclaimOfItsClientID(t *testing.T) {
	s := newScript(t)
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(4)))
	s.pass(3 * time.Second)
	n := len(old.written)
	p := s.process("new", Config{Client: "c"}, wantFastReclaim(partitionsOfT(4)))
	s.pass(writeDelay + readDelay)
	require.Equal(t, []lease.Kind{lease.KindHeartbeat}, old.kinds(n), "the new Join is the challenge")
	s.pass(writeDelay + readDelay)
	require.True(t, p.has(ClientInUse), "the new instance should report that the client ID is in use")
	assert.Equal(t, old.id, p.notices[0].Other)
	s.pass(10 * time.Second)
	assert.Empty(t, p.recordsOf(lease.KindEvict))
	assert.Equal(t, 2, old.numRunning(), "the new instance should be balanced like any other")
	assert.Equal(t, 2, p.numRunning())
}

func TestFastReclaimEvictsNoMemberIfSeveralHaveTheClientID(t *testing.T) {
	s := newScript(t)
	a := s.process("a", Config{Client: "c"}, want())
	b := s.process("b", Config{Client: "c"}, want())
	s.pass(3 * time.Second)
	na, nb := len(a.written), len(b.written)
	p := s.process("p", Config{Client: "c"}, wantFastReclaim(partitionsOfT(1)))
	s.pass(writeDelay + readDelay)
	assert.Len(t, a.written, na)
	assert.Len(t, b.written, nb)
	s.pass(5 * time.Second)
	assert.Empty(t, p.recordsOf(lease.KindEvict))
	assert.True(t, p.has(ClientInUse))
}

func TestClientInUseIsNotReportedForCrashedInstances(t *testing.T) {
	s := newScript(t)
	a := s.process("a", Config{Client: "c"}, want())
	b := s.process("b", Config{Client: "c"}, want())
	s.pass(3 * time.Second)
	a.crashed = true
	b.crashed = true
	p := s.process("p", Config{Client: "c"}, wantFastReclaim(partitionsOfT(1)))
	s.until(20*time.Second, "p to claim the partition", func() bool { return p.numRunning() == 1 })
	present := func(q *proc) bool {
		i := p.log.World().Instance(q.id)
		return i != nil && i.Status != lease.Ended
	}
	require.True(t, present(a) && present(b))
	s.until(20*time.Second, "both to be evicted", func() bool { return !present(a) && !present(b) })
	assert.False(t, p.has(ClientInUse))
	evictions := p.recordsOf(lease.KindEvict)
	require.NotEmpty(t, evictions)
	for _, r := range evictions {
		assert.False(t, r.Evict.Takeover)
	}

	q := s.process("q", Config{Client: "c"}, want())
	s.until(time.Second, "q to notice that p is running", func() bool { return q.has(ClientInUse) })
}

func TestClientIDConflictIsJudgedAsOfTheJoinAndNotOfLaterRecords(t *testing.T) {
	s := newScript(t)
	a := s.process("a", Config{Client: "c"}, want())
	s.pass(3 * time.Second)
	a.readsBlocked = true
	s.process("b", Config{Client: "c"}, wantFastReclaim(partitionsOfT(1)))
	s.process("d", Config{Client: "c"}, wantFastReclaim(partitionsOfT(1)))
	s.pass(20 * ms)
	n := len(a.written)
	a.readsBlocked = false
	s.pass(ms)
	require.Len(t, a.written, n+1, "the first of the two Joins should challenge a")

	// The reverse case: a second instance has the client ID when the new one joins, but its Leave
	// arrives in the same batch of records.
	s = newScript(t)
	a = s.process("a", Config{Client: "c"}, want())
	b := s.process("b", Config{Client: "c"}, want())
	s.pass(3 * time.Second)
	a.readsBlocked = true
	s.process("p", Config{Client: "c"}, want())
	s.pass(20 * ms)
	b.leave(false, 0)
	s.until(time.Second, "b left", func() bool { return b.left })
	n = len(a.written)
	a.readsBlocked = false
	s.pass(ms)
	assert.Len(t, a.written, n)
}

func TestThirdInstanceWithTheClientIDCancelsAFastReclaim(t *testing.T) {
	s := newScript(t)
	_, p := crashAndRestart(s, wantFastReclaim(partitionsOfT(4)))
	s.pass(500 * ms)
	third := s.process("third", Config{Client: "c"}, want())
	s.pass(50 * ms)
	third.leave(false, 0)
	s.pass(5 * time.Second)
	assert.Empty(t, p.recordsOf(lease.KindEvict))
	assert.True(t, p.has(ClientInUse))
	s.until(10*time.Second, "eviction in the usual way", func() bool { return p.numRunning() == 4 })
	assert.False(t, p.recordsOf(lease.KindEvict)[0].Evict.Takeover)
}

func TestTakeoverIsWrittenAsSoonAsFastReclaimIsSet(t *testing.T) {
	s := newScript(t)
	_, p := crashAndRestart(s, want())
	s.pass(3 * time.Second)
	require.Empty(t, p.recordsOf(lease.KindEvict))
	p.want(wantFastReclaim(partitionsOfT(4)))
	require.Len(t, p.recordsOf(lease.KindEvict), 1, "the silence counts from the Join")
	s.pass(2 * (writeDelay + readDelay))
	assert.Equal(t, 4, p.numRunning())
}

func TestNoTakeoverWithoutFastReclaim(t *testing.T) {
	s := newScript(t)
	_, p := crashAndRestart(s, want(partitionsOfT(4)))
	s.pass(5 * time.Second)
	assert.Empty(t, p.recordsOf(lease.KindEvict))
	assert.Zero(t, p.numRunning())
}

func TestLostTakeoverIsRetriedOnlyWhileTheTargetIsSilent(t *testing.T) {
	s := newScript(t)
	old, p := crashAndRestart(s, wantFastReclaim(partitionsOfT(4)))
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	s.until(3*time.Second, "a takeover", func() bool { return len(p.recordsOf(lease.KindEvict)) == 1 })
	s.until(3*time.Second, "a second takeover", func() bool { return len(p.recordsOf(lease.KindEvict)) == 2 })
	// The old instance heartbeats before the takeover is written a third time.
	s.append(lease.Record{Kind: lease.KindHeartbeat, Instance: old.id, Seq: old.m.own.seq + 1})
	p.lose = nil
	s.pass(5 * time.Second)
	assert.Len(t, p.recordsOf(lease.KindEvict), 2)
	assert.True(t, p.has(ClientInUse))
}

func TestFastReclaimDoesNotCountACoordinationTopicOutageAsSilence(t *testing.T) {
	s := newScript(t)
	_, p := crashAndRestart(s, wantFastReclaim(partitionsOfT(4)))
	s.pass(400 * ms)
	s.outage = true
	s.pass(time.Minute)
	s.outage = false
	back := s.now
	s.until(3*time.Second, "takeover", func() bool { return p.numRunning() == 4 })
	assert.Greater(t, s.now-back, 500*ms)
}

func TestReclaimedPartitionsAreKeptFiveSecondsAfterSubscribing(t *testing.T) {
	s := newScript(t)
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(2), lease.Interest{Topics: []lease.TopicInterest{{Topic: "u", Partitions: 2}}}))
	s.pass(3 * time.Second)
	require.Equal(t, 4, old.numRunning())
	old.crashed = true
	p := s.process("new", Config{Client: "c"}, Wanted{FastReclaim: true})
	s.pass(20 * time.Second / 10)
	require.Equal(t, 4, p.numRunning())
	for _, a := range p.keys {
		require.True(t, a.Unread)
	}
	s.pass(20 * time.Second)
	require.Equal(t, 4, p.numRunning(), "the partitions are kept until the first subscription")
	p.want(wantFastReclaim(partitionsOfT(2)))
	given := s.now
	s.pass(4900 * ms)
	assert.True(t, p.delivers(part(0)))
	assert.False(t, p.keys[part(0)].Unread)
	u := lease.Key{Topic: "u", Partition: 1}
	assert.True(t, p.keys[u].Unread)
	assert.False(t, p.delivers(u))
	s.pass(200 * ms)
	assert.False(t, p.holds(u))
	assert.Equal(t, given+5*time.Second, p.timesOf(lease.KindRelease)[0])
	assert.Equal(t, 2, p.numRunning())
}

func TestRestartedMemberKeepsReservedPartitionsForALaterConsumer(t *testing.T) {
	s := newScript(t)
	u := lease.Interest{Topics: []lease.TopicInterest{{Topic: "u", Partitions: 2}}}
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(2), u))
	s.pass(3 * time.Second)
	old.leave(true, time.Minute)
	s.until(time.Second, "parked", func() bool { return old.left })
	p := s.process("new", Config{Client: "c"}, want(partitionsOfT(2)))
	given := s.now
	s.pass(20 * ms)
	require.Equal(t, 4, p.numRunning())
	k := lease.Key{Topic: "u", Partition: 0}
	assert.True(t, p.keys[k].Unread)
	s.pass(2 * time.Second)
	p.want(want(partitionsOfT(2), u))
	assert.True(t, p.delivers(k), "a second consumer has subscribed")
	p.want(want(partitionsOfT(2)))
	s.pass(100 * ms)
	assert.False(t, p.holds(k), "a partition that was subscribed to once is no longer kept")
	assert.Less(t, s.now, given+5*time.Second)
}

func TestReclaimedPartitionsAboveTheMaximumWaitForASuccessor(t *testing.T) {
	s := newScript(t)
	i := partitionsOfT(4)
	i.Max = 1
	_, p := crashAndRestart(s, wantFastReclaim(i))
	s.pass(20 * time.Second)
	require.Equal(t, 4, p.log.World().HeldCount(p.id))
	unread := 0
	for k, a := range p.keys {
		if a.Unread {
			unread++
			require.False(t, p.delivers(k))
		}
	}
	require.Equal(t, 3, unread)
	q := s.process("q", Config{}, want(partitionsOfT(4)))
	s.until(5*time.Second, "handed over", func() bool { return q.numRunning() == 3 })
	assert.Equal(t, 1, p.numRunning())
}

func TestPartitionsReservedForARestartAreReclaimedAtOnce(t *testing.T) {
	s := newScript(t)
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(4)))
	other := s.process("other", Config{}, want(partitionsOfT(4)))
	s.pass(5 * time.Second)
	require.Equal(t, 2, old.numRunning())
	old.commit(firstRunning(old), 9)
	k := firstRunning(old)
	old.leave(true, time.Minute)
	s.until(time.Second, "parked", func() bool { return old.left })
	s.pass(10 * time.Second)
	require.Equal(t, 2, other.numRunning(), "parked leases must not move")
	p := s.process("new", Config{Client: "c"}, want(partitionsOfT(4)))
	begun := s.now
	s.until(time.Second, "the parked partitions", func() bool { return p.numRunning() == 2 })
	assert.LessOrEqual(t, s.now-begun, 2*(writeDelay+readDelay)+ms)
	assert.EqualValues(t, 9, p.done[k])
	s.pass(10 * time.Second)
	assert.Equal(t, 2, p.numRunning())
	assert.Empty(t, p.recordsOf(lease.KindEvict))
}

func TestManualClaimTakesAReservedPartitionButNotAnOwnedOne(t *testing.T) {
	s := newScript(t)
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(4)))
	other := s.process("other", Config{}, want(partitionsOfT(4)))
	s.pass(5 * time.Second)
	mine, theirs := firstRunning(old), firstRunning(other)
	old.commit(mine, 9)
	old.leave(true, time.Minute)
	s.until(time.Second, "parked", func() bool { return old.left })
	p := s.process("new", Config{Client: "c"}, Wanted{Pinned: []lease.Key{mine, theirs}})
	s.until(time.Second, "the parked partition", func() bool { return p.delivers(mine) })
	assert.EqualValues(t, 9, p.done[mine])
	s.pass(5 * time.Second)
	assert.True(t, other.delivers(theirs))
	assert.Len(t, p.recordsOf(lease.KindClaim), 1, "a partition that another member holds must not be claimed")
}

func TestReclaimedPartitionsStayWhileTheNewJoinIsInFlight(t *testing.T) {
	s := newScript(t)
	old := s.process("old", Config{Client: "c"}, want(partitionsOfT(4)))
	s.pass(3 * time.Second)
	q := s.process("q", Config{}, want(partitionsOfT(4)))
	q.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	s.until(5*time.Second, "balance", func() bool { return q.numRunning() == 2 })
	old.crashed = true
	p := s.process("new", Config{Client: "c"}, Wanted{FastReclaim: true})
	s.until(3*time.Second, "takeover", func() bool { return p.numRunning() == 2 })
	s.pass(3 * time.Second)
	require.Equal(t, 2, p.numRunning(), "p keeps them, although the assignment would give them to q")
	keys := p.m.Running()
	p.want(wantFastReclaim(partitionsOfT(4)))
	for _, k := range keys {
		assert.True(t, p.delivers(k))
	}
	s.pass(10 * time.Second)
	assert.Empty(t, p.recordsOf(lease.KindRelease))
	assert.Equal(t, keys, p.m.Running())
}
