package member

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// A member delivers from a co-partitioned set only while it holds all of its leases and is
// releasing none. Leases are exclusive, so no other member delivers from that set meanwhile.

// SetProblems lists what keeps the group's consumers from getting complete sets.
func (m *Member) SetProblems() []policy.SetProblem {
	if m.claims.plan == nil {
		return nil
	}
	return m.claims.plan.SetProblems()
}

// leadOf returns the lead of the set that k moves with. Manual claims and kept keys move with none.
func (m *Member) leadOf(k lease.Key) (lease.Key, bool) {
	lead, ok := m.claims.plan.Lead(k)
	return lead, ok && !m.claims.pinned[k] && !m.claims.kept[k]
}

// heldOf returns the keys that this member holds of a set and that move with it.
func (m *Member) heldOf(lead lease.Key) []lease.Key {
	return slices.DeleteFunc(m.claims.plan.Set(lead), func(k lease.Key) bool {
		_, moves := m.leadOf(k)
		return !moves || !m.owns(k)
	})
}

func (m *Member) owns(k lease.Key) bool {
	l, held := m.world().Lease(k)
	return held && l.Instance == m.cfg.Instance
}

// setStalled reports whether a stalled key other than k keeps k's set here.
func (m *Member) setStalled(k lease.Key) bool {
	lead, inSet := m.claims.plan.Lead(k)
	return inSet && slices.ContainsFunc(m.claims.want.Stalled, func(stalled lease.Key) bool {
		other, _ := m.claims.plan.Lead(stalled)
		return other == lead && stalled != k
	})
}

// reconcileHeld decides what to do with each key that we hold, and does it.
func (m *Member) reconcileHeld() {
	done := map[lease.Key]bool{}
	for k, l := range m.world().HeldBy(m.cfg.Instance) {
		if lead, inSet := m.leadOf(k); !inSet {
			m.reconcileKey(k, l.Epoch)
		} else if !done[lead] {
			done[lead] = true
			m.reconcileSet(m.heldOf(lead))
		}
	}
}

// reconcileSet is reconcileKey for the held keys of a set. It returns the decision, which applies
// to them all.
func (m *Member) reconcileSet(keys []lease.Key) decision {
	decided := m.decideSet(keys)
	for _, k := range keys {
		if l, _ := m.world().Lease(k); !m.claims.byKey[k].awaitsRelease() {
			m.carryOut(k, l.Epoch, decided)
		}
	}
	return decided
}

func (m *Member) decideSet(keys []lease.Key) decision {
	c := &m.claims
	var some [toWithhold + 1]bool // the decisions that the keys would get on their own
	stalled := false
	for _, k := range keys {
		if held := c.byKey[k]; held != nil && !held.awaitsRelease() {
			held.unfit = m.releasesAsUnfit(k, held)
		}
		some[m.decide(k)] = true
		stalled = stalled || slices.Contains(c.want.Stalled, k)
	}
	releasing := slices.ContainsFunc(c.plan.Set(keys[0]), func(k lease.Key) bool { return c.releasing[k] != 0 })
	switch mv, moving := c.moves[keys[0]]; {
	case some[toPark]:
		return toPark
	case releasing && !m.leaving.active:
		return toWithhold
	case some[toRelease], moving && mv.To.IsZero() && c.plan.Incomplete(keys[0]) && !some[toKeep] && m.joinIsCurrent():
		return toRelease
	case some[toKeep]:
		return toKeep
	case some[toHoldIdle], c.plan.Incomplete(keys[0]) && !rule.Broken(rule.CompleteSet):
		return toWithhold
	case some[toMove] && !stalled:
		return toMove
	}
	return toRun
}

// claimSets claims the sets of the given keys and completes those held in part. It returns the keys
// that are in no set. Sets share a record: if one is refused, the others are claimed again at once.
func (m *Member) claimSets(keys []lease.Key, now Now) (others []lease.Key) {
	var sets [][]lease.Key
	seen := map[lease.Key]bool{}
	add := func(lead lease.Key) {
		if seen[lead] {
			return
		}
		seen[lead] = true
		set := slices.DeleteFunc(m.claims.plan.Set(lead), func(k lease.Key) bool { return !m.grantable(k) })
		if len(set) > 0 && !slices.ContainsFunc(set, func(k lease.Key) bool { return !m.mayClaim(k) }) {
			sets = append(sets, set)
		}
	}
	for _, k := range keys {
		switch lead, inSet := m.leadOf(k); {
		case inSet:
			add(lead)
		case m.claims.plan.SetOf(k.Topic) == nil || m.grantable(k): // a parked set's lead may be another's
			others = append(others, k)
		}
	}
	for _, k := range m.claims.plan.Missing(m.cfg.Instance) {
		lead, _ := m.claims.plan.Lead(k)
		if _, wanted := m.wants(k); wanted && !m.drainedByOperator() {
			add(lead)
		}
	}
	for _, lead := range m.waitingSets() {
		add(lead)
	}
	for _, part := range split(sets, m.own.maxSize, total(claimSize)) {
		claimed := slices.Concat(part...)
		slices.SortFunc(claimed, lease.CompareKeys)
		m.writeClaim(lease.Claim{Keys: claimed, Atomic: true}, now)
	}
	return others
}

