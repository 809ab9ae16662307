package keyqueue

// PutBack undoes the start of a running task, and suspends its partition. After Wake, the task is the
// first of that partition to start.
func (q *Queue[P, T]) PutBack(p *Partition[P, T], t *Task[T]) {
	p.stop(t)
	p.waiting.add(t)
	t.next, p.due.head = p.due.head, t
	if t.next == nil {
		p.due.tail = t
	}
	p.retried = false
	q.Suspend(p)
}

// FirstDue returns the task that was put back, or else the first retry that is due, or nil.
func (p *Partition[P, T]) FirstDue() *Task[T] { return p.due.head }
