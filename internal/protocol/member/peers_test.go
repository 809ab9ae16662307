package member

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// memberWithPeers returns a member in the joined stage, with the given peers put directly into its failure detector.
func memberWithPeers(peers ...*peer) *Member {
	log := history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})})
	m := New(Config{Instance: instance("me"), TTL: 10 * time.Second}, &Shared{Log: log, Planner: &policy.Planner{}}, Now{Mono: time.Hour})
	m.stage, m.interval = joined, 2*time.Second
	m.own.anyRead, m.own.readAt = true, time.Hour
	for i, p := range peers {
		p.id = instance(string(rune('a' + i)))
		m.detector.peers = append(m.detector.peers, p)
		m.detector.byID[p.id] = p
	}
	return m
}

func TestPeerSilenceCountsOnlyShortGapsBetweenReadBacks(t *testing.T) {
	const sec = time.Second
	for _, c := range []struct {
		name       string
		ttl        time.Duration
		pace       time.Duration
		since      time.Duration // time since our previous read-back
		readBefore time.Duration // how long ago the peer's renewal was read
		want       time.Duration
	}{
		{"usual", 10 * sec, 2 * sec, 2 * sec, 3 * sec, 2 * sec},
		{"counted only since the renewal was read", 10 * sec, 2 * sec, 2 * sec, 500 * ms, 500 * ms},
		{"under two intervals", 10 * sec, 2 * sec, 4*sec - 1, 9 * sec, 4*sec - 1},
		{"two intervals is too long", 10 * sec, 2 * sec, 4 * sec, 9 * sec, 0},
		{"under a quarter of its ttl though over two intervals", 20 * sec, sec, 5*sec - 1, 9 * sec, 5*sec - 1},
		{"a quarter of its ttl is too long", 20 * sec, sec, 5 * sec, 9 * sec, 0},
		{"half its ttl is too long, though under two intervals", 3 * sec, 2 * sec, 1500 * ms, 9 * sec, 0},
		{"under half its ttl", 3 * sec, 2 * sec, 1500*ms - 1, 9 * sec, 1500*ms - 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &peer{ttl: c.ttl, readAt: time.Hour + c.since - c.readBefore}
			m := memberWithPeers(p)
			m.interval = c.pace
			m.addSilence(time.Hour + c.since)
			assert.Equal(t, c.want, p.silent)
		})
	}
}

func TestFastReclaimCountsOnlyShortGapsAsTheOldInstancesSilence(t *testing.T) {
	p := challenge{active: true, since: time.Hour}
	p.addSilence(500*ms, time.Hour+200*ms)
	assert.Equal(t, 200*ms, p.silent, "the silence counts from the Join")
	p.addSilence(999*ms, time.Hour+1199*ms)
	assert.Equal(t, 1199*ms, p.silent)
	p.addSilence(challengeSilence, time.Hour+3*time.Second)
	assert.Equal(t, 1199*ms, p.silent)
}

func TestRenewalResetsPeerSilence(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	q := s.process("q", Config{}, want())
	s.pass(time.Second)
	q.silent = true
	s.pass(8 * time.Second)
	require.Greater(t, p.m.LiveTime(q.id), 5*time.Second)
	q.release()
	s.pass(writeDelay + readDelay)
	assert.Zero(t, p.m.LiveTime(q.id))
	assert.Zero(t, p.m.LiveTime(instance("nobody")))
}

func TestCoordinationTopicOutageEvictsNoMember(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "balance", func() bool { return q.numRunning() == 1 })
	for _, d := range []time.Duration{5 * time.Second, 9 * time.Second, 11 * time.Second, time.Hour} {
		s.outage = true
		s.pass(d)
		s.outage = false
		s.pass(6 * time.Second)
		require.Empty(t, append(p.recordsOf(lease.KindEvict), q.recordsOf(lease.KindEvict)...), "after %v", d)
		assert.True(t, p.numRunning() == 1 && q.numRunning() == 1, "after %v", d)
	}
}

