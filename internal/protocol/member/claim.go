package member

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	minTurn         = 50 * time.Millisecond
	minClaimBackoff = time.Second
	maxClaimBackoff = time.Minute
	refusedWait     = time.Second
)

// claimBackoff delays our next Claim of a key that we released as unfit, or that was refused.
type claimBackoff struct {
	at   time.Duration // the Mono time from which the key may be claimed
	wait time.Duration // the length of this delay, which the next unfit Release doubles
}

// freeKey is a free key that we subscribe to.
type freeKey struct {
	since time.Duration // the Mono time at which we first saw it free
	turn  int           // a lower bound of our turn to claim it; -1 if we may not claim it
}

// pendingClaims tracks the keys that we may claim or are claiming.
type pendingClaims struct {
	free      map[lease.Key]freeKey
	requested map[lease.Key]uint64 // the seq of each key's Claim, until its outcome is known
	backoff   map[lease.Key]claimBackoff
	retryAt   time.Duration // Mono; after a rejected record, most kinds of record wait until then
}

func (t *pendingClaims) init() {
	t.free = map[lease.Key]freeKey{}
	t.requested = map[lease.Key]uint64{}
	t.backoff = map[lease.Key]claimBackoff{}
}

// turnLength returns how long each candidate for a free key waits for the one before it.
func (m *Member) turnLength() time.Duration { return max(3*m.own.roundTrip, minTurn) }

// claimKeys claims all the keys that are due now, in as few records as possible.
func (m *Member) claimKeys(now Now) {
	t := &m.pending
	if m.leaving.active || m.writesSuspended() {
		return // if writes are suspended, the read-back that resumes them triggers a reconcile
	}
	if m.now < t.retryAt {
		m.reconcileAt(t.retryAt)
		return
	}
	keys := m.parkedKeys()
	chosen := map[lease.Key]bool{}
	for _, k := range keys {
		chosen[k] = true
	}
	choose := func(k lease.Key) {
		if !chosen[k] {
			chosen[k] = true
			keys = append(keys, k)
		}
	}
	for _, k := range m.claims.want.Pinned {
		if m.grantable(k) && m.mayClaim(k) {
			choose(k)
		}
	}
	room := m.room()
	for _, ours := range [][]lease.Key{m.claims.plan.Greedy(m.cfg.Instance), m.claims.plan.Planned(m.cfg.Instance)} {
		for _, k := range ours {
			if !chosen[k] && m.mayClaim(k) && room.take(m, k) {
				choose(k)
			}
		}
	}
	for _, k := range m.claims.plan.Free() {
		if !chosen[k] && m.isOurTurn(k) && m.mayClaim(k) && room.take(m, k) {
			choose(k)
		}
	}
	slices.SortFunc(keys, lease.CompareKeys)
	for _, part := range split(m.claimSets(keys, now), m.own.maxSize, claimSize) {
		m.writeClaim(lease.Claim{Keys: part}, now)
	}
}

func claimSize(k lease.Key) int { return keySize + len(k.Topic) }

func (m *Member) writeClaim(c lease.Claim, now Now) {
	seq := m.write(lease.Record{Kind: lease.KindClaim, Claim: c}, now)
	for _, k := range c.Keys {
		m.pending.requested[k] = seq
	}
}

// grantable reports whether a Claim of a key would be granted, because it is free or is parked for
// our client ID.
func (m *Member) grantable(k lease.Key) bool {
	for _, l := range m.world().Conflicts(k) {
		if p := m.detector.byID[l.Instance]; p == nil || !p.parked || p.client != m.cfg.Client {
			return false
		}
	}
	return true
}

// trackFreeKeys records, for a new assignment, which free keys we subscribe to and since when each
// has been free.
func (m *Member) trackFreeKeys() {
	t := &m.pending
	free := make(map[lease.Key]freeKey, len(t.free))
	for _, k := range m.claims.plan.Free() {
		if _, ok := m.wants(k); !ok {
			continue
		}
		v, ok := t.free[k]
		if !ok {
			v.since = m.now
		}
		v.turn = 1 // turn 0 is handled through Plan.Planned
		free[k] = v
	}
	t.free = free
}

