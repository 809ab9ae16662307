package policy

import (
	"iter"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The planner sees a family as its lead topic alone, and each set as one lease on the lead's key.
// expandSets then turns that plan into moves of the real keys.

// firmness says how firmly a member holds a key. The firmest holder of a split set counts as its
// owner.
type firmness uint8

const (
	notHeld firmness = iota
	heldUnsubscribed
	heldSubscribed
	heldParked
	heldPinned
)

// setLease summarizes the leases of one set.
type setLease struct {
	lease.Holding        // of the first key that is held most firmly
	topic         string // of that key
	firmness      firmness
	split         bool  // it has several holders
	held          int32 // the number of its keys that have one
}

// setView is the world state with each set reduced to its lead key.
type setView struct {
	instances []*lease.Instance     // by place
	owners    map[string][]setLease // by lead topic and partition
	leads     []string              // sorted
	pins      map[placedKey]bool
	listed    map[listing]bool // caches subscribes
	others    bool             // some lease is in no set
}

type placedKey struct {
	place int
	key   lease.Key
}

type listing struct {
	interests *lease.Interest
	topic     string
}

func (v *setView) subscribes(in *lease.Instance, topic string) bool {
	key := listing{first(in.Interests), topic}
	listed, known := v.listed[key]
	if !known {
		listed = slices.ContainsFunc(in.Interests, func(interest lease.Interest) bool {
			return slices.ContainsFunc(interest.Topics, func(t lease.TopicInterest) bool { return t.Topic == topic })
		})
		v.listed[key] = listed
	}
	return listed
}

func (v *setView) firmnessOf(place int, k lease.Key, lead string) firmness {
	switch in := v.instances[place]; {
	case len(in.Pinned) > 0 && v.pins[placedKey{place, k}]:
		return heldPinned
	case in.Status != lease.Alive:
		return heldParked
	case v.subscribes(in, lead):
		return heldSubscribed
	}
	return heldUnsubscribed
}

// readSets finds the families and the owner of each set. Without a family, r.sets is nil.
func (r *planReader) readSets() {
	r.families, r.sets = findFamilies(r.w, r.ext), nil
	if len(r.familyOf) == 0 {
		return
	}
	v := &setView{
		instances: slices.Collect(r.w.Instances()), owners: map[string][]setLease{},
		pins: map[placedKey]bool{}, listed: map[listing]bool{},
	}
	for topic, family := range r.familyOf {
		if topic == family[0].Topic {
			v.owners[topic] = make([]setLease, family[0].Partitions)
		}
	}
	v.leads = slices.Sorted(maps.Keys(v.owners))
	for place, in := range v.instances {
		for _, k := range in.Pinned {
			v.pins[placedKey{place, k}] = true
		}
	}
	var topic, lead string
	var sets []setLease // of topic's partitions
	for k, h := range r.w.Holdings() {
		if k.Topic != topic {
			topic, sets = k.Topic, nil
			if family := r.familyOf[topic]; family != nil {
				lead = family[0].Topic
				sets = v.owners[lead][:r.w.Partitions(topic)]
			}
		}
		if k.Partition < 0 || int(k.Partition) >= len(sets) {
			v.others = true
			continue
		}
		s := &sets[k.Partition]
		s.held++
		if s.held > 1 && s.Place != h.Place {
			s.split = true
		} else if s.held > 1 && len(v.pins) == 0 {
			continue // the same holder, with the same firmness
		}
		if g := v.firmnessOf(h.Place, k, lead); g > s.firmness {
			s.Holding, s.topic, s.firmness = h, k.Topic, g
		}
	}
	r.sets = v
}

// setInstances yields the instances with their interests and pins reduced to lead topics. Each
// value is valid until the next.
func (r *planReader) setInstances(yield func(*lease.Instance) bool) {
	reduced := map[*lease.Interest][]lease.Interest{}
	var view lease.Instance
	for place, in := range r.sets.instances {
		interests, known := reduced[first(in.Interests)]
		if !known {
			for _, interest := range in.Interests {
				interests = append(interests, r.reduce(interest))
			}
			reduced[first(in.Interests)] = interests
		}
		view = *in
		view.Interests, view.Pinned = interests, nil
		for _, k := range in.Pinned {
			lead, ok := r.Lead(k)
			if !ok {
				view.Pinned = append(view.Pinned, k)
			} else if s := r.sets.owners[lead.Topic][k.Partition]; s.firmness == heldPinned && s.Place == place {
				view.Pinned = append(view.Pinned, lead)
			}
		}
		if !yield(&view) {
			return
		}
	}
}

func (f *families) reduce(in lease.Interest) lease.Interest {
	in.Max = f.MaxSets(in)
	in.Topics = slices.DeleteFunc(slices.Clone(in.Topics), func(t lease.TopicInterest) bool {
		family := f.familyOf[t.Topic]
		return family != nil && family[0].Topic != t.Topic
	})
	return in
}

func (f *families) inSet(k lease.Key) bool {
	_, ok := f.Lead(k)
	return ok
}

// readSetHoldings reads all leases in order, with one for each set.
func (r *planReader) readSetHoldings() {
	leads := r.sets.leads
	readLead := func() {
		for n, s := range r.sets.owners[leads[0]] {
			if s.firmness != notHeld {
				r.readHolding(lease.Key{Topic: leads[0], Partition: int32(n)}, s.Holding)
			}
		}
		leads = leads[1:]
	}
	for k, h := range r.w.Holdings() {
		if !r.sets.others {
			break
		}
		if r.inSet(k) {
			continue
		}
		for len(leads) > 0 && leads[0] <= k.Topic {
			readLead()
		}
		r.readHolding(k, h)
	}
	for len(leads) > 0 {
		readLead()
	}
}

// heldBy yields a member's leases, with one for each set that it owns, in no particular order.
func (r *planReader) heldBy(id lease.InstanceID) iter.Seq2[lease.Key, lease.Lease] {
	return func(yield func(lease.Key, lease.Lease) bool) {
		for k, l := range r.w.HeldBy(id) {
			lead, inSet := r.Lead(k)
			if (!inSet || r.sets.owners[lead.Topic][k.Partition].topic == k.Topic) && !yield(lead, l) {
				return
			}
		}
	}
}

// leasesOf yields the leases of a topic in order. For a lead topic, they are those of its sets.
func (r *planReader) leasesOf(topic string) iter.Seq2[lease.Key, lease.Lease] {
	return func(yield func(lease.Key, lease.Lease) bool) {
		if r.familyOf[topic] == nil {
			r.w.Conflicts(lease.Key{Topic: topic, Partition: lease.WholeTopic})(yield)
			return
		}
		for n, s := range r.sets.owners[topic] {
			l := lease.Lease{Instance: r.sets.instances[s.Place].ID, Epoch: s.Epoch}
			if s.firmness != notHeld && !yield(lease.Key{Topic: topic, Partition: int32(n)}, l) {
				return
			}
		}
	}
}

// expandSets replaces each set's move and overflow by those of its keys, and plans how incomplete
// sets come together.
func (r *planReader) expandSets() {
	if r.sets == nil {
		return
	}
	moves := slices.DeleteFunc(slices.Clone(r.moves), func(mv Move) bool { return r.inSet(mv.Key) })
	r.missing = map[lease.InstanceID][]lease.Key{}
	for _, topic := range r.sets.leads {
		family := r.familyOf[topic]
		for n, s := range r.sets.owners[topic] {
			for family[len(family)-1].Partitions <= int32(n) {
				family = family[:len(family)-1]
			}
			lead := lease.Key{Topic: topic, Partition: int32(n)}
			if s.split || s.held > 0 && int(s.held) < len(family) {
				moves = r.reunite(moves, lead, s)
			} else if mv, moving := r.findMove(lead); moving {
				for _, t := range family {
					mv.Key.Topic = t.Topic
					moves = append(moves, mv)
				}
			}
		}
	}
	r.moves = moves
	r.indexMoves()
	for m, leads := range r.overflow {
		var keys []lease.Key
		for k := range r.w.HeldBy(r.members[m].id) {
			lead, _ := r.Lead(k)
			if _, over := slices.BinarySearchFunc(leads, lead, lease.CompareKeys); over {
				keys = append(keys, k)
			}
		}
		r.overflow[m] = keys
	}
}

// reunite appends the moves that bring an incomplete set to its planned owner.
func (r *planReader) reunite(moves []Move, lead lease.Key, s setLease) []Move {
	owner := r.sets.instances[s.Place]
	var to lease.InstanceID
	if mv, _ := r.findMove(lead); !mv.Successor().IsZero() {
		to = mv.To
	} else if r.sets.subscribes(owner, lead.Topic) {
		to = owner.ID
	}
	r.incomplete = append(r.incomplete, lead)
	for _, k := range r.Set(lead) {
		l, held := r.w.Lease(k)
		switch holder := r.w.Instance(l.Instance); {
		case !held:
			if to == owner.ID {
				r.missing[to] = append(r.missing[to], k)
			}
		case holder.ID == to:
		case holder.Status != lease.Alive || slices.Contains(holder.Pinned, k):
			r.noteBlocked(k, holder.ID)
		case !to.IsZero() || !r.sets.subscribes(holder, lead.Topic):
			moves = append(moves, Move{Key: k, From: holder.ID, To: to, Forced: true})
		}
	}
	return moves
}

// noteBlocked adds a problem for the first blocked set of a family.
func (f *families) noteBlocked(k lease.Key, holder lease.InstanceID) {
	family := f.familyOf[k.Topic]
	if n := len(f.problems); n > 0 && f.problems[n-1].Cause == SetBlocked && f.problems[n-1].Topics[0] == family[0].Topic {
		return
	}
	p := SetProblem{Cause: SetBlocked, Member: holder, Key: k}
	for _, t := range family {
		p.Topics = append(p.Topics, t.Topic)
	}
	f.problems = append(f.problems, p)
}

// Missing lists the unowned keys of the sets that a member owns in part. Only it may claim them.
func (p *Plan) Missing(id lease.InstanceID) []lease.Key { return p.missing[id] }

// Incomplete reports whether k's set is split between members, or only partly owned.
func (p *Plan) Incomplete(k lease.Key) bool {
	lead, _ := p.Lead(k)
	_, found := slices.BinarySearchFunc(p.incomplete, lead, lease.CompareKeys)
	return found
}
