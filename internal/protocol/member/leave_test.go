package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestMemberDrainsAndHandsOverBeforeWritingItsLeave(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	p.manualDrain = true
	n := len(p.written)
	p.leave(false, 0)
	s.pass(100 * ms)
	require.Equal(t, []lease.Kind{lease.KindJoin}, p.kinds(n))
	require.Empty(t, p.written[n].Join.Interests)
	keys := p.m.Running()
	p.done[keys[0]] = 17
	p.drained(keys[0])
	p.do(p.m.Tick(p.clock(true)))
	require.Equal(t, []lease.Kind{lease.KindJoin, lease.KindRelease}, p.kinds(n), "a drained partition must not wait for the other one")
	s.pass(2 * time.Second)
	require.Empty(t, p.recordsOf(lease.KindLeave))
	assert.True(t, q.delivers(keys[0]))
	assert.EqualValues(t, 17, q.done[keys[0]])
	p.drained(keys[1])
	s.until(time.Second, "left", func() bool { return p.left })
	assert.False(t, p.ended)
	assert.Empty(t, p.recordsOf(lease.KindLeave)[0].Release.Keys, "the Leave should carry no partitions")
	assert.False(t, p.recordsOf(lease.KindLeave)[0].Leave.Keep)
	s.pass(10 * ms)
	assert.Equal(t, 4, q.numRunning())
	assert.Zero(t, p.numRunning())
	assert.False(t, p.did(Stop, keys[0]))
	out := p.m.Tick(p.clock(true))
	assert.Equal(t, Output{Wake: Never}, out)
}

func TestLeavingMemberHandsOnNewPartitionsWithoutStartingThem(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "a Release to q", func() bool { return len(p.recordsOf(lease.KindRelease)) == 1 })
	q.leave(false, 0)
	s.until(2*time.Second, "left", func() bool { return q.left })
	s.pass(10 * ms)
	assert.Empty(t, q.actions)
	assert.Equal(t, 2, p.numRunning())
}

func TestAbandonWritesALeaveAtOnceWithTheKnownOffsets(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	p.manualDrain = true
	k := firstRunning(p)
	s.pass(ms)
	p.commit(k, 23)
	p.leave(false, 0)
	s.pass(100 * ms)
	require.Empty(t, p.recordsOf(lease.KindLeave))
	p.do(p.m.Abandon(p.clock(false)))
	require.Len(t, p.recordsOf(lease.KindLeave), 1)
	r := p.recordsOf(lease.KindLeave)[0].Release.Keys
	require.Len(t, r, 1)
	assert.Equal(t, k, r[0].Key)
	assert.Equal(t, []int64{23}, r[0].Next)
	s.until(time.Second, "left", func() bool { return p.left })
	s.until(time.Second, "q to take all partitions", func() bool { return q.numRunning() == 4 })
	assert.EqualValues(t, 23, q.done[k])
	assert.True(t, p.did(Finish, k))
}

func TestLeaveForARestartReservesPartitionsWithTheirOffsets(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	k := firstRunning(p)
	p.commit(k, 31)
	n := len(p.written)
	p.leave(true, 20*time.Second)
	require.Equal(t, []lease.Kind{lease.KindLeave}, p.kinds(n))
	assert.Equal(t, lease.Leave{Keep: true, Grace: 20 * time.Second}, p.written[n].Leave)
	assert.Equal(t, []int64{31}, p.written[n].Release.Keys[0].Next)
	assert.False(t, p.delivers(k), "delivery must stop before the Leave is written")
	s.until(time.Second, "left", func() bool { return p.left })
	s.pass(15 * time.Second)
	assert.Equal(t, 2, q.numRunning())
	assert.Empty(t, q.recordsOf(lease.KindClaim), "parked partitions are reserved for the same client ID")
	l, ok := q.lease(k)
	assert.True(t, ok)
	assert.Equal(t, p.id, l.Instance)
	s.until(10*time.Second, "the end of the grace period", func() bool { return q.numRunning() == 4 })
	assert.EqualValues(t, 31, q.done[k])
}

func TestLostLeaveIsWrittenAgain(t *testing.T) {
	for _, keep := range []bool{false, true} {
		s := newScript(t)
		p := s.process("p", Config{}, want(partitionsOfT(1)))
		s.pass(3 * time.Second)
		p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindLeave }
		p.leave(keep, time.Minute)
		s.until(5*time.Second, "a second Leave", func() bool { return len(p.recordsOf(lease.KindLeave)) == 2 })
		assert.False(t, p.delivers(part(0)))
		p.lose = nil
		s.until(5*time.Second, "left", func() bool { return p.left })
	}
}

