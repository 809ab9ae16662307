package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestLeaseDeadlineIsNineTenthsOfTheTTL(t *testing.T) {
	sec := time.Second
	for _, c := range []struct {
		name    string
		started Now
		ttl     time.Duration
		want    Now
	}{
		{"margin is a tenth", Now{Mono: 100 * sec, Wall: 1000 * sec, Boot: 500 * sec}, 10 * sec, Now{Mono: 109 * sec, Wall: 1009 * sec, Boot: 509 * sec}},
		{"a clock that was not read stays zero", Now{Mono: 100 * sec, Wall: 1000 * sec, Boot: 0}, 10 * sec, Now{Mono: 109 * sec, Wall: 1009 * sec, Boot: 0}},
		{"shortest TTL", Now{Mono: sec, Wall: sec, Boot: sec}, 300 * ms, Now{Mono: sec + 270*ms, Wall: sec + 270*ms, Boot: sec + 270*ms}},
	} {
		t.Run(c.name, func(t *testing.T) { assert.Equal(t, c.want, deadlineFrom(c.started, c.ttl)) })
	}
}

func TestLeaseDeadlinePassesWhenAnyClockReachesIt(t *testing.T) {
	sec := time.Second
	deadline := Now{Mono: 9 * sec, Wall: 90 * sec, Boot: 900 * sec}
	for _, c := range []struct {
		now  Now
		want bool
	}{
		{Now{Mono: 9*sec - 1, Wall: 90*sec - 1, Boot: 900*sec - 1}, true},
		{Now{Mono: 9 * sec, Wall: 90*sec - 1, Boot: 900*sec - 1}, false},
		{Now{Mono: 9*sec - 1, Wall: 90 * sec, Boot: 900*sec - 1}, false},
		{Now{Mono: 9*sec - 1, Wall: 90*sec - 1, Boot: 900 * sec}, false},
		{Now{Mono: 9*sec - 1, Wall: 90*sec - 1, Boot: 0}, true}, // the boot clock was not read
	} {
		assert.Equal(t, c.want, c.now.Before(deadline), "%v", c.now)
	}
}

func TestLeaseDeadlineCountsFromWhenTheWriteBegan(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	assert.Zero(t, p.m.LeaseDeadline(), "no deadline before a record is read back")
	begun := s.now
	p.readsBlocked = true
	s.pass(time.Second)
	assert.Zero(t, p.m.LeaseDeadline(), "an acknowledgement must not extend the deadline")
	p.readsBlocked = false
	s.pass(readDelay)
	assert.Equal(t, begun+9*time.Second, p.m.LeaseDeadline().Mono)
	assert.Equal(t, p.m.LeaseDeadline().Mono+1000*time.Hour, p.m.LeaseDeadline().Wall)
	assert.Equal(t, p.m.LeaseDeadline().Mono, p.m.LeaseDeadline().Boot)
}

func TestLeaseDeadlineIgnoresAnOvertakenHeartbeat(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	q := s.process("q", Config{}, want())
	s.pass(time.Second)
	before := p.m.LeaseDeadline()
	// Two heartbeats arrive in reverse order, so the world state ignores the earlier one.
	p.silent = true
	s.until(5*time.Second, "two heartbeats", func() bool { return len(p.held) == 2 })
	p.silent = false
	p.send(p.held[1])
	s.pass(writeDelay + readDelay)
	after := p.m.LeaseDeadline()
	assert.Equal(t, p.at[len(p.at)-1]+9*time.Second, after.Mono)
	assert.Greater(t, after.Mono, before.Mono)
	p.send(p.held[0])
	s.pass(writeDelay + readDelay)
	assert.Equal(t, after, p.m.LeaseDeadline())
	assert.Empty(t, p.m.own.sent, "all records up to the one that was read back should be forgotten")
	_ = q
}

func TestLeaseDeadlineCountsFromTheFirstAttemptOfARetry(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	begun := s.now
	p.lose = func(*lease.Record) bool { return true }
	s.flights = nil
	s.pass(4 * time.Second)
	p.lose = nil
	p.send(p.written[0]) // the producer tries again
	s.pass(writeDelay + readDelay)
	assert.Equal(t, begun+9*time.Second, p.m.LeaseDeadline().Mono)
}

func TestFirstJoinIsResentAfterATTLWithoutAResponse(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{TTL: time.Second}, want())
	begun := s.now
	s.flights = nil
	s.pass(999 * ms)
	require.Len(t, p.written, 1)
	s.pass(1*ms + writeDelay + readDelay)
	require.Equal(t, []lease.Kind{lease.KindJoin, lease.KindJoin, lease.KindHeartbeat}, p.kinds(0))
	assert.Equal(t, p.written[0], p.written[1])
	assert.Equal(t, begun+900*ms, p.m.LeaseDeadline().Mono, "the first attempt counts")
}

