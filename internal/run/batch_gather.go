package run

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// A batch takes new messages in offset order while their keys are free. The others queue behind their
// keys. When a key becomes free, all its queued messages go into one batch. A backlog thus sorts itself
// into batches with few keys each, which can run side by side.

const (
	// keyingGrace is how long a batch that is due waits for the key function to work through a backlog.
	keyingGrace = 10 * time.Millisecond

	// After a crash, all offsets between those of a running batch become suspects if there is another.
	// A batch then follows a key only this far.
	watchedSpan = 256
)

// gathering returns the batch that gathers the new messages of s.
func (q *batcher[M]) gathering(s *source[M]) *taskBatch[M] {
	current := &q.shared
	if q.ByPartition {
		current = &s.gatheredIn
	}
	if b := *current; b == nil || !b.gathering {
		*current, q.spare = &taskBatch[M]{gathering: true, deadline: clock.Never, tasks: q.spare}, nil
	}
	return *current
}

// isGathering reports whether s has messages in a batch that is being gathered.
func (s *source[M]) isGathering() bool {
	b := s.gatheredIn
	return b != nil && b.gathering && len(b.tasks) > 0
}

// close ends the gathering of b, and returns its tasks.
func (q *batcher[M]) close(b *taskBatch[M]) []*task[M] {
	q.unschedule(b)
	tasks := b.tasks
	b.gathering, b.sources, b.tasks = false, nil, nil // a source may still refer to b
	return tasks
}

// noteArrival records since when s may have messages that are not in the queue. They are decoded only
// when a worker is free, but the time until then counts towards Wait.
func (s *source[M]) noteArrival(c clock.Clock) {
	if !s.arrived {
		s.arrived, s.arrivedAt = true, c.Mono()
	}
}

// gather gives s a turn at filling its batch. It starts the batch if that is full already.
func (r *Runner[M]) gather(w *worker[M], s *source[M], check leaseCheck) {
	l, b, limits, now := s.lane, r.batches.gathering(s), r.batchLimits(), check.now
	if b.full || len(b.tasks) >= limits.size {
		r.startGathered(w, b, check)
		return
	}
	if t := l.First(); t != nil && t.Value.kind(now) != kindNew {
		r.startAtOnce(w, s, t, check)
		return
	}
	if len(b.tasks) == 0 && r.mayStartDirect(s, limits) && r.startDirect(w, s, limits) {
		return
	}
	before, oldest := len(b.tasks), clock.Never
	for t := l.First(); t != nil && t.Value.kind(now) == kindNew && b.addKey(t, limits, now); t = l.First() {
		oldest = min(oldest, t.Value.queuedAt)
	}
	r.batches.gathered(b, s, len(b.tasks) > before, oldest)
	r.queue.Served(l, !b.full && l.First() == nil && !r.loadInto(b, s, limits, now))
}

// addKey adds a task that can start to b, and as many of its successors as fit and are of its kind.
func (b *taskBatch[M]) addKey(first *task[M], limits batchLimits, now time.Duration) bool {
	kind := first.Value.kind(now)
	if !b.add(first, limits) {
		return false
	}
	first.Value.source.lane.Hold(first)
	for t := first.Successor(); t != nil && t.Value.kind(now) == kind; t = t.Successor() {
		if limits.span > 0 && t.Value.offset-first.Value.offset >= limits.span || !b.add(t, limits) {
			break
		}
	}
	return true
}

