package sim

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// endFaults ends all faults. From then on, the group has a bounded time to settle.
func (s *simulation) endFaults() {
	s.faultsEnded = true
	s.heldUntil = 0
	s.tracef("---- no more faults ----")
	s.endOutage()
	for _, p := range s.procs {
		if p.frozen {
			p.wake()
		}
		p.usualLink()
		p.markFaultyUntil(s.now)
		p.batch = max(p.batch, 10)
		p.outageAfterProbe = 0
		for i := range p.configs {
			clear(p.configs[i].stallsOn)
			p.configs[i].hangs = false
		}
		for _, a := range p.agents {
			for _, c := range a.claims {
				c.stuck = false
			}
		}
		if p.phase == following || p.phase == awaitingBase {
			p.fetch()
		}
	}
	if s.historyLost && s.log.blind {
		// The processes that read the lost records agree with each other, and their fetches do not
		// report the truncation. Only a process that has not read those records can reveal the loss, so
		// start one.
		s.newProcess().start()
	}
	s.faultsEndedAt = s.now
	s.live.OwnedBound, s.live.BalancedBound = s.bounds()
	s.beginMoves()
	s.awaitSettled(s.now, s.ref.moves)
}

// unsettledReason returns why the group has not settled, or "" if it has. If moving is true, handovers
// in progress are tolerated.
func (s *simulation) unsettledReason(moving bool) string {
	if s.upgrade {
		return ""
	}
	w := s.agreedWorld()
	for _, p := range s.procs {
		switch {
		case p.phase == dead:
		case p.phase != following || !p.ready:
			return p.name + " is not ready"
		case !s.sameHistory(p):
			return p.name + " is behind, or has read records that differ from the coordination topic's"
		}
		for _, a := range p.agents {
			if a.leaving {
				return a.name + " is still leaving"
			}
			if !moving && len(a.m.PassedBack()) > 0 {
				return a.name + " is delaying the handover of a partition that returned to it"
			}
			if i := w.Instance(a.id); i == nil || i.Status != lease.Alive {
				return a.name + " is not alive in the world state"
			}
		}
	}
	for k, l := range w.Leases() {
		a := s.byID[l.Instance]
		switch {
		case a == nil || a.stopped || a.id != l.Instance:
			return keyString(k) + " is held by an instance that is not running"
		case slices.Contains(a.config.wanted.Kept, k):
		case !a.subscribesToKey(k):
			return keyString(k) + " is held by " + a.name + ", which does not subscribe to it"
		default:
			epoch, ok := a.m.MayDeliver(k, a.p.nowClocks())
			if (!ok || epoch != l.Epoch) && !s.overMax(a, w) && !(moving && a.drains(k)) {
				return keyString(k) + " is held by " + a.name + ", which may not deliver it"
			}
		}
	}
	return s.unownedReason(w)
}

// drains reports whether the agent's claim of k is draining.
func (a *agent) drains(k lease.Key) bool {
	i, ok := a.claimOf(k)
	return ok && a.claims[i].draining
}

// sameHistory reports whether a process is up to date, and has applied the records that the
// coordination topic holds. If records were lost, it is enough that all running processes have applied
// the same ones, since none of them can then detect the loss.
func (s *simulation) sameHistory(p *process) bool {
	if e := s.log.at(p.cursor); e != nil && s.now-e.real > s.ttl/2 {
		return false
	}
	return !p.historyDiffers() || s.historyLost && !s.diverged(p)
}

// historyDiffers reports whether the records that the process has applied differ from those in the
// coordination topic.
func (p *process) historyDiffers() bool {
	e := p.sim.log.before(p.cursor - 1)
	return e != nil && p.chain != e.chain
}

// diverged reports whether another running process has applied different records than p, up to the
// latest offset that both have applied.
func (s *simulation) diverged(p *process) bool {
	for _, q := range s.procs {
		if q == p || q.phase != following {
			continue
		}
		for o := min(p.cursor, q.cursor) - 1; o >= s.log.first; o-- {
			mine, known := p.chainAt(o)
			theirs, too := q.chainAt(o)
			if known && too {
				if mine != theirs {
					return true
				}
				break
			}
		}
	}
	return false
}

