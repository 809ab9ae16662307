package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// applySilently applies a record to the member's world state, without passing its events to the member.
// It returns the record's offset.
func (m *Member) applySilently(rec lease.Record) int64 {
	p, _ := m.shared.Log.Position()
	rec.Offset = p + 1
	m.shared.Log.Take(&rec, nil, nil)
	return rec.Offset
}

// applyJoinSilently calls applySilently with the first Join of another instance.
func (m *Member) applyJoinSilently(id lease.InstanceID) int64 {
	return m.applySilently(lease.Record{Kind: lease.KindJoin, Instance: id, Seq: 1, Join: lease.Join{Client: "o", TTL: 10 * time.Second}})
}

func TestEvictNamesOnlyPeersWhoseEvictionIsDue(t *testing.T) {
	const ttl = 10 * time.Second
	live := &peer{ttl: ttl}
	due := &peer{ttl: ttl, expired: true, expiredAt: time.Hour, rank: rank{complete: true}}
	asked := &peer{ttl: ttl, expired: true, expiredAt: time.Hour, rank: rank{complete: true}, evict: 7}
	later := &peer{ttl: ttl, expired: true, expiredAt: time.Hour, rank: rank{ahead: 1, complete: true}}
	gone := &peer{ttl: ttl, expired: true, expiredAt: time.Hour, rank: rank{complete: true}}
	also := &peer{ttl: ttl, expired: true, expiredAt: time.Hour, rank: rank{complete: true}}
	m := memberWithPeers(live, due, asked, later, gone, also)
	m.detector.expired = 5
	renewed := map[*peer]int64{}
	for _, p := range []*peer{live, due, asked, later, also} {
		renewed[p] = m.applyJoinSilently(p.id)
	}
	m.evict(Now{Mono: m.now})
	require.Len(t, m.out.Appends, 1)
	rec := m.out.Appends[0].Record
	assert.Equal(t, []lease.Target{{Instance: due.id, Renewed: renewed[due]}, {Instance: also.id, Renewed: renewed[also]}}, rec.Evict.Targets)
	assert.False(t, rec.Evict.Takeover)
	for p, evict := range map[*peer]uint64{live: 0, due: rec.Seq, asked: 7, later: 0, gone: 0, also: rec.Seq} {
		assert.Equal(t, evict, p.evict)
	}
	m.now += evictTurn - 1
	m.evict(Now{Mono: m.now})
	require.Len(t, m.out.Appends, 1, "not yet")
	m.now++
	m.evict(Now{Mono: m.now})
	require.Len(t, m.out.Appends, 2)
	assert.Equal(t, []lease.Target{{Instance: later.id, Renewed: renewed[later]}}, m.out.Appends[1].Record.Evict.Targets)
}

func TestNoEvictWhileWritesAreSuspendedOrBackingOff(t *testing.T) {
	p := &peer{ttl: 10 * time.Second, expired: true, expiredAt: time.Hour, rank: rank{complete: true}}
	m := memberWithPeers(p)
	m.detector.expired = 1
	m.applyJoinSilently(p.id)
	m.own.overdue = 5
	m.evict(Now{Mono: m.now})
	m.own.overdue, m.pending.retryAt = 0, m.now+1
	m.evict(Now{Mono: m.now})
	assert.Empty(t, m.out.Appends, "no Evict while a read-back is overdue, or just after a rejection")
	m.pending.retryAt--
	m.evict(Now{Mono: m.now})
	assert.Len(t, m.out.Appends, 1)
}

