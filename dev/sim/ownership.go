package sim

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// ownedKey is a partition or whole topic that an agent may deliver, with the epoch of its lease.
type ownedKey struct {
	key   lease.Key
	epoch int64
}

// checkSingleOwner checks, after a step of process p, that no two members may deliver the same
// partition (invariant S3). It asks p's members which partitions they may deliver, and then asks all
// other members about those partitions. Between its own steps, a member can only stop delivering, when
// its lease deadline passes. So every overlap begins at a step of one of the two members.
//
// The check asks Member.MayDeliver, which the library itself never calls. The library has its own gate,
// built on the same lease deadline.
func (s *simulation) checkSingleOwner(p *process) {
	if p.phase != following || p.frozen || s.violation != nil {
		return
	}
	for _, a := range p.agents {
		if a.m == nil {
			continue
		}
		before := a.deliverable
		a.deliverable = a.listDeliverable(a.spare[:0], p.nowClocks())
		a.spare = before
		if !slices.Equal(before, a.deliverable) {
			s.updateDeliverers(a, before, a.deliverable)
			s.noteNoLongerDeliverable(a, before)
		}
		s.noteDowntime(a)
		for _, h := range a.deliverable {
			if l, ok := p.log.World().Lease(h.key); !ok || l.Instance != a.id || l.Epoch != h.epoch {
				s.fail("S3", "%s may deliver %s under e%d, but does not hold that lease in its own world state", a.name, keyString(h.key), h.epoch)
			}
			s.checkNoOtherOwner(a, h)
		}
		s.checkSets(a)
		s.checkLeaseDeadline(a)
		a.noteLeaseExpiry()
	}
}

// listDeliverable appends the partitions that the agent may deliver now. To save time, it usually asks
// the member only about running claims and about the partitions that were deliverable last time. One
// call in 16 asks about every partition and topic.
func (a *agent) listDeliverable(deliverable []ownedKey, now member.Now) []ownedKey {
	s := a.sim
	ask := func(k lease.Key) {
		if epoch, ok := a.m.MayDeliver(k, now); ok {
			deliverable = append(deliverable, ownedKey{k, epoch})
		}
	}
	if s.rng.IntN(16) == 0 {
		for _, t := range s.topics {
			ask(lease.Key{Topic: t.name, Partition: lease.WholeTopic})
			for i := range t.count {
				ask(lease.Key{Topic: t.name, Partition: i})
			}
		}
		return deliverable
	}
	for _, c := range a.claims {
		ask(c.key)
	}
	for _, h := range a.deliverable {
		if _, ok := a.claimOf(h.key); !ok {
			ask(h.key)
		}
	}
	return deliverable
}

// claimOf returns the index of k's claim, and whether that exists. If not, the index is where to insert
// it, since claims are sorted by key.
func (a *agent) claimOf(k lease.Key) (int, bool) {
	return slices.BinarySearchFunc(a.claims, k, func(c *claim, k lease.Key) int { return lease.CompareKeys(c.key, k) })
}

// deliverer is an agent, together with a partition that it may deliver.
type deliverer struct {
	a *agent
	ownedKey
}

// updateDeliverers updates each partition's list of deliverers after the agent's deliverable partitions have changed.
func (s *simulation) updateDeliverers(a *agent, before, after []ownedKey) {
	for _, h := range before {
		at := s.deliverersOf(h.key)
		*at = slices.DeleteFunc(*at, func(l deliverer) bool { return l.a == a })
	}
	for _, h := range after {
		at := s.deliverersOf(h.key)
		*at = append(*at, deliverer{a, h})
	}
}

func (s *simulation) deliverersOf(k lease.Key) *[]deliverer {
	t := s.data[k.Topic]
	if k.Partition == lease.WholeTopic {
		return &t.deliverers
	}
	return &t.parts[k.Partition].deliverers
}

// clearDeliverable records that the agent delivers nothing, because it has stopped or its member is being replaced.
func (a *agent) clearDeliverable() {
	a.sim.updateDeliverers(a, a.deliverable, nil)
	a.deliverable = nil
}

