// Package keyqueue decides which message Consumer.Run handles next. It has no clock, lock or
// goroutine.
//
// The rules are:
//   - A task starts only when all earlier tasks of its partition with the same key are done.
//   - The partition that occupies the fewest workers goes first. Equal partitions take turns.
//   - Within a partition the oldest task goes first, which keeps the finished offsets contiguous.
//   - Retries that are due alternate with other work, so that neither starves the other.
//   - A partition asks for more tasks only when it has no new task that could start.
package keyqueue

import (
	"math/rand/v2"
	"time"
)

// Queue schedules tasks with values of type T in partitions with values of type P. The zero value
// is empty. It is not safe for concurrent use.
type Queue[P, T any] struct {
	// Lots, if set, decides between a retry and other work. Strict turns can fall into step with a balancer or a rate
	// limit, so that one kind always fails.
	Lots *rand.PCG

	ready   heap[*Partition[P, T]] // by workers, then turn
	delayed heap[retry[P, T]]      // by due time
	seq     int64                  // the source of Task.seq and Partition.turn

	// freed, unless it is nil, ranks better than its place in ready says, because Done has not moved it up. It usually
	// gets its worker back at once, and would only move down again.
	freed *Partition[P, T]
}

type retry[P, T any] struct {
	partition *Partition[P, T]
	task      *Task[T]
}

// Partition is a source of tasks. The zero value is empty.
type Partition[P, T any] struct {
	Value P

	waiting, running taskSet[T]
	newest           keyTable[T] // the end of each key's chain of successors

	// Tasks that can start. Most never wait for their key, and so avoid the cost of a heap.
	fresh     fifo[T]
	unblocked heap[*Task[T]]
	due       fifo[T]

	workers   int   // running tasks that are not detached
	turn      int64 // when it last had one
	slot      slot  // in Queue.ready
	more      bool  // the source may have more tasks
	retried   bool  // its last turn went to a retry
	suspended bool
}

// Running returns the started tasks, in no order. The slice is valid until the queue changes.
func (p *Partition[P, T]) Running() []*Task[T] { return p.running }

// Waiting is like Running for all other tasks.
func (p *Partition[P, T]) Waiting() []*Task[T] { return p.waiting }

// Len returns the number of running and waiting tasks.
func (p *Partition[P, T]) Len() int { return len(p.running) + len(p.waiting) }

// Rekey changes the key of t, which must be the partition's only task.
func (p *Partition[P, T]) Rekey(t *Task[T], key Key) {
	if t.Key != Unordered {
		p.newest.remove(t)
	}
	t.Key = key
	if key != Unordered {
		p.newest.swap(t)
	}
}

// Ready reports whether the partition is waiting for a worker.
func (p *Partition[P, T]) Ready() bool { return p.slot != 0 }

func (p *Partition[P, T]) hasNewWork() bool {
	return p.fresh.head != nil || len(p.unblocked) > 0 || p.more
}

func (p *Partition[P, T]) wantsWorker() bool {
	return !p.suspended && (p.hasNewWork() || p.due.head != nil)
}

// stop takes t out of the running tasks.
func (p *Partition[P, T]) stop(t *Task[T]) {
	p.running.remove(t)
	if !t.detached {
		p.workers--
	}
	t.detached = false
}

func (p *Partition[P, T]) rank() rank { return rank{int64(p.workers), p.turn} }

// update restores p's place among the ready partitions.
func (q *Queue[P, T]) update(p *Partition[P, T]) {
	if q.freed == p {
		q.freed = nil
	}
	if !p.wantsWorker() {
		q.ready.remove(&p.slot)
		return
	}
	q.ready.set(&p.slot, p, p.rank())
}

// Wake ends a suspension, and notes that p's source may have more tasks.
func (q *Queue[P, T]) Wake(p *Partition[P, T]) {
	p.suspended, p.more = false, true
	q.update(p)
}

// Suspend keeps p's tasks from starting until Wake. They keep their order.
func (q *Queue[P, T]) Suspend(p *Partition[P, T]) {
	p.suspended = true
	q.update(p)
}

// Add appends tasks to p.
func (q *Queue[P, T]) Add(p *Partition[P, T], tasks ...*Task[T]) {
	for _, t := range tasks {
		q.seq++
		t.seq = q.seq
		p.waiting.add(t)
		var previous *Task[T]
		if t.Key != Unordered {
			previous = p.newest.swap(t)
		}
		if previous != nil {
			previous.successor = t
		} else {
			p.fresh.push(t)
		}
	}
	q.update(p)
}