// agreedWorld returns the world state on which the group should settle. Normally that is the
// simulator's reference copy. If records were lost, it is a running process's copy.
func (s *simulation) agreedWorld() *lease.World {
	if s.historyLost {
		for _, p := range s.procs {
			if p.phase == following {
				return p.log.World()
			}
		}
	}
	return s.ref.world
}

// subscribesToKey reports whether the agent subscribes to k or has a manual claim for it.
func (a *agent) subscribesToKey(k lease.Key) bool {
	if slices.Contains(a.config.wanted.Pinned, k) {
		return true
	}
	for _, in := range a.config.wanted.Interests {
		for _, t := range in.Topics {
			if t.Topic == k.Topic && in.Whole == (k.Partition == lease.WholeTopic) && k.Partition < t.Partitions {
				return true
			}
		}
	}
	return false
}

// overMax reports whether the agent holds more partitions than one of its subscriptions allows. It does
// not deliver the excess.
func (s *simulation) overMax(a *agent, w *lease.World) bool {
	for _, in := range a.config.wanted.Interests {
		if in.Max == 0 {
			continue
		}
		if used, limit := a.usage(w, in); used > limit {
			return true
		}
	}
	return false
}

// heldCount returns how many partitions or whole topics an instance holds for one of its subscriptions.
func heldCount(w *lease.World, id lease.InstanceID, in lease.Interest) int32 {
	var n int32
	for k := range w.HeldBy(id) {
		for _, t := range in.Topics {
			if k.Topic == t.Topic && in.Whole == (k.Partition == lease.WholeTopic) {
				n++
			}
		}
	}
	return n
}

// unownedReason describes a free partition that a subscriber has room for, or returns "" if there is none.
func (s *simulation) unownedReason(w *lease.World) string {
	for _, t := range s.topics {
		for n := lease.WholeTopic; n < t.count; n++ {
			k := lease.Key{Topic: t.name, Partition: n}
			if _, _, held := w.Conflict(k); held {
				continue
			}
			for _, a := range s.agents {
				if a.subscribesToKey(k) && !a.drainedByOperator() && !w.Unfit(a.id, k) && a.hasRoomFor(w, k) {
					return keyString(k) + " has no owner, although " + a.name + " subscribes to it"
				}
			}
		}
	}
	return ""
}

// hasRoomFor reports whether the agent has a subscription that covers k and is below its maximum.
func (a *agent) hasRoomFor(w *lease.World, k lease.Key) bool {
	for _, in := range a.config.wanted.Interests {
		for _, t := range in.Topics {
			covers := t.Topic == k.Topic && in.Whole == (k.Partition == lease.WholeTopic) && k.Partition < t.Partitions
			if used, limit := a.usage(w, in); covers && (limit == 0 || used < limit) {
				return true
			}
		}
	}
	return false
}

// checkBalance checks that the members' partition counts differ by at most one (invariant L2). It
// applies only if all members have the same subscription, and neither an option nor a stalled handler
// affects the balance.
func (s *simulation) checkBalance() {
	if s.upgrade || len(s.agents) == 0 || s.options&lease.BalanceByLoad != 0 {
		return
	}
	w := s.agreedWorld()
	var first []lease.Interest
	most, least := 0, 1<<30
	clients := map[string]bool{}
	for _, a := range s.agents {
		if a.drainedByOperator() {
			continue
		}
		ins := a.config.wanted.Interests
		if len(ins) != 1 || len(a.config.wanted.Pinned)+len(a.config.wanted.Kept) > 0 || ins[0].Max > 0 || ins[0].Weight > 1 || ins[0].Greedy {
			return
		}
		if clients[a.config.client] || first != nil && !sameInterest(first[0], ins[0]) {
			return
		}
		clients[a.config.client] = true
		first = ins
		held := 0
		for k := range w.HeldBy(a.id) {
			if lead, _ := a.p.currentPlan().Lead(k); lead == k { // a co-partitioned set counts once
				held++
			}
			if w.HasMark(k) {
				return
			}
		}
		most, least = max(most, held), min(least, held)
	}
	if most-least > 1 {
		s.fail("L2", "the group has settled, but one member holds %d partitions and another %d", most, least)
	}
}

func sameInterest(x, y lease.Interest) bool {
	return x.Whole == y.Whole && slices.Equal(x.Topics, y.Topics)
}