func TestMemberHeartbeatsExactlyWhenASilentPeersTTLEnds(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	q := s.process("q", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	q.crashed = true
	s.flights = nil
	last := s.log[lastRecordIndex(s.log, q.id)].Offset
	require.Greater(t, s.now, s.appendedAt[last])
	read := s.appendedAt[last] + readDelay
	s.until(12*time.Second, "eviction", func() bool { return len(p.recordsOf(lease.KindEvict)) == 1 })
	at := p.timesOf(lease.KindEvict)[0]
	assert.Equal(t, read+10*time.Second+writeDelay+readDelay, at, "a heartbeat at exactly a ttl, and the Evict when it is read back")
	assert.Equal(t, last, p.recordsOf(lease.KindEvict)[0].Evict.Targets[0].Renewed, "the Evict should name the peer's last renewal")
}

func TestOnlyTwoMembersHeartbeatWhenASilentPeersTTLEnds(t *testing.T) {
	s := newScript(t)
	var ps []*proc
	for _, n := range []string{"p1", "p2", "p3"} {
		ps = append(ps, s.process(n, Config{}, want()))
	}
	dead := s.process("dead", Config{}, want())
	s.pass(3 * time.Second)
	order := rendezvous(dead.id[:], ps)
	dead.crashed = true
	s.flights = nil
	proof := s.appendedAt[lastRecordIndex(s.log, dead.id)] + readDelay + 10*time.Second
	for _, p := range ps {
		p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	}
	s.pass(11 * time.Second)
	assert.Contains(t, order[0].timesOf(lease.KindHeartbeat), proof)
	assert.Contains(t, order[1].timesOf(lease.KindHeartbeat), proof)
	assert.NotContains(t, order[2].timesOf(lease.KindHeartbeat), proof)
}

func lastRecordIndex(log []lease.Record, id lease.InstanceID) int {
	for i, l := range slices.Backward(log) {
		if l.Instance == id {
			return i
		}
	}
	return -1
}

func TestMembersTryToEvictAPeerInRendezvousHashOrder(t *testing.T) {
	s := newScript(t)
	var ps []*proc
	for _, n := range []string{"p1", "p2", "p3", "p4"} {
		ps = append(ps, s.process(n, Config{}, want()))
	}
	dead := s.process("dead", Config{}, want())
	s.pass(3 * time.Second)
	order := rendezvous(dead.id[:], ps)
	for i, p := range order {
		require.Equal(t, i, p.m.peersAhead(p.m.detector.byID[dead.id], len(ps)))
	}
	dead.crashed = true
	// The Evicts of all members but the last are lost.
	for _, p := range order[:3] {
		p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	}
	s.until(15*time.Second, "eviction by the last", func() bool { return len(order[3].recordsOf(lease.KindEvict)) > 0 })
	for i, p := range order {
		require.NotEmpty(t, p.recordsOf(lease.KindEvict))
		passed := p.timesOf(lease.KindEvict)[0] - time.Duration(i)*evictTurn
		assert.Contains(t, readBackTimes(s, p), passed, "the Evict should come %d turns after a read-back", i)
	}
	s.pass(10 * ms)
	assert.Equal(t, lease.Ended, order[0].log.World().Instance(dead.id).Status)
}

// readBackTimes returns the times at which p read its own records back.
func readBackTimes(s *script, p *proc) (at []time.Duration) {
	for i, r := range s.log {
		if r.Instance == p.id {
			at = append(at, s.appendedAt[i]+readDelay)
		}
	}
	return at
}

// rendezvous sorts processes with an independent implementation of the rendezvous order.
func rendezvous(x []byte, ps []*proc) []*proc {
	sorted := slices.Clone(ps)
	slices.SortFunc(sorted, func(a, b *proc) int {
		h := func(p *proc) []byte { d := sha256.New(); d.Write(x); d.Write(p.id[:]); return d.Sum(nil) }
		return bytes.Compare(h(b), h(a))
	})
	return sorted
}

func TestRendezvousOrderSortsInstancesByDescendingHash(t *testing.T) {
	ids := []lease.InstanceID{instance("a"), instance("b"), instance("c"), instance("d"), instance("e")}
	x := []byte("x")
	lease.Rank(x, ids)
	for i := 1; i < len(ids); i++ {
		a, b := lease.Place(x, ids[i-1]), lease.Place(x, ids[i])
		assert.Positive(t, bytes.Compare(a[:], b[:]))
	}
}

func TestRendezvousOrderCountsOnlyLiveInstances(t *testing.T) {
	s := newScript(t)
	var ps []*proc
	for _, n := range []string{"p1", "p2", "p3", "p4", "p5"} {
		ps = append(ps, s.process(n, Config{}, want()))
	}
	s.pass(3 * time.Second)
	check := func() {
		t.Helper()
		for _, p := range ps {
			for _, q := range p.m.detector.peers {
				ahead := 0
				mine := lease.Place(q.id[:], p.id)
				for _, o := range p.m.detector.peers {
					if theirs := lease.Place(q.id[:], o.id); o != q && o.live() && bytes.Compare(theirs[:], mine[:]) > 0 {
						ahead++
					}
				}
				for limit := 1; limit <= len(ps); limit++ {
					assert.Equal(t, min(ahead, limit), p.m.peersAhead(q, limit))
				}
			}
		}
	}
	check()
	ps[0].leave(true, time.Hour)
	s.pass(time.Second)
	check()
	ps[1].leave(false, 0)
	s.pass(time.Second)
	ps = ps[2:]
	check()
	ps[0].silent = true
	ps[1].lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	ps[2].lose = ps[1].lose
	s.pass(15 * time.Second)
	require.True(t, ps[1].m.detector.byID[ps[0].id].expired)
	check()
	ps[0].release()
	s.pass(time.Second)
	require.False(t, ps[1].m.detector.byID[ps[0].id].expired)
	check()
	_ = s.process("new", Config{}, want())
	s.pass(time.Second)
	check()
}

func TestLostEvictIsRetriedOnlyIfStillDue(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	q := s.process("q", Config{}, want())
	s.pass(3 * time.Second)
	q.silent = true
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	s.until(15*time.Second, "an Evict", func() bool { return len(p.recordsOf(lease.KindEvict)) == 1 })
	s.pass(ms)
	require.Len(t, p.recordsOf(lease.KindEvict), 1, "only one Evict may be in flight")
	q.release() // q's renewal arrives before p's next record
	p.lose = nil
	s.pass(5 * time.Second)
	assert.Len(t, p.recordsOf(lease.KindEvict), 1, "the Evict is no longer needed")
	assert.False(t, q.ended)

	q.silent = true
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindEvict }
	s.until(15*time.Second, "an Evict", func() bool { return len(p.recordsOf(lease.KindEvict)) == 2 })
	p.lose = nil
	s.until(3*time.Second, "another Evict", func() bool { return len(p.recordsOf(lease.KindEvict)) == 3 })
	s.pass(10 * ms)
	assert.Equal(t, lease.Ended, p.log.World().Instance(q.id).Status)
}