// Next returns the partition whose turn it is, or nil if there is no work.
func (q *Queue[P, T]) Next() *Partition[P, T] {
	if len(q.ready) == 0 {
		return nil
	}
	if q.freed != nil && q.freed.rank().less(q.ready[0].rank) {
		return q.freed
	}
	return q.ready[0].value
}

// ReadyBeside returns the number of ready partitions other than p.
func (q *Queue[P, T]) ReadyBeside(p *Partition[P, T]) int {
	if p.Ready() {
		return len(q.ready) - 1
	}
	return len(q.ready)
}

// Start starts a task of a ready partition. The task runs until Done, Retry or Block.
// If Start returns nil, the caller should Add tasks from the source, and Wake p if there were any.
func (q *Queue[P, T]) Start(p *Partition[P, T]) *Task[T] {
	var t *Task[T]
	if q.Lots != nil {
		p.retried = q.Lots.Uint64()%2 == 0
	}
	p.retried = p.due.head != nil && !(p.retried && p.hasNewWork())
	switch {
	case p.retried:
		t = p.due.pop()
	case len(p.unblocked) > 0 && (p.fresh.head == nil || p.unblocked[0].value.seq < p.fresh.head.seq):
		t = p.unblocked[0].value
		p.unblocked.remove(&t.slot)
	case p.fresh.head != nil:
		t = p.fresh.pop()
	default:
		p.more = false
		q.update(p)
		return nil
	}
	q.seq++
	p.turn = q.seq
	q.Resume(p, t)
	return t
}

// Detach notes that a running task continues without a worker.
func (q *Queue[P, T]) Detach(p *Partition[P, T], t *Task[T]) {
	t.detached = true
	p.workers--
	q.update(p)
}

// Attach undoes Detach.
func (q *Queue[P, T]) Attach(p *Partition[P, T], t *Task[T]) {
	t.detached = false
	p.workers++
	q.update(p)
}

// Done removes a running task and frees its key.
func (q *Queue[P, T]) Done(p *Partition[P, T], t *Task[T]) {
	p.done(t)
	if !p.Ready() || !p.wantsWorker() {
		q.update(p)
		return
	}
	if q.freed != nil {
		q.update(q.freed)
	}
	q.freed = p
}

func (p *Partition[P, T]) done(t *Task[T]) {
	p.stop(t)
	if next := t.successor; next != nil {
		next.behind = false
		if !p.running.has(next) { // it may be in the same batch
			p.unblocked.set(&next.slot, next, rank{major: next.seq})
		}
	} else if t.Key != Unordered {
		p.newest.remove(t)
	}
}

// Block stops a running task until Unblock or Resume. It still occupies its key.
func (q *Queue[P, T]) Block(p *Partition[P, T], t *Task[T]) {
	p.stop(t)
	p.waiting.add(t)
	q.update(p)
}

// Unblock lets a blocked task start again, like a retry that is due.
func (q *Queue[P, T]) Unblock(p *Partition[P, T], t *Task[T]) {
	p.due.push(t)
	q.update(p)
}

// Resume undoes Block, for a task that starts at once.
func (q *Queue[P, T]) Resume(p *Partition[P, T], t *Task[T]) {
	p.waiting.remove(t)
	p.running.add(t)
	p.workers++
	q.update(p)
}

// Retry stops a running task until Advance reaches the given time. It still occupies its key.
func (q *Queue[P, T]) Retry(p *Partition[P, T], t *Task[T], at time.Duration) {
	q.Block(p, t)
	q.delayed.set(&t.slot, retry[P, T]{p, t}, rank{int64(at), t.seq})
}

// Advance lets the retries start that are due. It returns the time of the next one, if any.
func (q *Queue[P, T]) Advance(now time.Duration) (next time.Duration, ok bool) {
	for len(q.delayed) > 0 {
		if at := time.Duration(q.delayed[0].rank.major); at > now {
			return at, true
		}
		r := q.delayed[0].value
		q.delayed.remove(&r.task.slot)
		q.Unblock(r.partition, r.task)
	}
	return 0, false
}

// Reset removes and returns p's waiting tasks. Running tasks still occupy their keys, so tasks that
// are added later wait for them.
func (q *Queue[P, T]) Reset(p *Partition[P, T]) []*Task[T] {
	for _, e := range p.unblocked {
		*e.slot = 0
	}
	dropped := p.waiting
	for _, t := range dropped {
		q.delayed.remove(&t.slot)
	}
	p.newest = keyTable[T]{}
	for _, t := range p.running {
		if t.Key != Unordered && (t.successor == nil || !p.running.has(t.successor)) {
			p.newest.swap(t)
			t.successor = nil
		}
	}
	p.waiting, p.unblocked, p.fresh, p.due, p.more = nil, nil, fifo[T]{}, fifo[T]{}, false
	q.update(p)
	return dropped
}