// awaitsSubscribers reports whether k belongs to a new topic that the other members may be about to
// add to their sets, as they do with a topic pattern. It is true for at most two intervals.
func (m *Member) awaitsSubscribers(k lease.Key) bool {
	if !m.claims.plan.Disputed(k.Topic) {
		return false
	}
	due := m.pending.free[k].since + 2*m.interval
	if _, claimedBefore := m.world().Progress(k.Topic, k.Partition); claimedBefore || m.now >= due {
		return false
	}
	m.reconcileAt(due)
	return true
}

// releaseSets releases the sets whose keys have all drained, and never splits one across records.
// It returns the ready keys that are in no set. The flags are those of release.
func (m *Member) releaseSets(ready []lease.Key, known, changed bool, now Now) (others []lease.Key) {
	var order []releaseGroup
	groups := map[releaseGroup][][]lease.ReleasedKey{}
	seen := map[lease.Key]bool{}
	waits := func(k lease.Key) bool {
		_, wanted := m.wants(k)
		return !m.claims.ready[k] || !known && (!wanted || m.leaving.active)
	}
	for _, k := range ready {
		lead, inSet := m.leadOf(k)
		if !inSet {
			others = append(others, k)
		}
		if !inSet || seen[lead] {
			continue
		}
		seen[lead] = true
		keys := m.heldOf(lead)
		if len(keys) == 0 || slices.ContainsFunc(keys, waits) {
			continue
		}
		if decided := m.reconcileSet(keys); decided != toRelease && (decided != toMove || changed) {
			continue
		}
		unfit := slices.IndexFunc(keys, func(k lease.Key) bool { return m.claims.byKey[k].unfit })
		p, set := releaseGroup{to: m.successor(keys[max(unfit, 0)], unfit >= 0), unfit: unfit >= 0}, m.releasedSet(keys)
		for len(groups[p]) > 0 && !slices.EqualFunc(groups[p][0], set, sameTopic) {
			p.part++
		}
		if len(groups[p]) == 0 {
			order = append(order, p)
		}
		groups[p] = append(groups[p], set)
	}
	for _, p := range order {
		for _, part := range split(groups[p], m.own.maxSize, total(sizeOf)) {
			keys := slices.Concat(part...)
			slices.SortFunc(keys, func(a, b lease.ReleasedKey) int { return lease.CompareKeys(a.Key, b.Key) })
			m.writeRelease(p, keys, now)
		}
	}
	return others
}

func sameTopic(a, b lease.ReleasedKey) bool {
	return a.Key.Topic == b.Key.Topic && a.TopicID == b.TopicID
}

// releasedSet returns a set's keys with their offsets, and the finished ranges that fit one record.
func (m *Member) releasedSet(keys []lease.Key) []lease.ReleasedKey {
	set := make([]lease.ReleasedKey, len(keys))
	for i, k := range keys {
		set[i] = m.releasedKey(k, m.claims.byKey[k])
	}
	if total(sizeOf)(set) > m.own.maxSize {
		for i := range set {
			set[i].Finished = fitFinished(set[i].Finished, m.rangeRoom()/len(set))
		}
	}
	return set
}

// total returns a function that sums the sizes of a list.
func total[T any](size func(T) int) func([]T) int {
	return func(list []T) (sum int) {
		for _, v := range list {
			sum += size(v)
		}
		return sum
	}
}

// stalledKeys returns the stalled keys and those that are co-partitioned with them. It goes by this
// member's own interests, because the plan depends on the Join that is made from the result.
func (m *Member) stalledKeys() []lease.Key {
	want := &m.claims.want
	keys := slices.Clone(want.Stalled)
	for _, k := range want.Stalled {
		if i, ok := m.wants(k); ok && m.owns(k) && want.Interests[i].Options&lease.CoPartition != 0 {
			for _, t := range want.Interests[i].Topics {
				keys = append(keys, lease.Key{Topic: t.Topic, Partition: k.Partition})
			}
		}
	}
	slices.SortFunc(keys, lease.CompareKeys)
	return slices.Compact(keys)
}

// smallestClaim returns the lowest maximum with which an interest can take anything.
func smallestClaim(in lease.Interest) int32 {
	if in.Options&lease.CoPartition != 0 {
		return int32(len(in.Topics))
	}
	return 1
}
