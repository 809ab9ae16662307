package member

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

const (
	// challengeSilence is how much log-live time a challenged instance has to respond before it
	// counts as dead.
	challengeSilence = time.Second
	// reclaimWait is how long after our first subscription we keep a reclaimed key that no consumer
	// subscribes to.
	reclaimWait = 5 * time.Second
)

// challenge checks whether the instance that had our client ID when we joined is still running. Our
// first Join is the challenge, and any record from that instance is the response.
type challenge struct {
	active  bool // there was exactly one; it has not responded, and no third has joined
	target  lease.InstanceID
	since   time.Duration // Mono at which our Join was read back
	silent  time.Duration // log-live time since then
	evict   uint64        // the seq of our takeover until it is resolved, or 0
	several bool          // there were several, which may all be dead, so none is challenged
}

// sameClientPeers returns the other instances that have our client ID and are not parked.
func (m *Member) sameClientPeers() []*peer {
	var list []*peer
	for _, p := range m.detector.peers {
		if (p.client == m.cfg.Client || rule.Broken(rule.TakeoverClient)) && !p.parked {
			list = append(list, p)
		}
	}
	return list
}

// startChallenge runs when our first Join is read back. It challenges the instance with our client
// ID if there is exactly one.
func (m *Member) startChallenge() {
	present := m.sameClientPeers()
	switch len(present) {
	case 0:
	case 1:
		m.challenge = challenge{active: true, target: present[0].id, since: m.now}
	default:
		m.challenge = challenge{several: true}
	}
}

// sameClientJoined handles the first Join of another instance with our client ID. before lists the
// other such instances at that record. If there are none, the Join challenges us, and we respond
// with an immediate heartbeat. Any challenge of our own ends, because two new instances could
// otherwise each take the other for dead.
func (m *Member) sameClientJoined(id lease.InstanceID, before []*peer) {
	if m.stage != joined {
		return
	}
	if len(before) == 0 {
		m.heartbeat.extraAt = m.now
	}
	m.reportClientInUse(id)
}

// checkChallenge ends the challenge if the peer that has just renewed is one that it concerns.
func (m *Member) checkChallenge(p *peer) {
	if p.id == m.challenge.target && !rule.Broken(rule.TakeoverOrder) || m.challenge.several && p.client == m.cfg.Client {
		m.reportClientInUse(p.id)
	}
}

// reportClientInUse ends the challenge, if there is one, and reports the duplicate client ID. Both
// instances stay in the group.
func (m *Member) reportClientInUse(id lease.InstanceID) {
	if m.challenge.active || m.challenge.several {
		m.challenge = challenge{}
		m.addNotice(Notice{Kind: ClientInUse, Other: id})
	}
}

// addSilence counts log-live time as Member.addSilence does, starting from the read-back of our
// Join.
func (p *challenge) addSilence(since, now time.Duration) {
	if p.active && since < challengeSilence {
		p.silent += min(since, now-p.since)
	}
}

// challengeHeartbeatDue returns when the challenge needs a heartbeat to count log-live time: every
// half of challengeSilence, and at the moment when a read-back would complete it.
func (m *Member) challengeHeartbeatDue() time.Duration {
	p := &m.challenge
	if !p.active || p.silent >= challengeSilence {
		return Never
	}
	due := m.heartbeat.last + challengeSilence/2
	if t := m.own.readAt + challengeSilence - p.silent; m.lastWriteTime() < t {
		due = min(due, t)
	}
	return due
}

// takeOverDue returns when we may take over the keys of the instance that did not respond. A
// consumer must have set FastReclaim.
func (m *Member) takeOverDue() time.Duration {
	p := &m.challenge
	if !p.active || p.silent < challengeSilence || p.evict != 0 || !m.claims.want.FastReclaim || m.leaving.active || m.writesSuspended() {
		return Never
	}
	return max(m.now, m.pending.retryAt)
}

// takeOver writes an Evict that gives us the keys of the challenged instance. Applying that record
// checks again that the instance has written nothing since our Join.
func (m *Member) takeOver(now Now) {
	if m.now < m.takeOverDue() {
		return
	}
	i := m.world().Instance(m.challenge.target)
	present := m.sameClientPeers()
	if i == nil || len(present) != 1 || present[0].id != m.challenge.target {
		m.challenge = challenge{}
		return
	}
	m.challenge.evict = m.write(lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{
		Takeover: true, Targets: []lease.Target{{Instance: i.ID, Renewed: i.Renewed}},
	}}, now)
}

// resolveTakeOver ends the challenge once the takeover has been read back, whether or not it
// succeeded. A takeover that was lost or rejected is reconsidered.
func (m *Member) resolveTakeOver(r resolution) {
	switch r.of(m.challenge.evict) {
	case accepted:
		m.challenge = challenge{}
	case noEffect:
		m.challenge.evict = 0
	}
}

// reclaimOpen reports whether reclaimed keys are still being kept for consumers that have yet to
// subscribe.
func (m *Member) reclaimOpen() bool {
	return m.claims.firstSubscribed == Never || m.now < m.claims.firstSubscribed+reclaimWait
}
