package keyqueue

import "time"

// These methods replace Add and Start for a caller that runs tasks in batches. A batch may hold a
// task together with its successors, which must then end in that order.
//
// While the caller puts a batch together, its tasks are held: they are waiting and occupy their keys,
// but the queue does not propose them. Hold and Append leave the partition's rank to a later Served or
// Wake, because they run once per task.

// Successor returns the next task with the same key, or nil.
func (t *Task[T]) Successor() *Task[T] { return t.successor }

// Behind reports whether a task from Append has an earlier task with the same key.
func (t *Task[T]) Behind() bool { return t.behind }

// Append adds a held task to p. It returns the previous task with the same key, or nil.
func (q *Queue[P, T]) Append(p *Partition[P, T], t *Task[T]) (previous *Task[T]) {
	q.seq++
	t.seq = q.seq
	p.waiting.add(t)
	if t.Key == Unordered {
		return nil
	}
	previous = p.newest.swap(t)
	if previous != nil {
		previous.successor, t.behind = t, true
	}
	return previous
}

// First returns the oldest task that can start and is not a due retry, or nil.
func (p *Partition[P, T]) First() *Task[T] {
	if len(p.unblocked) == 0 {
		return nil
	}
	return p.unblocked[0].value
}

// NextRetry returns FirstDue if it is the turn of p's retries, and otherwise nil.
func (p *Partition[P, T]) NextRetry() *Task[T] {
	p.retried = p.due.head != nil && !(p.retried && p.hasNewWork())
	if p.retried {
		return p.due.head
	}
	return nil
}

// Hold holds a waiting task. It must not be waiting for Advance.
func (p *Partition[P, T]) Hold(t *Task[T]) {
	switch {
	case t.slot != 0:
		p.unblocked.remove(&t.slot)
	case p.due.head == t:
		p.due.pop()
	case t.next != nil || p.due.tail == t:
		p.due.remove(func(other *Task[T]) bool { return other == t })
	}
}

// Offer undoes Hold. First returns the task once it is the oldest and its key is free.
func (q *Queue[P, T]) Offer(p *Partition[P, T], t *Task[T]) {
	if !t.behind {
		p.unblocked.set(&t.slot, t, rank{major: t.seq})
	}
	q.update(p)
}

// Delay makes a held task a retry that is due at the given time.
func (q *Queue[P, T]) Delay(p *Partition[P, T], t *Task[T], at time.Duration) {
	q.delayed.set(&t.slot, retry[P, T]{p, t}, rank{int64(at), t.seq})
}

// Served ends p's turn. exhausted says that its source has no more tasks until Wake.
func (q *Queue[P, T]) Served(p *Partition[P, T], exhausted bool) {
	q.seq++
	p.turn, p.more = q.seq, p.more && !exhausted
	q.update(p)
}

// StartBatch starts held tasks. Each must be the first of its key, or follow one of the same batch.
// For fairness between partitions, each counts as a worker.
func (q *Queue[P, T]) StartBatch(p *Partition[P, T], tasks ...*Task[T]) {
	for _, t := range tasks {
		p.waiting.remove(t)
		p.running.add(t)
	}
	p.workers += len(tasks)
	q.Served(p, false)
}

// DoneBatch is Done for several tasks.
func (q *Queue[P, T]) DoneBatch(p *Partition[P, T], tasks []*Task[T]) {
	for _, t := range tasks {
		p.done(t)
	}
	q.update(p)
}
