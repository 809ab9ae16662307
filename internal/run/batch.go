package run

import (
	"container/heap"
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
)

// Consumer.RunBatch uses the same workers, queue, limits and calls as Run. Only the choice of a call's messages
// differs. Runner.stepBatch takes the place of Runner.step, and a batch comes about in one of three ways:
//
//   - New messages are gathered until the batch is due (batch_gather.go). A backlog often takes a
//     shortcut (batch_direct.go).
//   - Retries of single messages, and the messages of a dead-letter replay, start at once with
//     others of their kind (batch_start.go).
//   - A batch that has failed as a whole is retried, or split in two (batch_retry.go).
//
// Until a batch starts, its tasks count as waiting, so a drain leaves them to the next owner.

// BatchConfig makes a Runner call a handler with batches. It has no defaults.
type BatchConfig[M any] struct {
	Handler func(context.Context, []*M) error
	// Failures returns the content of err if that is itself a BatchErrors.
	Failures func(err error) (map[*M]error, bool)

	// These have the meaning of the public options with the same names.
	Size, Bytes int
	Wait        time.Duration
	ByPartition bool
	MaxInFlight int
}

// taskBatch is a batch that is being gathered, or waits for a retry. The tasks of a key are
// in the order of the queue.
type taskBatch[M any] struct {
	tasks []*keyqueue.Task[job[M]]
	fill  // unless it waits for a retry

	dueAt time.Duration // Mono; its rank in the agenda
	seq   int64         // orders those with the same dueAt
	slot  int           // its index in the agenda plus one, or 0

	// while it is being gathered
	gathering bool
	sources   []*source[M]
	deadline  time.Duration // Mono when it need not wait any longer
	keysDue   time.Duration // Mono until which it waits for the key function all the same
	passed    bool          // another call has started while it was due
	cutBy     takeLimit     // what has kept it from growing; see batch_cuts.go

	// after a failure; tasks then also lists those that have left, whose job.batch differs
	history   history
	scheduled bool // the agenda, the outage policy or a probe will bring it back
}

// batchLimits are the most messages and bytes in a batch.
type batchLimits struct {
	size, bytes int
	span        int64 // the offsets over which a batch follows a key; 0 for no limit
}

// add adds a task if it fits.
func (b *taskBatch[M]) add(t *task[M], limits batchLimits) bool {
	if !b.reserve(t.Value.record, limits) {
		return false
	}
	b.tasks = append(b.tasks, t)
	t.Value.hold(b)
	return true
}

// fill is how much of its limits a batch has used.
type fill struct {
	size  int  // messages
	bytes int  // see payload
	full  bool // it has reached a limit
}

// reserve counts a message if it fits. The first always does.
func (b *fill) reserve(m *record, limits batchLimits) bool {
	if b.full {
		return false
	}
	if limits.bytes > 0 {
		n := payload(m)
		if b.size > 0 && n > limits.bytes-b.bytes {
			b.full = true
			return false
		}
		b.bytes += n
		b.full = b.bytes >= limits.bytes
	}
	b.size++
	b.full = b.full || b.size >= limits.size
	return true
}

// bySource yields the runs of consecutive tasks that have the same source.
func bySource[M any](tasks []*task[M]) iter.Seq2[*source[M], []*task[M]] {
	return func(yield func(*source[M], []*task[M]) bool) {
		for len(tasks) > 0 {
			s, n := tasks[0].Value.source, 1
			for n < len(tasks) && tasks[n].Value.source == s {
				n++
			}
			if !yield(s, tasks[:n]) {
				return
			}
			tasks = tasks[n:]
		}
	}
}

// batcher keeps the batches that have not started, and the memory that running ones reuse.
type batcher[M any] struct {
	BatchConfig[M]
	queue *keyqueue.Queue[*source[M], job[M]]
	alarm *alarm

	shared      *taskBatch[M] // the batch that is being gathered, unless ByPartition is set
	agenda      agenda[M]
	seq         int64
	now         time.Duration // Mono; the latest reading
	retriedLast bool          // the last call was for a batch that had failed

	cuts         cutStreak
	warnedOfCuts bool

	spare   []*task[M] // the array of a finished batch
	offsets []int64    // scratch space of Runner.commitAll
	backups sync.Pool  // of *batchBackup; needs no lock
}

