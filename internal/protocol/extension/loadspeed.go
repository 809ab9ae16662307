package extension

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// TypicalSlowness is the Slowness of the median member.
const TypicalSlowness = 1 << 10

const (
	slownessUnit = 1 << 16
	retryTicks   = 900 // a member without work for this long is assumed to be typical again
	clearFactor  = 150 // in percent; see updateRelative
)

// memberSpeed is a member's part in the cost of messages: a measured cost is the partition's
// baseCost times its owner's slowness. If the partition were charged with all of it, a slow member
// would attract whatever looks cheap elsewhere, and then hand it back.
//
// A change that most partitions of a member share is attributed to the member. That is only a
// guess, which each handover corrects, because it shows one partition on two members.
type memberSpeed struct {
	slowness int64 // in slownessUnit; 0 if unknown
	relative int64 // see Slowness
	timedAt  int64 // the last tick in which it had work
}

// Slowness returns how long a member takes for a message, in proportion to TypicalSlowness and within
// a factor of 16. A difference counts from 50%, until it falls below 25%.
func (s *State) Slowness(id lease.InstanceID) int64 {
	if m := s.load.members[id]; m != nil {
		return m.relative
	}
	return TypicalSlowness
}

// costChange is a partition whose new owner has measured its cost for the first time.
type costChange struct {
	key      lease.Key
	entry    *loadEntry
	before   int64
	from, to *memberSpeed
}

// inheritSpeed gives a restarted worker the speed of its last instance.
func (t *loadTable) inheritSpeed(w *lease.World, joined *lease.Instance) {
	for in := range w.Instances() {
		if in.Client == joined.Client && t.members[in.ID] != nil {
			t.members[joined.ID] = new(*t.members[in.ID])
		}
	}
}

// estimateSpeeds splits the costs of a new round between members and partitions.
func (t *loadTable) estimateSpeeds(handovers []costChange) {
	typical := t.medianSlowness()
	t.followCosts(typical)
	compared := compareOwners(handovers, typical)
	typical = t.medianSlowness()
	for _, m := range t.members {
		if t.tick-m.timedAt >= retryTicks {
			m.slowness = 0
		}
		m.updateRelative(typical)
	}
	for _, partitions := range t.topics {
		for _, e := range partitions.all {
			m := t.members[e.TimedBy]
			if m == nil {
				e.TypicalCost = cmp.Or(e.TypicalCost, e.Cost)
				continue
			}
			e.TypicalCost = scaleCost(e.Cost, TypicalSlowness, m.relative)
			if m.slowness != 0 && (e.baseCost == 0 || compared[m]) {
				e.baseCost = scaleCost(e.Cost, slownessUnit, m.slowness)
			}
		}
	}
}

// updateRelative sets the result of Slowness. A baseCost can rest on one noisy sample, and its error
// passes into the owner's slowness as the average improves. A typical member therefore needs a
// larger difference to stand out than to keep standing out.
func (m *memberSpeed) updateRelative(typical int64) {
	switch {
	case m.slowness == 0 || similar(m.slowness, typical):
		m.relative = TypicalSlowness
	case m.relative != TypicalSlowness || factor(m.slowness, typical) >= clearFactor:
		m.relative = min(max(m.slowness*TypicalSlowness/typical, TypicalSlowness/16), TypicalSlowness*16)
	}
}

// followCosts changes each member's slowness as far as three quarters of its partitions agree. The
// partitions of a member that has none yet are compared with the median of their topic.
func (t *loadTable) followCosts(typical int64) {
	votes := make(map[*memberSpeed][]int64, len(t.members))
	for _, partitions := range t.topics {
		topicCost := int64(-1)
		for _, e := range partitions.all {
			m := t.members[e.TimedBy]
			if m == nil || e.Rate == 0 || e.latest.Cost == 0 || e.Paused {
				continue
			}
			m.timedAt = t.tick
			switch {
			case e.baseCost != 0:
				votes[m] = append(votes[m], scaleSlowness(slownessUnit, e.Cost, e.baseCost))
			case m.slowness == 0:
				if topicCost < 0 {
					topicCost = medianCost(partitions)
				}
				if topicCost > 0 {
					votes[m] = append(votes[m], scaleSlowness(typical, e.Cost, topicCost))
				}
			}
		}
	}
	for m, v := range votes {
		slices.Sort(v)
		m.slowness = min(max(cmp.Or(m.slowness, typical), v[len(v)/4]), v[len(v)-1-len(v)/4])
	}
}

// compareOwners corrects one member of each handover whose costs contradict their slowness, and
// returns the members involved. Busier partitions are measured better, so they take precedence.
func compareOwners(handovers []costChange, typical int64) map[*memberSpeed]bool {
	slices.SortFunc(handovers, func(a, b costChange) int {
		return cmp.Or(cmp.Compare(b.entry.Rate, a.entry.Rate), lease.CompareKeys(a.key, b.key))
	})
	compared := map[*memberSpeed]bool{}
	for _, h := range handovers {
		h.from.slowness, h.to.slowness = cmp.Or(h.from.slowness, typical), cmp.Or(h.to.slowness, typical)
		from, to := scaleSlowness(h.to.slowness, h.before, h.entry.Cost), scaleSlowness(h.from.slowness, h.entry.Cost, h.before)
		switch {
		case similar(to, h.to.slowness):
		case !compared[h.from] && (compared[h.to] || factor(from, typical) < factor(h.from.slowness, typical)):
			h.from.slowness = from
		case !compared[h.to]:
			h.to.slowness = to
		}
		compared[h.from], compared[h.to] = true, true
	}
	return compared
}

func (t *loadTable) medianSlowness() int64 {
	var all []int64
	for _, m := range t.members {
		all = append(all, m.slowness)
	}
	return cmp.Or(knownMedian(all), slownessUnit)
}

// medianCost returns a topic's median cost, or 0 while too few costs are known. The first member to
// measure one would otherwise be compared only with itself.
func medianCost(partitions loadEntries) int64 {
	var all []int64
	awaited := false
	for _, e := range partitions.all {
		if e.Cost > 0 {
			all = append(all, e.Cost)
		} else if !e.Idle() && !e.Paused {
			awaited = true
		}
	}
	if awaited && len(all) < 3 {
		return 0
	}
	return knownMedian(all)
}

// knownMedian returns the lower median of the values that are not 0, or 0.
func knownMedian(values []int64) int64 {
	if values = slices.DeleteFunc(values, func(v int64) bool { return v == 0 }); len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[(len(values)-1)/2]
}

// maxSlowness times maxFigure fits in an int64.
const maxSlowness = slownessUnit << 6

func scaleSlowness(slowness, cost, per int64) int64 {
	return min(max(slowness*cost/max(per, 1), slownessUnit>>10), maxSlowness)
}

func scaleCost(cost, slowness, per int64) int64 { return min(max(cost*slowness/per, 1), maxFigure) }

// factor returns the larger slowness in percent of the smaller.
func factor(a, b int64) int64 { return 100 * max(a, b) / min(a, b) }

func similar(a, b int64) bool { return factor(a, b) < 125 }