// A member schedules a heartbeat for the moment when a peer's TTL ends, and caches that time. The time
// must be recomputed when any of its inputs changes.
func TestHeartbeatAtAPeersExpiryIsRescheduledWhenAnInputChanges(t *testing.T) {
	const sec = time.Second
	for _, c := range []struct {
		name   string
		change func(m *Member, p *peer)
		want   time.Duration
	}{
		{"no change", func(*Member, *peer) {}, sec},
		{"a record of ours is read back", func(m *Member, _ *peer) { m.own.readAt += 500 * ms }, 1500 * ms},
		{"our newest record will prove the expiry", func(m *Member, _ *peer) { m.own.sent[0].started.Mono = time.Hour + sec }, 3 * sec},
		{"our newest record is just too early", func(m *Member, _ *peer) { m.own.sent[0].started.Mono = time.Hour + sec - 1 }, sec},
		{"the peer's TTL changes", func(m *Member, p *peer) { p.ttl += sec; m.detector.version++ }, 2 * sec},
		{"two watchers are ahead of us", func(m *Member, p *peer) {
			m.detector.version++
			p.rank = rank{ahead: 2, complete: true, version: m.detector.version}
		}, 3 * sec},
		{"one watcher is ahead of us", func(m *Member, p *peer) {
			m.detector.version++
			p.rank = rank{ahead: 1, complete: true, version: m.detector.version}
		}, sec},
		{"the peer has expired", func(m *Member, p *peer) { m.setLiveness(p, false, true) }, 3 * sec},
		{"no record of ours was read back", func(m *Member, _ *peer) { m.own.anyRead = false }, 3 * sec},
	} {
		p := &peer{ttl: 10 * sec, readAt: time.Hour, silent: 9 * sec}
		m := memberWithPeers(p)
		m.own.sent = []sentRecord{{seq: 4, started: Now{Mono: time.Hour - sec}, acked: -1}}
		require.Equal(t, time.Hour+sec, m.expiryHeartbeatDue(time.Hour+3*sec))
		c.change(m, p)
		assert.Equal(t, time.Hour+c.want, m.expiryHeartbeatDue(time.Hour+3*sec), c.name)
	}
	m := memberWithPeers(&peer{ttl: 10 * sec, readAt: time.Hour, silent: 9 * sec})
	require.Equal(t, time.Hour+sec, m.expiryHeartbeatDue(time.Hour+3*sec))
	assert.Equal(t, time.Hour+500*ms, m.expiryHeartbeatDue(time.Hour+500*ms), "the regular heartbeat is earlier")
	assert.Equal(t, m.own.readAt, m.lastWriteTime(), "no record is in flight")
}

func TestPeerSilenceIsNotCountedBeforeTheFirstReadBack(t *testing.T) {
	p := &peer{ttl: 10 * time.Second, readAt: time.Hour}
	m := memberWithPeers(p)
	m.own.anyRead = false
	m.addSilence(time.Hour + time.Second)
	assert.Zero(t, p.silent)
}

func TestPeerLivenessChangeTriggersAReconcile(t *testing.T) {
	for _, c := range []struct{ fromParked, fromDead, toParked, toDead, stale bool }{
		{false, false, true, false, true},
		{false, false, false, true, true},
		{true, false, false, false, true},
		{false, true, false, false, true},
		{true, false, true, true, false},
		{true, true, false, true, false},
		{false, false, false, false, false},
	} {
		p := &peer{ttl: 10 * time.Second, parked: c.fromParked, expired: c.fromDead}
		m := memberWithPeers(p)
		m.claims.stale = false
		m.setLiveness(p, c.toParked, c.toDead)
		assert.Equal(t, c.stale, m.claims.stale, c)
		assert.True(t, p.parked == c.toParked && p.expired == c.toDead)
	}
}

func TestFailureDetectorIgnoresItselfAndEndedInstances(t *testing.T) {
	m := memberWithPeers()
	m.updatePeer(&lease.Instance{ID: m.cfg.Instance, Status: lease.Alive}, Now{Mono: m.now})
	m.updatePeer(&lease.Instance{ID: instance("ended"), Status: lease.Ended}, Now{Mono: m.now})
	assert.Empty(t, m.detector.peers)
	other := &lease.Instance{ID: instance("other"), Status: lease.Alive, TTL: time.Second}
	m.updatePeer(other, Now{Mono: m.now})
	require.Len(t, m.detector.peers, 1)
	turn := m.detector.version
	other.TTL = 2 * time.Second
	m.updatePeer(other, Now{Mono: m.now})
	assert.Equal(t, 2*time.Second, m.detector.peers[0].ttl)
	assert.Greater(t, m.detector.version, turn, "a new TTL must invalidate the cached values")
}