func TestLeaseDeadlineUsesTheClampedTTL(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{TTL: time.Millisecond}, want())
	begun := s.now
	s.pass(writeDelay + readDelay)
	assert.Equal(t, begun+lease.MinTTL*9/10, p.m.LeaseDeadline().Mono)
}

func TestLeaseDeadlinePassesEarlyIfWallOrBootClockJumps(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	require.True(t, p.delivers(part(0)))
	p.wall += 10 * time.Second
	assert.False(t, p.delivers(part(0)))
	p.wall -= 10 * time.Second
	p.boot += 10 * time.Second
	assert.True(t, p.delivers(part(0)), "the boot clock was not read")
	_, ok := p.m.MayDeliver(part(0), p.clock(true))
	assert.False(t, ok)

	n := len(p.written)
	p.do(p.m.Tick(p.clock(true)))
	require.Len(t, p.written, n+1, "a member should heartbeat as soon as it notices a suspension")
	p.do(p.m.Tick(p.clock(true)))
	require.Len(t, p.written, n+1, "one heartbeat is enough")
	p.wall -= 10 * time.Second
	assert.False(t, p.delivers(part(0)), "once a tick has seen the suspension, delivery stays off without reading the boot clock again")
	s.pass(writeDelay + readDelay)
	_, ok = p.m.MayDeliver(part(0), p.clock(true))
	assert.True(t, ok)
}

func TestBootClockEstimateBetweenTicksOmitsTimeSpentSuspended(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.pass(100 * ms)
	tick := p.m.lastTick
	p.boot += time.Minute // the machine was suspended after that tick
	s.now += 50 * ms
	p.do(p.m.Flush(p.clock(false)))
	started := p.m.own.sent[len(p.m.own.sent)-1].started
	assert.Equal(t, tick.Boot+s.now-tick.Mono, started.Boot)
	assert.Less(t, started.Boot, p.clock(true).Boot)
}

func TestDeliveryStopsAtLeaseDeadlineAndResumesIfStillOwner(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	require.True(t, p.delivers(part(0)))
	s.outage = true
	s.pass(p.m.LeaseDeadline().Mono - s.now - 1)
	assert.True(t, p.delivers(part(0)))
	s.pass(1)
	assert.False(t, p.delivers(part(0)))
	s.pass(time.Minute)
	s.outage = false
	s.pass(5 * time.Second)
	assert.True(t, p.delivers(part(0)))
	assert.Equal(t, []Action{{Kind: Start, Key: part(0), Epoch: p.keys[part(0)].Epoch}}, p.actions, "the claim should not have been stopped")
}

func TestClaimEndsAfterLeaseDeadlineIfTheLeaseWasLost(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	p.readsBlocked, p.silent = true, true
	q := s.process("q", Config{}, want(partitionsOfT(1)))
	s.pass(15 * time.Second)
	require.True(t, q.delivers(part(0)))
	assert.False(t, p.delivers(part(0)))
	p.readsBlocked = false
	s.pass(readDelay)
	assert.True(t, p.ended)
	assert.True(t, p.has(Rejoining))
	assert.True(t, p.did(Stop, part(0)))
	assert.Zero(t, p.m.LeaseDeadline())
}

func TestMayDeliverRequiresTheLeaseWithTheClaimsEpoch(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	epoch, ok := p.m.MayDeliver(part(0), p.clock(false))
	require.True(t, ok)
	l, _ := p.lease(part(0))
	assert.Equal(t, l.Epoch, epoch)
	assert.False(t, p.delivers(part(1)))
	p.do(p.m.Seek(part(0), lease.TopicID{}, 7, lease.NoEpoch, p.clock(false)))
	s.pass(writeDelay)
	rec := s.log[len(s.log)-1]
	require.Equal(t, lease.KindDirective, rec.Kind)
	events, _ := p.log.Take(&rec, nil, nil)
	p.next++
	assert.False(t, p.delivers(part(0)), "delivery must stop once the Seek is applied, even before Step")
	p.do(p.m.Step(events, p.clock(false)))
	now, ok := p.m.MayDeliver(part(0), p.clock(false))
	assert.True(t, ok)
	assert.Greater(t, now, epoch)
	assert.Equal(t, []ActionKind{Start, Stop, Start}, []ActionKind{p.actions[0].Kind, p.actions[1].Kind, p.actions[2].Kind})
}

