// Package policy computes a group's assignment: which member should hold which key, and who may
// claim a free one (docs/contributing/protocol.md §6). Read policy.go first.
//
// Its inputs are the world state and the extension state, and its output is a [Plan]. It uses no
// clock and no randomness, so all members that have applied the same records compute the same plan.
// That must also hold between releases: changing a result needs a new feature level.
//
// Planner.compute works in these steps:
//  1. Read who subscribes to what (subscription.go, read.go) and who holds what (leases.go,
//     pools.go).
//  2. Compute how many keys each subscriber should have (solve.go). The usual case, in which no
//     maximum limits the result, is in even.go, and the general case in problem.go. Sets of
//     different sizes and split sets need keyproblem.go.
//  3. Replace that result where all subscribers ask for balancing by load (load.go).
//  4. Turn the counts into moves and claims of particular keys (assign.go).
//  5. Expand co-partitioned sets, which the earlier steps see as one key (copartition_plan.go).
//
// turn.go derives the order of claimants and successors from a plan.
//
// The code uses these terms:
//   - A subscriber is one subscription (lease.Interest) of one member, that is, one consumer.
//   - A kind is a subscription that several members may have in common.
//   - A pool is a set of keys that are divided together: the partitions of one topic, or the single
//     key of a whole topic. A unit is one of those keys, or one co-partitioned set.
//   - A share is the exact, fractional number of units that a subscriber should have. A member is
//     ahead or behind by the difference between its units and the sum of its shares.
//
// Members, subscribers, kinds and pools are identified by index, usually named m, u, k and j.
package policy

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Plan is the assignment for one state of a group. It is immutable, and does not refer to that
// state again.
type Plan struct {
	*roster
	families
	getsNothing []bool                // by member: it is assigned no new keys for now
	held        []int32               // by subscriber: the keys that count towards its maximum; nil if none has one
	marks       map[lease.Key][]int32 // the members that are unfit for a key, where the marks count
	parked      map[string][]parkedTopic
	overflow    map[int32][]lease.Key // by member: the keys above its maximum
	ahead       []fixed               // by member: the units that it holds minus its total share

	moves  []Move            // sorted by key
	byFrom map[int32][]int32 // by member: indexes into moves
	free   []freeKey         // sorted by key

	loadFallbacks []LoadFallback
	underused     []Underused
	incomplete    []lease.Key                      // the leads of incomplete sets, in order
	missing       map[lease.InstanceID][]lease.Key // see Missing
}

// Move says that the holder of a key should hand it to To. If To is zero, no other member may have
// the key and the holder should free it. That is never asked for a key that its holder subscribes
// to and may keep, except for part of an incomplete co-partitioned set.
type Move struct {
	Key      lease.Key
	From, To lease.InstanceID
	Forced   bool // not for balance: the holder does not subscribe to it, or is above its maximum

	Indirect bool   // To has no room yet: the key is freed, and To claims it later
	Reason   string // set if load is the reason
}

// Planner computes plans and caches the latest, so that the members of a group in one process share
// it. The zero value is ready to use.
type Planner struct {
	version uint64
	plan    *Plan
	reader  planReader // kept so that the next plan reuses its memory
}

// Plan returns the default plan of w, which ignores the members' options.
func (p *Planner) Plan(w *lease.World) *Plan { return p.PlanWith(w, nil) }

// PlanWith returns the plan of a group. It is computed again only if Version has changed. A nil ext
// stands for an empty one.
func (p *Planner) PlanWith(w *lease.World, ext *extension.State) *Plan {
	if version := Version(w, ext); p.plan == nil || p.version != version {
		p.reader.ext = cmp.Or(ext, new(extension.State))
		p.version, p.plan = version, p.compute(w)
	}
	return p.plan
}

// Version changes whenever anything that the plan depends on changes.
func Version(w *lease.World, ext *extension.State) uint64 {
	if ext == nil {
		return w.Version()
	}
	return w.Version() + ext.Version()
}

// Compute returns the default plan of w, without caching it.
func Compute(w *lease.World) *Plan { return new(Planner).Plan(w) }

func (p *Planner) compute(w *lease.World) *Plan {
	r := &p.reader
	r.begin(w, p.plan)
	r.markPossibleCrashLoops()
	r.readLeases()
	r.solve()
	r.balanceLoad()
	r.assign()
	r.expandSets()
	return r.Plan
}

// Moves returns the keys that should move, sorted by topic and partition.
func (p *Plan) Moves() []Move { return p.moves }

// MovesOf returns the moves of the keys that an instance holds, sorted by topic and partition.
func (p *Plan) MovesOf(id lease.InstanceID) []Move {
	m, ok := p.index[id]
	if !ok {
		return nil
	}
	var of []Move
	for _, i := range p.byFrom[m] {
		of = append(of, p.moves[i])
	}
	return of
}

// Wants reports whether an instance's subscriptions or pinned keys cover k. A partition beyond its
// topic's partition count is covered only if it is pinned.
func (p *Plan) Wants(id lease.InstanceID, k lease.Key) bool {
	m, ok := p.index[id]
	if !ok {
		return false
	}
	k, _ = p.Lead(k)
	_, wanted := p.subscriberOf(m, k)
	return wanted || p.isPinned(m, k)
}

// Overflow returns the keys that id holds above its maximum and must not deliver. They are those
// with the largest (epoch, key), and are sorted by topic and partition.
func (p *Plan) Overflow(id lease.InstanceID) []lease.Key {
	if m, ok := p.index[id]; ok {
		return p.overflow[m]
	}
	return nil
}

func (p *Plan) findMove(k lease.Key) (Move, bool) {
	i, ok := slices.BinarySearchFunc(p.moves, k, func(m Move, k lease.Key) int { return lease.CompareKeys(m.Key, k) })
	if !ok {
		return Move{}, false
	}
	return p.moves[i], true
}
