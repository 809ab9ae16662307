package sim

import (
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// reversals counts, for each partition, how many times in a row the assignment has required a handover
// and then required the partition to move straight back.
type reversals map[lease.Key]int

// checkReversals fails if, for the second time in a row, the assignment after a Release moves the
// partition straight back (invariant L2). The argument before is the assignment that preceded the
// Release. The check looks only at assignments, and applies during faults too. It therefore does not
// depend on whether the members keep passing the partition.
func (s *simulation) checkReversals(e *entry, before *policy.Plan) {
	r := &s.ref
	for i := range r.events {
		ev := &r.events[i]
		if ev.Kind != lease.HandedOver {
			continue
		}
		if !asksFor(before, ev.Key, ev.By, ev.Instance) || !asksFor(r.plan(), ev.Key, ev.Instance, ev.By) {
			delete(r.reversals, ev.Key)
			continue
		}
		if r.reversals == nil {
			r.reversals = reversals{}
		}
		r.reversals[ev.Key]++
		if r.reversals[ev.Key] > 1 {
			s.fail("L2", "@%d: the assignment sends %s back and forth between %s and %s", e.offset, keyString(ev.Key), s.names[ev.By], s.names[ev.Instance])
		}
	}
}

// notePassedBack fails if a partition has returned to the same member twice in a row without faults
// (invariant L2). The limit on moves might miss this, because such a member slows its handovers. A
// single return is allowed, because concurrent Releases can cause it.
func (s *simulation) notePassedBack(a *agent, n member.Notice) {
	s.live.Delayed++
	if !s.faultsEnded || s.historyLost || s.upgrade {
		return
	}
	if a.passedBack[n.Key] && n.Returns > 1 {
		s.fail("L2", "%s returned to %s %d times in a row", keyString(n.Key), a.name, n.Returns)
	}
	if a.passedBack == nil {
		a.passedBack = map[lease.Key]bool{}
	}
	a.passedBack[n.Key] = true
}

// asksFor reports whether an assignment moves k from one instance to another.
func asksFor(plan *policy.Plan, k lease.Key, from, to lease.InstanceID) bool {
	for _, mv := range plan.MovesOf(from) {
		if mv.Key == k {
			return mv.To == to
		}
	}
	return false
}