func TestReadBackIsOverdueHalfATTLAfterTheAcknowledgement(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	q := s.process("q", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p.readsBlocked = true
	n := len(p.written)
	s.until(3*time.Second, "a heartbeat", func() bool { return len(p.written) > n })
	s.pass(writeDelay)
	acked := s.now
	s.pass(5*time.Second - 1)
	require.Zero(t, p.reopens)
	s.pass(1)
	assert.Equal(t, 1, p.reopens)
	assert.True(t, p.has(ReadBackOverdue))
	wrote := len(p.written)
	s.until(time.Minute, "q to evict p", func() bool { i := q.log.World().Instance(p.id); return i.Status == lease.Ended })
	assert.Len(t, p.written, wrote, "no further heartbeat until the overdue one is read back")
	assert.Greater(t, s.now, acked+10*time.Second)
}

func TestHeartbeatsResumeWhenAnOverdueRecordIsReadBack(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p.readsBlocked = true
	s.until(20*time.Second, "an overdue read-back", func() bool { return p.reopens == 1 })
	n := len(p.written)
	s.pass(9 * time.Second)
	require.Len(t, p.written, n)
	s.pass(2 * time.Second)
	require.Equal(t, 2, p.reopens, "a reconnect that did not help is repeated after a TTL")
	p.readsBlocked = false
	s.pass(10 * ms)
	assert.Len(t, p.written, n+1)
	assert.True(t, p.delivers(part(0)))

	p.readsBlocked = true // the count of reconnects restarts for the next overdue record
	s.until(20*time.Second, "an overdue read-back", func() bool { return p.reopens == 3 })
	s.pass(20*time.Second + 2*ms)
	assert.Equal(t, 5, p.reopens)
	assert.False(t, p.ended)
}

// No other member writes, so no later record could ever show that the heartbeat was lost.
func TestReadBackOverdueForThreeTTLsEndsTheMember(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	require.True(t, p.delivers(part(0)))
	p.lose = func(*lease.Record) bool { return true } // the broker acknowledges one heartbeat and loses it; no others arrive
	n := len(p.written)
	s.until(3*time.Second, "a heartbeat", func() bool { return len(p.written) > n })
	p.do(p.m.Acked(p.written[n].Seq, p.clock(false)))
	acked, ttl := s.now, 10*time.Second
	s.until(ttl/2+2*ms, "an overdue read-back", func() bool { return p.reopens == 1 })
	p.lose = nil
	written := len(p.written)
	s.until(2*ttl+2*ms, "two more reconnects", func() bool { return p.reopens == 3 })
	require.Len(t, p.written, written, "the member should write nothing meanwhile")
	s.until(ttl+2*ms, "the member to end", func() bool { return p.ended })
	assert.InDelta(t, float64(ttl*7/2), float64(s.now-acked), float64(10*ms))
	assert.Equal(t, 3, p.reopens)
}

func TestReadBackOfALaterRecordEndsTheWaitForALostOne(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.pass(time.Second)
	// The broker acknowledges a heartbeat that it then loses.
	p.lose = func(r *lease.Record) bool { return true }
	n := len(p.written)
	s.until(3*time.Second, "a heartbeat", func() bool { return len(p.written) > n })
	p.do(p.m.Acked(p.written[n].Seq, p.clock(false)))
	p.lose = nil
	s.pass(20 * time.Second)
	assert.Zero(t, p.reopens)
}

// A new member writes nothing but its Join, so no later record could show that the Join was lost.
func TestAcknowledgedFirstJoinIsResentIfTheBrokersLostIt(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	require.Equal(t, lease.KindJoin, p.written[0].Kind)
	s.flights = nil
	p.do(p.m.Acked(p.written[0].Seq, p.clock(false)))
	s.pass(20*time.Second - 1)
	require.Len(t, p.written, 1)
	s.until(time.Second, "p to join and deliver", func() bool { return p.delivers(part(0)) })
	assert.Equal(t, p.written[0], p.written[1], "the same record is resent, so that a second copy is ignored as a duplicate")
}

func TestOwnRecordsAreRememberedInBoundedMemory(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{TTL: time.Second}, want(partitionsOfT(1)))
	s.pass(time.Second)
	s.outage = true
	n := len(p.written)
	s.pass(time.Hour)
	assert.LessOrEqual(t, len(p.m.own.sent), maxSent)
	assert.Less(t, len(p.written)-n, 3700, "at most one record per TTL while many are not read back")
	s.outage = false
	s.pass(3 * time.Second)
	assert.True(t, p.delivers(part(0)))
}

func TestCreationTimeOfAMembersRecordsNeverDecreases(t *testing.T) {
	// This caller read its clock before another caller did, but got the lock after it.
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.pass(time.Second)
	p.do(p.m.Tick(p.clock(true)))
	late := p.clock(false)
	late.Mono -= 100 * ms
	p.do(p.m.Flush(late))
	assert.Equal(t, s.now, p.m.own.sent[len(p.m.own.sent)-1].started.Mono)
}