func TestALeaveThatIsTooLargeIsPrecededByReleases(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{MaxReleaseBytes: minRecordSize}, want(partitionsOfT(200)))
	s.pass(3 * time.Second)
	p.manualDrain = true
	commit := func(p *proc) {
		for k := range p.keys {
			p.commit(k, 5)
		}
	}
	commit(p)
	p.leave(false, 0)
	p.do(p.m.Abandon(p.clock(false)))
	s.until(time.Second, "left", func() bool { return p.left })
	require.NotEmpty(t, p.recordsOf(lease.KindRelease))
	q := s.process("q", Config{MaxReleaseBytes: minRecordSize}, want(partitionsOfT(200)))
	s.pass(3 * time.Second)
	for k := range q.keys {
		require.EqualValues(t, 5, q.done[k])
	}
	// If the member leaves for a restart, its partitions must stay reserved for it. Heartbeats, and not
	// Releases, then carry the offsets that do not fit in the Leave.
	for k := range q.keys {
		q.commit(k, 6)
	}
	n := len(q.written)
	q.leave(true, time.Minute)
	s.until(time.Second, "parked", func() bool { return q.left })
	assert.Greater(t, len(q.kinds(n)), 2)
	r := s.process("r", Config{Client: "q"}, want(partitionsOfT(200)))
	s.pass(time.Second)
	assert.Equal(t, 200, r.numRunning())
	for k := range r.keys {
		require.EqualValues(t, 6, r.done[k])
	}
}

func TestEvictionDuringLeaveReportsEndedNotLeft(t *testing.T) {
	s := newScript(t)
	p, q := balancedPair(s)
	p.manualDrain = true
	p.leave(false, 0)
	s.pass(time.Second)
	p.silent, p.readsBlocked = true, true
	s.until(20*time.Second, "eviction", func() bool { return q.numRunning() == 4 })
	p.readsBlocked = false
	s.pass(ms)
	assert.True(t, p.ended)
	assert.False(t, p.left)
}

func TestLeaveBeforeTheJoinIsWrittenCompletesAtOnce(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	m := New(Config{Instance: instance("x")}, p.m.shared, p.clock(true))
	out := m.Leave(false, 0, p.clock(false))
	assert.True(t, out.Left)
	assert.Empty(t, out.Appends)
}

func TestLeaveWaitsForTheJoinUnlessAbandoned(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	p.leave(false, 0)
	require.Equal(t, []lease.Kind{lease.KindJoin}, p.kinds(0))
	s.until(time.Second, "left", func() bool { return p.left })

	q := s.process("q", Config{}, want(partitionsOfT(1)))
	q.leave(false, 0)
	q.do(q.m.Abandon(q.clock(false)))
	assert.True(t, q.ended)
}

func TestLeaveStopsDeliveryAtOnce(t *testing.T) {
	for _, keep := range []bool{false, true} {
		s := newScript(t)
		p := s.process("p", Config{}, want(partitionsOfT(2)))
		s.pass(3 * time.Second)
		p.manualDrain = true
		p.leave(keep, time.Minute)
		for n := range int32(2) {
			assert.False(t, p.delivers(part(n)))
			assert.True(t, p.did(Drain, part(n)), "the process should get a Drain action")
		}
	}
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p.do(p.m.Abandon(p.clock(false)))
	assert.True(t, p.did(Drain, part(0)))
	require.Len(t, p.recordsOf(lease.KindLeave), 1)
}

// Anyone who may write to the coordination topic can forge our Leave. That ends our instance, but the
// process rejoins.
func TestForgedLeaveMakesTheMemberRejoin(t *testing.T) {
	for _, kind := range []lease.EventKind{lease.Left, lease.Parked} {
		m := memberWithPeers()
		out := m.Step([]lease.Event{{Kind: kind, Instance: instance("me")}}, Now{Mono: m.now})
		assert.True(t, out.Ended, kind)
		assert.False(t, out.Left, kind)
		assert.Equal(t, []Notice{{Kind: Rejoining, Other: instance("me")}}, out.Notices, kind)
	}
}