func TestMemberThatLeftForARestartIsEvictedAfterItsGracePeriod(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	s.until(5*time.Second, "balance", func() bool { return q.numRunning() == 1 })
	q.leave(true, time.Minute)
	s.until(time.Second, "park", func() bool { return q.left })
	parked := s.now
	s.pass(59 * time.Second)
	assert.Equal(t, 1, p.numRunning())
	s.until(5*time.Second, "eviction", func() bool { return p.numRunning() == 2 })
	assert.Greater(t, s.now-parked, time.Minute)
}

func TestHeartbeatIntervalIsAtMostAFifthOfOwnAndMonitoredPeersTTLs(t *testing.T) {
	const sec = time.Second
	for _, c := range []struct {
		name  string
		own   time.Duration // the configured heartbeat interval
		ttl   time.Duration
		peers []*peer
		want  time.Duration
	}{
		{"the configured interval", sec, 10 * sec, nil, sec},
		{"a fifth of its own ttl", 5 * sec, 10 * sec, nil, 2 * sec},
		{"a fifth of a peer's ttl, as its first watcher", 5 * sec, 10 * sec, []*peer{{ttl: 4 * sec, rank: rank{ahead: 0, complete: true}}}, 800 * ms},
		{"a fifth of a peer's ttl, as its second watcher", 5 * sec, 10 * sec, []*peer{{ttl: 4 * sec, rank: rank{ahead: 1, complete: true}}}, 800 * ms},
		{"third in a peer's order, so not a watcher", 5 * sec, 10 * sec, []*peer{{ttl: 4 * sec, rank: rank{ahead: 2, complete: true}}}, 2 * sec},
		{"the shortest of all", 5 * sec, 10 * sec, []*peer{{ttl: 4 * sec, rank: rank{ahead: 1, complete: true}}, {ttl: 3 * sec, rank: rank{ahead: 1, complete: true}}, {ttl: sec, rank: rank{ahead: 3, complete: true}}}, 600 * ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := memberWithPeers(c.peers...)
			m.cfg.Heartbeat, m.cfg.TTL = c.own, c.ttl
			assert.Equal(t, c.want, m.computeInterval())
		})
	}
}

// checkCaches checks that the member's cached values match freshly computed ones.
func (m *Member) checkCaches(t testing.TB) {
	dead := 0
	for _, p := range m.detector.peers {
		if p.expired {
			dead++
		}
	}
	if m.detector.expired != dead {
		t.Fatalf("%d peers are counted as expired, want %d", m.detector.expired, dead)
	}
	if m.stage != joined {
		return
	}
	if want := m.computeInterval(); m.interval != want {
		t.Fatalf("the heartbeat interval is %v, want %v", m.interval, want)
	}
	regular := m.heartbeat.last + m.interval*m.heartbeat.jitter/1000
	kept := m.expiryHeartbeatDue(regular)
	before := m.detector.expiry
	m.detector.expiry = expiryHeartbeat{}
	if want := m.expiryHeartbeatDue(regular); kept != want {
		t.Fatalf("the expiry heartbeat is due at %v, want %v", kept, want)
	}
	m.detector.expiry = before
}

func TestPeerRenewalCancelsTheHeartbeatScheduledForItsExpiry(t *testing.T) {
	const sec = time.Second
	p, q := &peer{ttl: 10 * sec, readAt: time.Hour, silent: 9 * sec}, &peer{ttl: 10 * sec, readAt: time.Hour, silent: 8 * sec}
	m := memberWithPeers(p, q)
	require.Equal(t, time.Hour+sec, m.expiryHeartbeatDue(time.Hour+3*sec))
	m.peerRenewed(p.id, Now{Mono: time.Hour + 500*ms})
	require.Equal(t, time.Hour+2*sec, m.expiryHeartbeatDue(time.Hour+3*sec), "the next peer's expiry should be due")
	m.peerRenewed(q.id, Now{Mono: time.Hour + 600*ms})
	require.Equal(t, time.Hour+3*sec, m.expiryHeartbeatDue(time.Hour+3*sec), "the regular heartbeat should be enough")
}
