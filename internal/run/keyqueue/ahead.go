package keyqueue

import (
	"cmp"
	"slices"
)

// This file lets a task start ahead of older ones with other keys.

// NextUntried returns the partition that has waited longest for a turn, among those that may have a task that can
// start for the first time. It returns nil if there is none, and looks at every ready partition.
func (q *Queue[P, T]) NextUntried() (next *Partition[P, T]) {
	for _, e := range q.ready {
		if p := e.value; p.hasNewWork() && (next == nil || p.turn < next.turn) {
			next = p
		}
	}
	return next
}

// StartAhead is like Start, for a partition from NextUntried. It takes no retry, and position chooses among the other
// tasks, from 0 for one of the oldest to 1 for one of the newest. It returns nil while the source may have more.
func (q *Queue[P, T]) StartAhead(p *Partition[P, T], position float64) *Task[T] {
	if p.more {
		p.more = false
		q.update(p)
		return nil
	}
	for p.fresh.head != nil { // the heap keeps their order for Start
		t := p.fresh.pop()
		p.unblocked.set(&t.slot, t, rank{major: t.seq})
	}
	t := p.unblocked.quantile(position, q.seq)
	p.unblocked.remove(&t.slot)
	q.seq++
	p.turn = q.seq
	q.Resume(p, t)
	return t
}

const quantileSamples = 128

// quantile returns a value near a position in the order of the major ranks. It sorts only a sample, so a long queue
// costs no more than a short one. turn varies that sample, because a removed entry's place goes to a much later one.
func (h heap[V]) quantile(position float64, turn int64) V {
	stride := len(h)/quantileSamples + 1
	sample := append(make([]int, 0, quantileSamples+1), len(h)-1) // which is often the newest
	for i := int(turn % int64(stride)); i < len(h)-1; i += stride {
		sample = append(sample, i)
	}
	slices.SortFunc(sample, func(a, b int) int { return cmp.Compare(h[a].rank.major, h[b].rank.major) })
	return h[sample[min(int(position*float64(len(sample))), len(sample)-1)]].value
}
