package policy

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// state is what a plan may do with a held key.
type state uint8

const (
	setAside    state = iota // not balanced: parked, pinned, held by a greedy subscriber, or marked unfit
	shared                   // balanced
	unwanted                 // its holder does not subscribe to it
	overflowing              // it is one of the keys above its holder's maximum
)

// heldKey is one lease.
type heldKey struct {
	key        lease.Key
	epoch      int64
	member     int32 // -1 if its holder is parked
	pool       int32 // -1 if no member subscribes to it
	subscriber int32 // -1 if its holder does not subscribe to it, has pinned it, or is parked
	state      state
}

// holderRef identifies the holder of a lease: a member by its index, or a parked instance by its
// client ID.
type holderRef struct {
	member int32 // -1 if it is parked
	client string
}

// planReader reads a group's state and builds a plan. Keys that stay where they are are only
// counted, so that the size of a plan depends on what has to change.
type planReader struct {
	*Plan
	w        *lease.World
	ext      *extension.State
	sets     *setView
	even     evenProblem
	load     loadProblem
	mustMove []heldKey // the unwanted and overflowing keys, sorted
	gaps     []gap     // between the solution and the current holdings

	byKeys bool       // the solution is that of a keyProblem
	splits []splitSet // if so, the balanced sets that are split, sorted

	over   map[lease.Key]struct{} // the keys held above a maximum
	pinned []lease.Key            // the free keys that are pinned, sorted
	places []holderRef            // by instance, in the order of the world state
	aside  []int32                // by subscriber: keys that are set aside but count towards its maximum
	unfit  bool                   // the world state has unfit marks
	wants  []int32                // by kind: the latest selected pool that it subscribes to
	count  []int32                // by subscriber: scratch space, zero between pools until the solution is found
	at     cursor
	client string // of the latest parked lease that was read
}

// begin starts a new plan. old is the previous plan, which may be nil or be of another group.
func (r *planReader) begin(w *lease.World, old *Plan) {
	r.Plan, r.w = &Plan{}, w
	var previous *roster
	if old != nil {
		previous = old.roster
	}
	r.readSets()
	switch {
	case r.sets != nil:
		r.roster = newRoster(r.setInstances, previous)
	case previous != nil && previous.matches(w):
		r.roster = previous
	default:
		r.roster = newRoster(w.Instances(), previous)
	}
	r.mustMove, r.gaps, r.over, r.client = r.mustMove[:0], r.gaps[:0], nil, ""
	r.byKeys, r.splits = false, r.splits[:0]
}

// zeroed returns a slice of n zero values, reusing the memory of list if it is large enough.
func zeroed[T any](list []T, n int) []T {
	if cap(list) < n {
		return make([]T, n)
	}
	list = list[:n]
	clear(list)
	return list
}

// readLeases reads who holds each key, and which keys are free.
func (r *planReader) readLeases() {
	r.unfit = r.w.HasMarks()
	r.readMaxima()
	r.pinned = slices.DeleteFunc(r.freePins(r.w), r.inSet)
	r.aside = zeroed(r.aside, len(r.subscribers))
	r.wants, r.count = zeroed(r.wants, len(r.kinds)), zeroed(r.count, len(r.subscribers))
	for k := range r.wants {
		r.wants[k] = -1
	}
	r.even.pools, r.even.holds = zeroed(r.even.pools, len(r.names)), r.even.holds[:0]
	r.places = r.places[:0]
	alive := int32(0)
	for in := range r.w.Instances() {
		if in.Status == lease.Alive {
			r.places = append(r.places, holderRef{member: alive})
			alive++
		} else {
			r.places = append(r.places, holderRef{-1, in.Client})
		}
	}
	r.readPools()
	r.addPins()
	r.markReclaiming()
}

// readLease classifies a lease of pool j, and counts it as a unit of that pool or sets it aside.
func (r *planReader) readLease(h *heldKey, j int32) {
	if j >= 0 {
		r.readMark(h.key, j)
	}
	r.classify(h, j)
	if h.subscriber >= 0 && r.held != nil {
		r.held[h.subscriber]++
	}
	switch h.state {
	case setAside:
		if h.subscriber >= 0 {
			r.aside[h.subscriber]++
		}
	case shared:
		r.even.pools[j].units++
	case unwanted, overflowing:
		r.mustMove = append(r.mustMove, *h)
		if j >= 0 && !r.isMarked(h.key) && r.shared[j] {
			r.even.pools[j].units++
		}
	}
}

// classify sets the pool, subscriber and state of a lease. j is the selected pool, or -1 if the key
// is in none.
func (r *planReader) classify(h *heldKey, j int32) {
	h.pool, h.subscriber, h.state = j, -1, setAside
	if h.member < 0 || r.isPinned(h.member, h.key) {
		return
	}
	h.state = unwanted
	if j < 0 {
		return
	}
	for u := r.members[h.member].from; u < r.members[h.member].to; u++ {
		if k := r.subscribers[u].kind; r.wants[k] == j {
			h.subscriber, h.state = u, shared
			if _, over := r.over[h.key]; over {
				h.state = overflowing
			} else if r.kinds[k].greedy || r.isMarked(h.key) {
				h.state = setAside
			}
			return
		}
	}
}

// readMaxima finds the keys that are held above a maximum: the leases with the largest (epoch,
// key).
func (r *planReader) readMaxima() {
	type mine struct {
		key   lease.Key
		epoch int64
	}
	for k := range r.kinds {
		if r.kinds[k].max == noLimit {
			continue
		}
		if r.held == nil {
			r.held = make([]int32, len(r.subscribers))
		}
		for _, u := range r.byKind[k] {
			m := r.subscribers[u].member
			if r.w.HeldCount(r.members[m].id) <= int(r.kinds[k].max) {
				continue
			}
			var keys []mine
			for key, l := range r.heldBy(r.members[m].id) {
				if of, ok := r.subscriberOf(m, key); ok && of == u && !r.isPinned(m, key) {
					keys = append(keys, mine{key, l.Epoch})
				}
			}
			if len(keys) <= int(r.kinds[k].max) {
				continue
			}
			slices.SortFunc(keys, func(a, b mine) int {
				return cmp.Or(cmp.Compare(a.epoch, b.epoch), lease.CompareKeys(a.key, b.key))
			})
			if r.over == nil {
				r.over, r.overflow = make(map[lease.Key]struct{}), make(map[int32][]lease.Key)
			}
			for _, h := range keys[r.kinds[k].max:] {
				r.over[h.key] = struct{}{}
				r.overflow[m] = append(r.overflow[m], h.key)
			}
			slices.SortFunc(r.overflow[m], lease.CompareKeys)
		}
	}
}

// readMark records which members are unfit for a key. The marks count only if some subscriber has
// none.
func (r *planReader) readMark(k lease.Key, j int32) {
	if !r.unfit || !r.w.HasMark(k) {
		return
	}
	var unfit []int32
	all := true
	for u := range r.wanting(j) {
		m := r.subscribers[u].member
		if r.w.Unfit(r.members[m].id, k) {
			unfit = append(unfit, m)
		} else {
			all = false
		}
	}
	if all || len(unfit) == 0 {
		return
	}
	if r.marks == nil {
		r.marks = make(map[lease.Key][]int32)
	}
	r.marks[k] = unfit
}

func (p *Plan) isMarked(k lease.Key) bool {
	return p.marks[k] != nil
}

func (p *Plan) isUnfit(m int32, k lease.Key) bool {
	return slices.Contains(p.marks[k], m)
}