// loadInto adds a chunk of the messages of s to the queue, or as much of it as fills b. It reports
// whether there may be more.
func (r *Runner[M]) loadInto(b *taskBatch[M], s *source[M], limits batchLimits, now time.Duration) bool {
	if s.keyingAt != 0 {
		return false
	}
	if len(s.decoded) == 0 {
		r.decode(s)
	}
	buffer := s.partition.Buffer
	switch {
	case len(s.decoded)+len(s.replayed) == 0:
		status := buffer.Status()
		s.arrived = s.arrived && status.Batches > 0
		if s.gatheredIn != b || len(b.tasks) == 0 {
			return false
		}
		if limit := r.batches.limitReached(s, status); limit != noLimit {
			if r.batches.wouldGrow(b, s, status) {
				b.cutBy = limit
			}
			b.deadline, b.keysDue = min(b.deadline, now), 0 // the partition would stall until Wait ends
			r.batches.reschedule(b)
		}
		return false
	case r.config.Key != nil:
		if buffer.Status().Batches > 0 {
			b.keysDue = now + keyingGrace
			r.batches.reschedule(b)
		}
		r.enqueue(s, len(s.decoded))
	case len(s.replayed) > 0, s.slab == nil: // messages without a slab must be copied at once
		r.enqueue(s, len(s.decoded))
	default:
		for len(s.decoded) > 0 && !b.full && len(b.tasks) < limits.size { // enqueue may see a higher limit
			r.enqueue(s, min(len(s.decoded), limits.size-len(b.tasks)))
		}
	}
	return true
}

// add adds new tasks to the queue. Those that can start go straight into the batch of s, unless older
// ones are waiting for that.
func (q *batcher[M]) add(s *source[M], tasks []*task[M], limits batchLimits) {
	l, b := s.lane, q.gathering(s)
	before, noneOlder := len(b.tasks), l.First() == nil
	for _, t := range tasks {
		j := &t.Value
		j.queuedAt = s.arrivedAt
		isNew := j.failure == nil && j.replayed == nil
		if previous := q.queue.Append(l, t); previous != nil {
			if isNew && previous.Value.batch == b {
				b.add(t, limits)
			}
		} else if !isNew || !noneOlder || !b.add(t, limits) {
			q.queue.Offer(l, t)
		}
	}
	q.gathered(b, s, len(b.tasks) > before, s.arrivedAt)
}

// gathered updates b after a turn of s, in which it may have grown by messages that have waited since
// oldest.
func (q *batcher[M]) gathered(b *taskBatch[M], s *source[M], grew bool, oldest time.Duration) {
	if grew {
		b.deadline = min(b.deadline, oldest+q.Wait)
		if s.gatheredIn != b || len(b.sources) == 0 {
			s.gatheredIn, b.sources = b, append(b.sources, s)
		}
	}
	q.reschedule(b)
}

// reschedule gives a batch that is being gathered its place in the agenda.
func (q *batcher[M]) reschedule(b *taskBatch[M]) {
	switch {
	case len(b.tasks) == 0:
		q.unschedule(b)
	case b.full:
		b.deadline = min(b.deadline, q.now)
		q.schedule(b, b.deadline)
	default:
		q.schedule(b, max(b.deadline, b.keysDue))
	}
}

// withdraw returns the tasks of s from the batch that is being gathered to the queue. It must precede
// the removal of any waiting task. Without RunBatch it does nothing.
func (q *batcher[M]) withdraw(s *source[M]) {
	b := s.gatheredIn
	if b == nil || !b.gathering {
		return
	}
	s.gatheredIn = nil
	b.sources = slices.DeleteFunc(b.sources, func(other *source[M]) bool { return other == s })
	b.bytes, b.full, b.passed, b.cutBy, b.deadline = 0, false, false, noLimit, clock.Never
	all := b.tasks
	b.tasks = b.tasks[:0]
	for _, t := range all {
		if j := &t.Value; j.source == s {
			j.hold(nil)
			q.queue.Offer(s.lane, t)
		} else {
			b.tasks, b.bytes = append(b.tasks, t), b.bytes+payload(j.record)
			b.deadline = min(b.deadline, j.queuedAt+q.Wait)
		}
	}
	b.size = len(b.tasks)
	for _, other := range b.sources { // they may be at their limits
		q.queue.Wake(other.lane)
	}
	q.reschedule(b)
}
