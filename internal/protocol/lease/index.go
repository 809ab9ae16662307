package lease

import (
	"iter"
	"maps"
	"slices"
)

// index finds the slots of a topic by partition. Partition numbers are usually small and dense, so
// most slots are in a slice. A far larger number, which a foreign writer could claim, goes in a
// map, so that the slice stays proportional to the number of slots.
type index struct {
	near []*slot
	rare *rare // nil until needed
}

// rare holds the fields that few topics need.
type rare struct {
	whole  *slot // of the whole topic
	far    map[int32]*slot
	counts []partitionCount // ascending; set only if alive instances state different partition counts
}

// whole returns the slot of the whole topic, or nil.
func (x *index) whole() *slot {
	if x.rare == nil {
		return nil
	}
	return x.rare.whole
}

// at returns the slot of a partition or of the whole topic. It returns nil if there is none, and
// for any other negative number.
func (x *index) at(partition int32) *slot {
	switch {
	case uint32(partition) < uint32(len(x.near)):
		return x.near[partition]
	case x.rare == nil:
		return nil
	case partition == WholeTopic:
		return x.rare.whole
	}
	return x.rare.far[partition]
}

func (x *index) needRare() *rare {
	if x.rare == nil {
		x.rare = &rare{}
	}
	return x.rare
}

// put adds the slot of a partition. count is the number of partition slots before the call.
func (x *index) put(s *slot, count int) {
	if n := len(x.near); int(s.partition) >= n && int(s.partition) < 4*count+16 {
		x.near = append(x.near, make([]*slot, int(s.partition)+1-n)...)
		x.migrateFar()
	}
	if int(s.partition) < len(x.near) {
		x.near[s.partition] = s
		return
	}
	r := x.needRare()
	if r.far == nil {
		r.far = map[int32]*slot{}
	}
	r.far[s.partition] = s
}

// migrateFar moves the slots that now fit in the slice out of the map.
func (x *index) migrateFar() {
	if x.rare == nil || len(x.rare.far) == 0 {
		return
	}
	x.near = x.near[:cap(x.near)] // use the whole capacity, so that the map is rarely scanned
	for p, far := range x.rare.far {
		if int(p) < len(x.near) {
			x.near[p] = far
			delete(x.rare.far, p)
		}
	}
	if len(x.rare.far) == 0 {
		x.rare.far = nil
	}
}

func (x *index) drop(partition int32) {
	switch {
	case partition == WholeTopic:
		x.rare.whole = nil
	case int(partition) < len(x.near):
		x.near[partition] = nil
	default:
		delete(x.rare.far, partition)
	}
}

// partitions yields the partitions' slots in ascending order.
func (x *index) partitions() iter.Seq[*slot] {
	return func(yield func(*slot) bool) {
		for _, s := range x.near {
			if s != nil && !yield(s) {
				return
			}
		}
		if x.rare == nil || len(x.rare.far) == 0 {
			return
		}
		for _, p := range slices.Sorted(maps.Keys(x.rare.far)) {
			if !yield(x.rare.far[p]) {
				return
			}
		}
	}
}