// checkNoOtherOwner checks that no other agent may deliver h, or a partition or topic that overlaps it.
func (s *simulation) checkNoOtherOwner(a *agent, h ownedKey) {
	t := s.data[h.key.Topic]
	s.checkConflicts(a, h, t.deliverers)
	if h.key.Partition != lease.WholeTopic {
		s.checkConflicts(a, h, t.parts[h.key.Partition].deliverers)
		return
	}
	for _, p := range t.parts {
		s.checkConflicts(a, h, p.deliverers)
	}
}

// checkConflicts fails if any of the given agents may still deliver a partition or topic that overlaps
// h (invariant S3).
func (s *simulation) checkConflicts(a *agent, h ownedKey, others []deliverer) {
	if b, o := s.findConflict(a, h, others); b != nil {
		s.fail("S3", "%s (e%d) and %s (e%d) both deliver %s", s.names[a.id], h.epoch, s.names[b.id], o.epoch, keyString(h.key))
	}
}

// findConflict returns one of the given agents that may still deliver its partition, or nil. It ignores
// overlaps that the known exceptions to single ownership allow.
func (s *simulation) findConflict(a *agent, h ownedKey, others []deliverer) (*agent, ownedKey) {
	for _, o := range others {
		b := o.a
		if b == a || b.m == nil || b.p.suspended || b.p.phase != following {
			continue
		}
		epoch, ok := b.m.MayDeliver(o.key, b.p.nowClocks())
		if !ok || s.overlapAllowed(a, h, b, ownedKey{o.key, epoch}) {
			continue
		}
		return b, ownedKey{o.key, epoch}
	}
	return nil, ownedKey{}
}

// overlapAllowed reports whether one of the exceptions in docs/contributing/protocol.md §9 allows two
// agents to deliver at once. After a fast reclaim, the agent that lost the partition must have the
// older epoch.
func (s *simulation) overlapAllowed(a *agent, h ownedKey, b *agent, o ownedKey) bool {
	if s.now < s.lossUntil {
		return true
	}
	if h.key.Topic != o.key.Topic && (s.ref.takenOver[a.id] || s.ref.takenOver[b.id]) {
		s.table.branch(fastReclaimOverlapBranch) // within a co-partitioned set, the epochs belong to different partitions and cannot be compared
		return true
	}
	older := b
	if h.epoch < o.epoch {
		older = a
	}
	if h.epoch != o.epoch && s.ref.takenOver[older.id] {
		s.table.branch(fastReclaimOverlapBranch)
		return true
	}
	return false
}

// checkLeaseDeadline occasionally checks that MayDeliver agrees with LeaseDeadline. Delivery must be
// allowed until the monotonic clock reaches the deadline, and no longer.
func (s *simulation) checkLeaseDeadline(a *agent) {
	if len(a.deliverable) == 0 || s.rng.IntN(32) != 0 {
		return
	}
	h := s.pick(a.deliverable)
	end := a.m.LeaseDeadline()
	now := a.p.nowClocks()
	if _, ok := a.m.MayDeliver(h.key, member.Now{Mono: end.Mono, Wall: now.Wall}); ok {
		s.fail("S3", "%s may still deliver %s at its lease deadline", a.name, keyString(h.key))
	}
	if a.p.clock.suspended > 0 {
		return // the boot clock, as read at the last tick, may end the lease earlier
	}
	// The member extrapolates the boot clock from its last tick, which is slightly inexact. So test a
	// microsecond before the deadline.
	if _, ok := a.m.MayDeliver(h.key, member.Now{Mono: end.Mono - time.Microsecond, Wall: now.Wall}); !ok {
		s.fail("L1", "%s may not deliver %s just before its lease deadline", a.name, keyString(h.key))
	}
}

// noteLeaseExpiry counts how often a lease deadline passes while claims are running, and how often
// delivery then resumes.
func (a *agent) noteLeaseExpiry() {
	s := a.sim
	now := a.p.nowClocks()
	out := now.Mono >= a.m.LeaseDeadline().Mono
	switch {
	case out && !a.leaseExpired && len(a.claims) > 0:
		a.leaseExpired = true
		s.table.branch(leaseExpiredBranch)
	case !out && a.leaseExpired:
		a.leaseExpired = false
		if len(a.deliverable) > 0 {
			s.table.branch(leaseResumedBranch)
		}
	}
}