// due returns the batch that has been due for longest, or nil.
func (q *batcher[M]) due() *taskBatch[M] {
	if len(q.agenda) == 0 || q.agenda[0].dueAt > q.now {
		return nil
	}
	return q.agenda[0]
}

// advance notes the time, and returns when a batch becomes due if none is.
func (q *batcher[M]) advance(now time.Duration) time.Duration {
	q.now = max(q.now, now)
	if len(q.agenda) == 0 || q.due() != nil {
		return clock.Never
	}
	return q.agenda[0].dueAt
}

// schedule adds b to the agenda, or changes its time.
func (q *batcher[M]) schedule(b *taskBatch[M], at time.Duration) {
	b.dueAt, b.scheduled = at, true
	if b.slot == 0 {
		q.seq++
		b.seq = q.seq
		heap.Push(&q.agenda, b)
	} else {
		heap.Fix(&q.agenda, b.slot-1)
	}
	q.alarm.set(q.advance(q.now))
}

// unschedule takes b off the agenda.
func (q *batcher[M]) unschedule(b *taskBatch[M]) {
	b.scheduled = false
	if b.slot != 0 {
		heap.Remove(&q.agenda, b.slot-1)
		q.alarm.set(q.advance(q.now))
	}
}

// messages returns the messages of c in a new slice, and saves a copy of them. It is called without the lock.
func (q *batcher[M]) messages(c *call[M]) []*M {
	if c.direct.source != nil {
		return c.direct.messages(c.size)
	}
	c.backup = q.newBackup()
	messages, bytes := make([]*M, c.size), 0
	for i, t := range c.tasks {
		messages[i] = t.Value.message
		bytes += payload(t.Value.record)
	}
	c.backup.bytes = slices.Grow(c.backup.bytes, bytes) // growing in steps would copy large values several times
	for _, t := range c.tasks {
		c.backup.add(t.Value.record)
	}
	c.backup.trim()
	return messages
}

// reclaim takes back what c has used as a batch.
func (q *batcher[M]) reclaim(c *call[M]) {
	c.backup.reset()
	q.backups.Put(c.backup)
	if c.tasks != nil {
		q.spare = c.tasks[:0]
	}
	c.tasks, c.backup, c.direct, c.history, c.probeOf = nil, nil, directBatch[M]{}, history{}, nil
}

func (q *batcher[M]) newBackup() *batchBackup {
	if b, ok := q.backups.Get().(*batchBackup); ok {
		return b
	}
	return new(batchBackup)
}

// batchLimits returns the current limits, which follow the worker's share of RateLimit and its pending outputs.
func (r *Runner[M]) batchLimits() batchLimits {
	limits := batchLimits{size: r.outbox.limitBatch(r.throttle.rate.limitBatch(r.batches.Size)), bytes: r.batches.Bytes}
	if r.isolation.active {
		limits.span = watchedSpan
	}
	return limits
}

// agenda is a heap of the batches that wait for a time or a worker.
type agenda[M any] []*taskBatch[M]

func (a agenda[M]) Len() int { return len(a) }

func (a agenda[M]) Less(i, j int) bool {
	return a[i].dueAt < a[j].dueAt || a[i].dueAt == a[j].dueAt && a[i].seq < a[j].seq
}

func (a agenda[M]) Swap(i, j int) {
	a[i], a[j] = a[j], a[i]
	a[i].slot, a[j].slot = i+1, j+1
}

func (a *agenda[M]) Push(x any) {
	b := x.(*taskBatch[M])
	*a = append(*a, b)
	b.slot = len(*a)
}

func (a *agenda[M]) Pop() any {
	n := len(*a) - 1
	b := (*a)[n]
	(*a)[n], b.slot = nil, 0
	*a = (*a)[:n]
	return b
}
