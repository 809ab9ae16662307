package sim

import (
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// reversals counts, for each key, the handovers in a row that the plan asked for and then wanted undone.
type reversals map[lease.Key]int

// checkReversals fails if a Release makes the plan turn around for the second time in a row (L2). before
// is the plan before that record. The check looks only at plans, and applies during faults too, so it
// does not depend on whether the members go on passing the key.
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
			s.fail("L2", "@%d: the plan sends %s back and forth between %s and %s", e.offset, keyString(ev.Key), s.names[ev.By], s.names[ev.Instance])
		}
	}
}

// notePassedBack fails if a key has come back to a member twice in a row without faults (L2). The member
// now slows its handovers, so the bound on moves might never be reached. A single return can be due to
// concurrent Releases.
func (s *simulation) notePassedBack(a *agent, n member.Notice) {
	s.live.Delayed++
	if !s.quiet || s.lost || s.upgrade {
		return
	}
	if a.cameBack[n.Key] && n.Returns > 1 {
		s.fail("L2", "%s came back to %s %d times in a row", keyString(n.Key), a.name, n.Returns)
	}
	if a.cameBack == nil {
		a.cameBack = map[lease.Key]bool{}
	}
	a.cameBack[n.Key] = true
}

// asksFor reports whether a plan moves a key from one instance to another.
func asksFor(plan *policy.Plan, k lease.Key, from, to lease.InstanceID) bool {
	for _, mv := range plan.MovesOf(from) {
		if mv.Key == k {
			return mv.To == to
		}
	}
	return false
}
