package keyqueue

import "slices"

// Remove takes waiting tasks out of the queue, whatever they wait for. The other tasks of their keys
// keep their order. It takes time proportional to p.Len.
func (q *Queue[P, T]) Remove(p *Partition[P, T], tasks ...*Task[T]) {
	if len(tasks) == 0 {
		return
	}
	for _, t := range tasks {
		t.leaving = true
	}
	for _, previous := range slices.Concat(p.running, p.waiting) {
		for t := previous.successor; t != nil && t.leaving; t = previous.successor {
			p.waiting.remove(t)
			if previous.successor, t.successor, t.leaving = t.successor, nil, false; previous.successor == nil {
				p.newest.swap(previous)
			}
		}
	}
	leaving := func(t *Task[T]) bool { return t.leaving }
	p.fresh.remove(leaving)
	p.due.remove(leaving)
	for _, t := range tasks {
		if !t.leaving {
			continue
		}
		if i := int(t.slot) - 1; i >= 0 && i < len(p.unblocked) && p.unblocked[i].value == t {
			p.unblocked.remove(&t.slot)
		}
		q.delayed.remove(&t.slot)
		p.waiting.remove(t)
		p.running.add(t) // it is the first of its key, which Done frees
		t.detached, t.leaving = true, false
		q.Done(p, t)
	}
}

func (f *fifo[T]) remove(unwanted func(*Task[T]) bool) {
	var kept fifo[T]
	for f.head != nil {
		if t := f.pop(); !unwanted(t) {
			kept.push(t)
		}
	}
	*f = kept
}
