package keyqueue

import "slices"

// Remove takes a waiting task out of the queue, whatever it waits for. The other tasks of its key
// keep their order. It takes time proportional to p.Len.
func (q *Queue[P, T]) Remove(p *Partition[P, T], t *Task[T]) {
	p.waiting.remove(t)
	for _, previous := range slices.Concat(p.running, p.waiting) {
		if previous.successor == t {
			previous.successor = t.successor
			if t.successor == nil {
				p.newest.swap(previous)
			}
			return
		}
	}
	if i := int(t.slot) - 1; i >= 0 && i < len(p.unblocked) && p.unblocked[i].value == t {
		p.unblocked.remove(&t.slot)
	}
	q.delayed.remove(&t.slot)
	p.fresh.remove(t)
	p.due.remove(t)
	p.running.add(t) // it is the first of its key, which Done frees
	t.detached = true
	q.Done(p, t)
}

// remove deletes t, if it is present.
func (f *fifo[T]) remove(t *Task[T]) {
	var kept fifo[T]
	for f.head != nil {
		if other := f.pop(); other != t {
			kept.push(other)
		}
	}
	*f = kept
}