// checkWake checks a process that has just woken from a freeze, before anything else runs in it.
func (s *simulation) checkWake(p *process) {
	if p.phase != following {
		return
	}
	now := p.nowClocks()
	for _, a := range p.agents {
		if a.m == nil || len(a.deliverable) == 0 {
			continue
		}
		deadline := a.m.LeaseDeadline()
		refused := 0
		for _, h := range a.deliverable {
			if _, ok := a.m.MayDeliver(h.key, now); !ok {
				refused++
			}
		}
		if refused > 0 {
			s.table.branch(wakeRefusedBranch)
			if now.Mono < deadline.Mono {
				s.table.branch(expiredBySuspensionBranch)
			}
		}
	}
	s.checkSingleOwner(p)
}

// checkToken checks a message that is being delivered. Across all agents, the fencing tokens of a
// partition must never decrease in real time.
func (s *simulation) checkToken(a *agent, c *claim, r *partitionReader) {
	p := r.part
	if s.tracing() {
		s.tracef("%s delivers %s:%d e%d", a.name, keyString(p.key), r.next, c.epoch)
	}
	if s.now < s.lossUntil {
		return // the leases may come from records that the coordination topic has lost, and then tokens can decrease
	}
	token := a.p.log.World().TokenBase() + c.epoch
	if token < p.token && !s.ref.takenOver[a.id] && !s.ref.tokensFell {
		s.fail("S3", "%s delivers %s:%d with token %d after %s delivered with the larger token %d", s.names[a.id], keyString(p.key), r.next,
			token, s.names[p.holder], p.token)
	}
	if token > p.token {
		p.token, p.holder = token, a.id
	}
}

// downtimeTracker measures for how long no agent could deliver a partition, although its topic had a
// subscriber. "make sim" prints this as "standstill".
type downtimeTracker struct {
	topics []*topic
}

// noteNoLongerDeliverable records which partitions the agent has stopped delivering.
func (s *simulation) noteNoLongerDeliverable(a *agent, before []ownedKey) {
	for _, h := range before {
		if !slices.ContainsFunc(a.deliverable, func(o ownedKey) bool { return o.key == h.key }) {
			s.noteStopped(h.key)
		}
	}
}

// noteDowntime updates the longest downtime of each partition that the agent may deliver.
func (s *simulation) noteDowntime(a *agent) {
	if len(a.deliverable) == 0 {
		return
	}
	until := min(a.p.clock.real(a.m.LeaseDeadline().Mono), s.now+time.Hour)
	for _, h := range a.deliverable {
		s.eachPartition(h.key, func(p *partition) {
			if p.deliverableUntil > 0 && s.now > p.deliverableUntil && s.subscribedSince(h.key) <= p.deliverableUntil {
				p.downtime = max(p.downtime, s.now-p.deliverableUntil)
			}
			p.deliverableUntil = max(p.deliverableUntil, until)
		})
	}
}

// eachPartition calls fn for partition k, or for every partition if k is a whole topic.
func (s *simulation) eachPartition(k lease.Key, fn func(p *partition)) {
	t := s.data[k.Topic]
	if t == nil {
		return
	}
	if k.Partition != lease.WholeTopic {
		if k.Partition < t.count {
			fn(t.parts[k.Partition])
		}
		return
	}
	for i := range t.count {
		fn(t.parts[i])
	}
}

// noteStopped records that delivery of k has stopped.
func (s *simulation) noteStopped(k lease.Key) {
	s.eachPartition(k, func(p *partition) { p.deliverableUntil = min(p.deliverableUntil, s.now) })
}

// noteAllStopped records that the agent has stopped delivering, because it has ended or its process is frozen.
func (a *agent) noteAllStopped() {
	for _, h := range a.deliverable {
		a.sim.noteStopped(h.key)
	}
}

// subscribedSince returns the time since which k's topic has always had a subscriber.
func (s *simulation) subscribedSince(k lease.Key) time.Duration {
	return s.lastUnsubscribed[k.Topic]
}

func (st *downtimeTracker) longest() Downtimes {
	var all Downtimes
	for _, t := range st.topics {
		for _, p := range t.parts {
			all = append(all, p.downtime.Milliseconds())
		}
	}
	return all
}