// isOurTurn reports whether each candidate ahead of us has had its turn to claim a free key.
func (m *Member) isOurTurn(k lease.Key) bool {
	v, ok := m.pending.free[k]
	if !ok || v.turn < 0 || m.pending.requested[k] != 0 {
		return false
	}
	due := v.since + time.Duration(v.turn)*m.turnLength()
	if m.now >= due {
		begun := int((m.now - v.since) / m.turnLength())
		v.turn = m.claims.plan.TurnWithin(k, m.cfg.Instance, begun+1)
		m.pending.free[k] = v
		if v.turn < 0 {
			return false
		}
		due = v.since + time.Duration(v.turn)*m.turnLength()
	}
	if m.now < due {
		m.reconcileAt(due)
		return false
	}
	return true
}

// mayClaim reports whether a key may be claimed now: we have no unresolved Claim of it, and its
// backoff has ended.
func (m *Member) mayClaim(k lease.Key) bool {
	if m.pending.requested[k] != 0 {
		return false
	}
	if r, ok := m.pending.backoff[k]; ok && m.now < r.at {
		m.reconcileAt(r.at)
		return false
	}
	return true
}

// room holds, by index, how many more keys each interest may claim. Interests without a maximum are
// absent.
type room map[int]int

func (m *Member) room() room {
	r := room{}
	for i, interest := range m.claims.want.Interests {
		if interest.Max > 0 {
			r[i] = int(m.claims.plan.MaxSets(interest))
		}
	}
	if len(r) == 0 {
		return r
	}
	counted := map[lease.Key]bool{} // a set counts once
	count := func(k lease.Key) {
		if lead, inSet := m.leadOf(k); inSet {
			if counted[lead] {
				return
			}
			counted[lead] = true
		}
		if i, ok := m.wants(k); ok && r.limits(i) && !m.claims.pinned[k] {
			r[i]--
		}
	}
	for k := range m.world().HeldBy(m.cfg.Instance) {
		count(k)
	}
	for k := range m.pending.requested {
		count(k)
	}
	return r
}

func (r room) limits(i int) bool { _, ok := r[i]; return ok }

// take uses up room for a key, and reports whether the key may be claimed for a subscription.
func (r room) take(m *Member, k lease.Key) bool {
	i, ok := m.wants(k)
	if !ok || m.drainedByOperator() || m.awaitsSubscribers(k) {
		return false
	}
	if r.limits(i) {
		if r[i] <= 0 {
			return false
		}
		r[i]--
	}
	return true
}

// resolveClaims allows the keys of a resolved Claim to be claimed again. The outcome does not
// matter, because the world state shows who holds them.
func (m *Member) resolveClaims(r resolution) {
	for k, seq := range m.pending.requested {
		if r.of(seq) != unresolved {
			delete(m.pending.requested, k)
			m.claims.stale = true
		}
	}
}

// claimRefused handles a refused Claim of a key. If another instance was faster, the world state
// shows that. After any other refusal the key still looks free, so the next Claim is delayed.
func (m *Member) claimRefused(k lease.Key, why lease.Reason) {
	if why != lease.HeldByOther && why != lease.AtomicPartner {
		m.pending.backoff[k] = claimBackoff{at: m.now + refusedWait}
	}
}

// backOffAfterUnfit delays claiming a key whose unfit Release has been read back. The delay doubles
// each time, until we record progress for the key.
func (m *Member) backOffAfterUnfit(k lease.Key) {
	wait := min(max(2*m.pending.backoff[k].wait, minClaimBackoff), maxClaimBackoff)
	m.pending.backoff[k] = claimBackoff{at: m.now + wait, wait: wait}
}
