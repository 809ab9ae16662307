package extension

import (
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Load reports arrive all the time, but an assignment that takes several handovers needs inputs that
// stay fixed meanwhile. So the planner sees the figures and the owners as of the start of a round.
//
// Time is counted in ticks, without a clock: a tick ends when an owner reports a partition for the
// second time. A round lasts one tick, or coolDownTicks from its first handover.
const (
	coolDownTicks = 3
	recentTicks   = 15  // see LoadRound
	refreshTicks  = 16  // an owner repeats a figure of this age
	staleTicks    = 32  // a figure of this age counts as settling
	noReturnTicks = 75  // how long Demand.Left is kept
	expiryTicks   = 150 // a figure of this age is dropped

	maxLoadEntries = 1 << 16
	maxLoadSection = 4 << 20
)

// LoadRound describes the current round.
type LoadRound struct {
	Start   int64 // the offset of the record that began it; 0 if the group has no figures
	Changed bool  // members or subscriptions changed recently
	Moved   bool  // that, or a partition changed owner recently
}

// Demand is what the planner knows about a partition in the current round.
type Demand struct {
	LoadFigure
	TypicalCost int64            // Cost on a member of typical speed
	TimedBy     lease.InstanceID // the member that measured Cost
	WasBusy     bool             // it has not been idle all the time since the members last changed
	Left        lease.InstanceID // the member that recently handed it over, or zero
}

type loadTable struct {
	round   LoadRound
	topics  map[string]loadEntries
	size    int                               // the sum of their lengths
	members map[lease.InstanceID]*memberSpeed // those that have reported
	origins map[lease.Key]lease.InstanceID    // see Origin
	trials  map[lease.InstanceID]trial        // of some of the members

	tick, roundEnds, changedAt, movedAt int64
}

type loadEntry struct {
	Demand
	inRound bool // Demand is set
	leftAt  int64

	baseCost int64 // see memberSpeed; 0 if unknown

	latest     LoadFigure
	reportedBy lease.InstanceID
	reportedAt int64
}

// loadEntries is indexed by partition. A place without reportedBy is unused.
type loadEntries []loadEntry

func (p loadEntries) find(id int32) *loadEntry {
	if id < 0 || int(id) >= len(p) || p[id].reportedBy.IsZero() {
		return nil
	}
	return &p[id]
}

func (p loadEntries) all(yield func(int32, *loadEntry) bool) {
	for id := range int32(len(p)) {
		if e := p.find(id); e != nil && !yield(id, e) {
			return
		}
	}
}

// LoadRound returns the current round.
func (s *State) LoadRound() LoadRound { return s.load.round }

// Load returns the latest figure of a partition. If its owner has not measured a cost yet, the cost
// is the previous owner's.
func (s *State) Load(key lease.Key) (LoadFigure, bool) {
	if e := s.load.topics[key.Topic].find(key.Partition); e != nil {
		return e.current(s.load.tick), true
	}
	return LoadFigure{}, false
}

func (e *loadEntry) current(tick int64) LoadFigure {
	f := e.latest
	if f.Cost == 0 {
		f.Cost = e.Cost
	}
	if tick-e.reportedAt >= staleTicks {
		f.Samples, f.Settling, f.Paused = 0, true, false
	}
	return f
}

// Demand returns a partition's demand in this round, or nil. The caller must not keep or change it.
func (s *State) Demand(key lease.Key) *Demand {
	if e := s.load.topics[key.Topic].find(key.Partition); e != nil && e.inRound {
		return &e.Demand
	}
	return nil
}

// Origin reports whether a key has changed owner in this round, and returns its owner at the start.
// That is zero if it was free.
func (s *State) Origin(key lease.Key) (owner lease.InstanceID, moved bool) {
	owner, moved = s.load.origins[key]
	return owner, moved
}

func (t *loadTable) clone() loadTable {
	c := *t
	c.topics, c.members, c.origins = maps.Clone(t.topics), maps.Clone(t.members), maps.Clone(t.origins)
	c.trials = maps.Clone(t.trials)
	for topic, partitions := range c.topics {
		c.topics[topic] = slices.Clone(partitions)
	}
	for id, m := range c.members {
		c.members[id] = new(*m)
	}
	return c
}

func (t *loadTable) init() {
	t.topics = map[string]loadEntries{}
	t.members = map[lease.InstanceID]*memberSpeed{}
	t.origins = map[lease.Key]lease.InstanceID{}
	t.trials = map[lease.InstanceID]trial{}
}

// entry returns the place of a partition, or nil if the table is full.
func (t *loadTable) entry(key lease.Key) *loadEntry {
	partitions := t.topics[key.Topic]
	if gap := int(key.Partition) - len(partitions); gap >= maxLoadEntries-t.size {
		return nil
	} else if gap >= 0 {
		partitions = append(partitions, make(loadEntries, gap+1)...)
		t.topics[key.Topic], t.size = partitions, t.size+gap+1
	}
	return &partitions[key.Partition]
}

// trim frees the unused places at the end of a topic.
func (t *loadTable) trim(topic string) {
	partitions := t.topics[topic]
	for len(partitions) > 0 && partitions[len(partitions)-1].reportedBy.IsZero() {
		partitions, t.size = partitions[:len(partitions)-1], t.size-1
	}
	if t.topics[topic] = partitions; len(partitions) == 0 {
		delete(t.topics, topic)
	}
}

// report stores the figures of an accepted heartbeat, for the partitions that its author owns.
func (t *loadTable) report(w *lease.World, rec *lease.Record) {
	tick := t.tick
	for _, l := range decodeLoad(rec.Heartbeat.LoadReport) {
		if _, owner, ok := w.Owner(l.Key.Topic, l.Key.Partition); !ok || owner.Instance != rec.Instance {
			continue
		}
		if t.size == 0 {
			t.init()
		}
		e := t.entry(l.Key)
		if e == nil {
			continue
		}
		if t.members[rec.Instance] == nil {
			t.members[rec.Instance] = &memberSpeed{relative: TypicalSlowness}
		}
		if t.tick == tick && e.reportedAt == tick && e.reportedBy == rec.Instance {
			t.tick++
			if t.tick >= t.roundEnds {
				t.nextRound(rec.Offset)
			}
		}
		e.latest, e.reportedBy, e.reportedAt = l.LoadFigure, rec.Instance, t.tick
	}
}

// nextRound fixes the latest figures.
func (t *loadTable) nextRound(offset int64) {
	// A whole topic shares the entry of its partition 0, so the order matters.
	for _, key := range slices.SortedFunc(maps.Keys(t.origins), lease.CompareKeys) {
		if e := t.topics[key.Topic].find(max(key.Partition, 0)); e != nil {
			e.Left, e.leftAt = t.origins[key], t.tick
		}
	}
	var handovers []costChange
	var measured []lease.InstanceID
	for topic, partitions := range t.topics {
		for id, e := range partitions.all {
			if t.tick-e.reportedAt >= expiryTicks {
				*e = loadEntry{}
				continue
			}
			if e.latest.Cost > 0 && e.TimedBy != e.reportedBy {
				if from, to := t.members[e.TimedBy], t.members[e.reportedBy]; from != nil && to != nil {
					handovers = append(handovers, costChange{lease.Key{Topic: topic, Partition: id}, e, e.Cost, from, to})
					e.baseCost = 0
				}
				e.TimedBy, measured = e.reportedBy, append(measured, e.reportedBy)
			}
			e.LoadFigure, e.inRound = e.current(t.tick), true
			e.WasBusy = e.WasBusy || !e.Idle()
			if t.tick-e.leftAt >= noReturnTicks {
				e.Left = lease.InstanceID{}
			}
		}
		t.trim(topic)
	}
	t.estimateSpeeds(handovers)
	t.advanceTrials(measured)
	t.restartRound(offset)
}

// restartRound makes the present owners the planner's starting point.
func (t *loadTable) restartRound(offset int64) {
	clear(t.origins)
	t.round = LoadRound{Start: offset, Changed: t.tick-t.changedAt < recentTicks, Moved: t.tick-t.movedAt < recentTicks}
}

// observe follows the changes of owners and members that a record has caused.
func (t *loadTable) observe(w *lease.World, events []lease.Event) {
	restart, changed := false, false
	for i := range events {
		switch e := &events[i]; e.Kind {
		case lease.HandedOver:
			t.moved(e.Key, e.By)
		case lease.Released:
			t.moved(e.Key, e.Instance)
		case lease.Granted:
			if e.By.IsZero() { // otherwise a restarted worker resumes its own key
				t.moved(e.Key, e.By)
			}
		case lease.Joined:
			t.inheritSpeed(w, w.Instance(e.Instance))
			changed = len(w.Instance(e.Instance).Interests) > 0
		case lease.Interested:
			changed = true
		case lease.Left, lease.Evicted:
			restart, changed = true, changed || t.members[e.Instance] != nil
			delete(t.members, e.Instance)
			delete(t.trials, e.Instance)
		case lease.Parked, lease.Marked:
			restart = true
		case lease.Announced: // agree with the readers that will start from this snapshot
			if !Supports(w, e.Instance) || len(t.section()) > maxLoadSection {
				clear(t.members)
			} else if !SupportsTrials(w, e.Instance) {
				clear(t.trials)
			}
		}
	}
	switch {
	case len(t.members) == 0:
		*t = loadTable{}
	case changed:
		t.changedAt, t.movedAt = t.tick, t.tick
		for _, partitions := range t.topics {
			for _, e := range partitions.all {
				e.WasBusy, e.Left = !e.Idle(), lease.InstanceID{}
			}
		}
		fallthrough
	case restart:
		t.restartRound(w.Last())
	}
}

func (t *loadTable) moved(key lease.Key, from lease.InstanceID) {
	if _, again := t.origins[key]; again || len(t.origins) == maxLoadEntries {
		return
	}
	if t.topics[key.Topic] != nil {
		if t.movedAt = t.tick; t.roundEnds <= t.tick {
			t.roundEnds = t.tick + coolDownTicks
		}
	}
	t.origins[key] = from
}
