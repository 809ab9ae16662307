package member

import (
	"bytes"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// evictTurn is how long each instance in a peer's rendezvous order waits for the previous one to
// evict that peer.
const evictTurn = 50 * time.Millisecond

// peer is another instance that has not ended.
type peer struct {
	id     lease.InstanceID
	client string
	ttl    time.Duration
	parked bool

	readAt    time.Duration // Mono at which we read its latest renewal
	silent    time.Duration // log-live time since then
	expiredAt time.Duration // Mono at which silent reached ttl; valid only while expired is set
	expired   bool          // it has been silent for its TTL

	rank  rank   // our cached position in its rendezvous order
	evict uint64 // the seq of our unresolved Evict of it, or 0
}

// rank caches how many live instances precede us in a peer's rendezvous order.
type rank struct {
	ahead    int
	complete bool   // all were counted; otherwise ahead is a lower bound
	version  uint64 // failureDetector.version when they were counted
}

// live reports whether the peer is not parked and has not been silent for its TTL of log-live time.
func (p *peer) live() bool { return !p.parked && !p.expired }

// failureDetector tracks the other instances, in the order of their first Joins.
type failureDetector struct {
	peers     []*peer
	byID      map[lease.InstanceID]*peer
	changedAt time.Duration // Mono at which the latest Join, Leave or Evict was applied

	// A group can have thousands of instances, each writing every few seconds. Values that depend
	// on all of them are therefore cached, instead of being computed for each record.
	version         uint64          // counts changes to the set of peers, their liveness and their TTLs
	expired         int             // the number of expired peers
	intervalVersion uint64          // the version for which Member.interval was computed
	expiry          expiryHeartbeat // the cached result of expiryHeartbeatDue
}

func (w *failureDetector) init() { w.byID = map[lease.InstanceID]*peer{} }

// peersAhead counts the live instances that precede us in a peer's rendezvous order, up to a limit.
// An instance that is not near the front reaches the limit after a few comparisons, however large
// the group is, so no member has to compute the whole order.
func (m *Member) peersAhead(p *peer, limit int) int {
	if p.rank.version != m.detector.version || !p.rank.complete && p.rank.ahead < limit {
		p.rank = rank{version: m.detector.version, complete: true}
		mine := lease.Place(p.id[:], m.cfg.Instance)
		for _, q := range m.detector.peers {
			if q == p || !q.live() {
				continue
			}
			if theirs := lease.Place(p.id[:], q.id); bytes.Compare(theirs[:], mine[:]) < 0 {
				continue
			}
			p.rank.ahead++
			if p.rank.ahead == limit {
				p.rank.complete = false
				break
			}
		}
	}
	return min(p.rank.ahead, limit)
}

// syncPeers makes the list of peers match the world state, without relying on events.
func (m *Member) syncPeers(now Now) {
	present := map[lease.InstanceID]bool{}
	for i := range m.world().Instances() {
		present[i.ID] = true
		m.updatePeer(i, now)
	}
	for _, p := range slices.Clone(m.detector.peers) {
		if !present[p.id] {
			m.removePeer(p.id)
		}
	}
}

// updatePeer adds or updates the peer for an instance. A new peer counts as renewed now, which is
// no earlier than when we read its renewal.
func (m *Member) updatePeer(i *lease.Instance, now Now) {
	if i.ID == m.cfg.Instance || i.Status == lease.Ended {
		return
	}
	p := m.detector.byID[i.ID]
	if p == nil {
		p = &peer{id: i.ID, client: i.Client, readAt: now.Mono, parked: true} // setLiveness below makes it live
		m.detector.peers = append(m.detector.peers, p)
		m.detector.byID[i.ID] = p
	}
	p.ttl = i.TTL
	if rule.Broken(rule.OwnTTL) {
		p.ttl = m.cfg.TTL
	}
	m.detector.version++
	m.setLiveness(p, i.Status == lease.IsParked, p.expired)
}

// removePeer forgets a peer that has ended.
func (m *Member) removePeer(id lease.InstanceID) {
	p := m.detector.byID[id]
	if p == nil {
		return
	}
	m.setLiveness(p, true, false)
	m.detector.version++
	delete(m.detector.byID, id)
	m.detector.peers = slices.DeleteFunc(m.detector.peers, func(q *peer) bool { return q == p })
}

// setLiveness sets the two fields that decide whether a peer is live, and updates what depends on
// them.
func (m *Member) setLiveness(p *peer, parked, expired bool) {
	if parked == p.parked && expired == p.expired {
		return
	}
	if was := p.live(); was != (!parked && !expired) {
		m.claims.stale = true // only live peers can be successors
	}
	switch {
	case expired && !p.expired:
		m.detector.expired++
	case p.expired && !expired:
		m.detector.expired--
	}
	p.parked, p.expired = parked, expired
	m.detector.version++
}

// peerRenewed handles a record that renewed another instance.
func (m *Member) peerRenewed(id lease.InstanceID, now Now) {
	p := m.detector.byID[id]
	if p == nil {
		return
	}
	p.readAt, p.silent = now.Mono, 0
	if m.detector.expiry.of == p {
		m.detector.expiry = expiryHeartbeat{}
	}
	m.setLiveness(p, p.parked, false)
	m.checkChallenge(p)
	if m.claims.waiting {
		m.claims.stale = true // a move may have been waiting for this renewal
	}
}

// addSilence adds log-live time to each peer's silence when one of our records is read back. Only
// then do we have evidence that the log was available since our previous read-back, so that the
// peers could have renewed. A long gap between two read-backs is no such evidence.
func (m *Member) addSilence(now time.Duration) {
	if !m.own.anyRead {
		return
	}
	since := now - m.own.readAt
	for _, p := range m.detector.peers {
		if m.gapCounts(since, p) {
			p.silent += min(since, now-p.readAt)
			m.checkExpiry(p, now)
		}
		if rule.Broken(rule.Timestamps) {
			m.compareTimestamps(p, now)
		}
	}
	m.challenge.addSilence(since, now)
}

// gapCounts reports whether a gap between two of our read-backs is short enough to count towards a
// peer's silence.
func (m *Member) gapCounts(since time.Duration, p *peer) bool {
	return since < p.ttl/2 && since < max(2*m.interval, p.ttl/4)
}

// checkExpiry marks a peer as expired once it has been silent for its TTL.
func (m *Member) checkExpiry(p *peer, now time.Duration) {
	if p.silent >= silenceLimit(p.ttl) && !p.expired {
		p.expiredAt = now
		m.setLiveness(p, p.parked, true)
	}
}

// silenceLimit returns how long a peer with this TTL may be silent.
func silenceLimit(ttl time.Duration) time.Duration {
	if rule.Broken(rule.EvictEarly) {
		return ttl * 6 / 10
	}
	return ttl
}

// computeInterval returns our heartbeat interval. It must be short enough for our own TTL, and for
// the TTL of each peer that we watch. We watch a peer if we are among the first two in its
// rendezvous order.
func (m *Member) computeInterval() time.Duration {
	d := min(m.cfg.Heartbeat, m.ttl()/5)
	for _, p := range m.detector.peers {
		if p.ttl/5 < d && m.peersAhead(p, 2) < 2 {
			d = p.ttl / 5
		}
	}
	return d
}

// expiryHeartbeat caches the result of expiryHeartbeatDue, with the inputs that it was computed
// from.
type expiryHeartbeat struct {
	version               uint64
	read, newest, regular time.Duration

	due time.Duration
	of  *peer // the peer that it is for, or nil if due is the regular heartbeat
}

// expiryHeartbeatDue returns the time of the regular heartbeat, or an earlier time at which a peer
// that we watch will have been silent for its TTL. Reading back a heartbeat written at that moment
// proves the expiry as early as possible.
func (m *Member) expiryHeartbeatDue(regular time.Duration) time.Duration {
	if !m.own.anyRead {
		return regular
	}
	w := &m.detector
	newest := m.lastWriteTime()
	if k := &w.expiry; k.version == w.version && k.read == m.own.readAt && k.newest == newest && k.regular == regular {
		return k.due
	}
	w.expiry = expiryHeartbeat{version: w.version, read: m.own.readAt, newest: newest, regular: regular, due: regular}
	for _, p := range w.peers {
		// A record written at or after t will prove the expiry anyway.
		if t := max(m.own.readAt, p.readAt) + silenceLimit(p.ttl) - p.silent; !p.expired && newest < t && t < w.expiry.due && m.peersAhead(p, 2) < 2 {
			w.expiry.due, w.expiry.of = t, p
		}
	}
	return w.expiry.due
}

// lastWriteTime returns when our latest unresolved record was created, or the time of the latest
// read-back if there is none. Reading that record back will show that the log was available until
// then.
func (m *Member) lastWriteTime() time.Duration {
	if n := len(m.own.sent); n > 0 {
		return m.own.sent[n-1].started.Mono
	}
	return m.own.readAt
}

// evictDue returns when we may next evict a peer. The first live instance in an expired peer's
// rendezvous order may do so immediately, and each later one waits another evictTurn.
func (m *Member) evictDue() time.Duration {
	due := Never
	if m.detector.expired == 0 && !rule.Broken(rule.LogLive) {
		return due
	}
	for _, p := range m.detector.peers {
		due = min(due, m.evictAt(p))
	}
	return due
}

func (m *Member) evictAt(p *peer) time.Duration {
	switch {
	case rule.Broken(rule.LogLive) && !p.expired && p.evict == 0:
		return p.readAt + p.ttl
	case !p.expired, p.evict != 0, m.writesSuspended():
		return Never
	}
	passed := 1 + int((m.now-p.expiredAt)/evictTurn) // the number of turns that have begun
	return max(p.expiredAt+time.Duration(m.peersAhead(p, passed))*evictTurn, m.pending.retryAt)
}

// evict writes an Evict for the expired peers whose eviction is due. It names the renewal from
// which each one's silence was counted, so it has no effect on a peer that has renewed since.
func (m *Member) evict(now Now) {
	if m.now < m.evictDue() {
		return
	}
	var targets []lease.Target
	var due []*peer
	for _, p := range m.detector.peers {
		if !p.expired || m.now < m.evictAt(p) {
			continue
		}
		i := m.world().Instance(p.id)
		if i == nil {
			continue
		}
		targets = append(targets, lease.Target{Instance: p.id, Renewed: i.Renewed})
		due = append(due, p)
	}
	for part := range slices.Chunk(targets, max(m.own.maxSize/targetSize, 1)) {
		seq := m.write(lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: part}}, now)
		for range part {
			due[0].evict = seq
			due = due[1:]
		}
	}
}

// resolveEvictions allows another Evict of a peer that remains after ours was resolved, whatever
// the outcome.
func (m *Member) resolveEvictions(r resolution) {
	for _, p := range m.detector.peers {
		if r.of(p.evict) != unresolved {
			p.evict = 0
		}
	}
}

// LiveTime returns the log-live time since we read the latest renewal of t, for status displays and
// tests.
func (m *Member) LiveTime(t lease.InstanceID) time.Duration {
	if p := m.detector.byID[t]; p != nil {
		return p.silent
	}
	return 0
}
