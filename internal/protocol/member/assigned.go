package member

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// Assigned reports whether the member holds all that it is going to get in the group as it is now,
// which may be nothing.
func (m *Member) Assigned() bool {
	if m.stage != joined || !m.joinIsCurrent() || m.join.refused {
		return false
	}
	self, plan := m.cfg.Instance, m.claims.plan
	incoming := func(mv policy.Move) bool { return mv.To == self }
	claimable := func(k lease.Key) bool { return plan.TurnWithin(k, self, 1) >= 0 }
	return len(plan.Parked(self))+len(plan.Missing(self)) == 0 && !slices.ContainsFunc(plan.Moves(), incoming) &&
		!slices.ContainsFunc(plan.Free(), claimable) && !m.awaitsPeer()
}

// awaitsPeer reports whether the assignment depends on a member that may have crashed: it has written
// nothing since this one joined, and it has the same client ID or holds a key that this one wants.
func (m *Member) awaitsPeer() bool {
	joined := m.self().FirstJoin
	for in := range m.world().Instances() {
		if in.Status != lease.Alive || in.Renewed >= joined {
			continue
		}
		if in.Client == m.cfg.Client {
			return true
		}
		for k := range m.world().HeldBy(in.ID) {
			if _, ok := m.wants(k); ok {
				return true
			}
		}
	}
	return false
}
