package lease

import "iter"

// Holding is like Lease, for callers that iterate over all leases. It identifies the owner by its
// position in [World.Instances].
type Holding struct {
	Place int
	Epoch int64
}

// Holdings yields every lease, in the order of topic and partition.
func (w *World) Holdings() iter.Seq2[Key, Holding] {
	return func(yield func(Key, Holding) bool) {
		for i, in := range w.present {
			in.index = i
		}
		for _, t := range w.orderedTopics() {
			for s := range t.leases() {
				if !yield(s.key(), Holding{s.owner.index, s.epoch}) {
					return
				}
			}
		}
	}
}
