package policy

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// freeKey is a key that some member subscribes to or has pinned, and that has no lease on it or on
// a conflicting key.
type freeKey struct {
	key    lease.Key
	pool   int32 // -1 if it is only pinned, and in no pool
	to     int32 // the member that the plan names, or -1
	pinned bool  // a member has pinned it, so it is not balanced

	reserved bool // only to may claim it, if there is one
}

// addFree records a free key, and counts it as a unit of its pool if it is balanced.
func (r *planReader) addFree(j int32, partition int32) {
	k := lease.Key{Topic: r.names[j].topic, Partition: partition}
	r.readMark(k, j)
	_, pinned := slices.BinarySearchFunc(r.pinned, k, lease.CompareKeys)
	f := freeKey{key: k, pool: j, to: -1, pinned: pinned}
	if r.freeShared(&f) {
		r.even.pools[j].units++
	}
	r.free = append(r.free, f)
}

// freePins returns the pinned keys that are free, sorted.
func (p *Plan) freePins(w *lease.World) []lease.Key {
	var pinned []lease.Key
	for pin := range p.pins {
		if _, _, taken := w.Conflict(pin.key); !taken {
			pinned = append(pinned, pin.key)
		}
	}
	slices.SortFunc(pinned, lease.CompareKeys)
	return slices.Compact(pinned)
}

// addPins adds the pinned keys that are in no pool to the free keys.
func (r *planReader) addPins() {
	covered := len(r.free)
	for _, k := range r.pinned {
		_, ok := slices.BinarySearchFunc(r.free[:covered], k, func(f freeKey, k lease.Key) int { return lease.CompareKeys(f.key, k) })
		if !ok {
			r.free = append(r.free, freeKey{key: k, pool: -1, to: -1, pinned: true})
		}
	}
	if covered < len(r.free) {
		slices.SortFunc(r.free, func(a, b freeKey) int { return lease.CompareKeys(a.key, b.key) })
	}
}

// freeShared reports whether a free key is balanced.
func (p *Plan) freeShared(f *freeKey) bool {
	return !f.pinned && !p.isMarked(f.key) && p.shared[f.pool]
}
