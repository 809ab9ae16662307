package keyqueue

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
	// The heap keeps the order for Start, and its array is roughly in that order too.
	for p.fresh.head != nil {
		t := p.fresh.pop()
		p.unblocked.set(&t.slot, t, rank{major: t.seq})
	}
	n := len(p.unblocked)
	t := p.unblocked[min(int(position*float64(n)), n-1)].value
	p.unblocked.remove(&t.slot)
	q.seq++
	p.turn = q.seq
	q.Resume(p, t)
	return t
}
