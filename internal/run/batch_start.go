package run

import (
	"cmp"
	"slices"
	"time"
)

// kind says which waiting messages may share a batch: those with the same value.
type kind uint8

const (
	kindNew       kind = 0
	kindReplay    kind = 1 << iota // apart, so that IsReplay holds for the whole batch
	kindRetry                      // apart, so that a bad message does not fail new batches
	kindPostponed                  // apart, because they do not wait for a batch to fill again
	kindAlone                      // it has failed alone, or is a dead letter
	kindLater                      // its delay has not ended
	kindTaken                      // it belongs to a batch
)

func (j *job[M]) kind(now time.Duration) (k kind) {
	if j.replayed != nil {
		k = kindReplay
	}
	switch f := j.failure; {
	case j.state == stateHeld:
		return kindTaken
	case f == nil && j.postponedTo == 0:
		return k
	case !j.handlerRuns():
		return kindAlone
	case now < j.notBefore():
		return kindLater
	case f == nil:
		return k | kindPostponed
	case f.last.alone:
		return kindAlone
	}
	return k | kindRetry
}

// notBefore returns the end (Mono) of a delay that a message may have got while it was behind another.
func (j *job[M]) notBefore() time.Duration {
	if j.failure == nil {
		return j.postponedTo
	}
	return max(j.postponedTo, j.failure.notBefore)
}

// stepBatch is step for RunBatch. A batch that is due first takes what is ready, unless it is full.
// Batches that have failed alternate with other calls, so that neither starves.
func (r *Runner[M]) stepBatch(w *worker[M], check leaseCheck) bool {
	q, l := r.batches, r.queue.Next()
	q.advance(check.now)
	switch b := q.due(); {
	case b == nil:
	case !b.gathering:
		// After a crash, other calls may all have to wait. b would then displace a suspect that is about
		// to run alone, again and again.
		if l == nil || !q.retriedLast || r.isolation.active {
			r.startRetry(w, b, check)
			return true
		}
	case b.full, b.passed, l == nil, q.ByPartition && !b.sources[0].lane.Ready():
		r.startGathered(w, b, check)
		return true
	case q.ByPartition:
		l = b.sources[0].lane
	}
	if l == nil {
		return false
	}
	if s := l.Value; !s.open() {
		q.withdraw(s)
		r.queue.Suspend(l) // reopening makes the partition ready again
	} else if t := l.NextRetry(); t != nil {
		r.startAtOnce(w, s, t, check)
	} else {
		r.gather(w, s, check)
	}
	return true
}

// startGathered starts a batch of new messages, without those whose partitions have closed.
func (r *Runner[M]) startGathered(w *worker[M], b *taskBatch[M], check leaseCheck) {
	for _, s := range b.sources {
		if v := r.admit(check, s, nil); v != mayStart {
			if v == partitionClosed {
				r.batches.withdraw(s)
			}
			return // it may no longer be due
		}
	}
	tasks := r.batches.close(b)
	if b.full {
		b.cutBy = noLimit
	}
	r.noteStart(b.cutBy, tasks)
	if r.isolation.active || len(tasks) > r.batchLimits().size { // the rate limit may have been lowered
		r.startSome(w, tasks, nil, check)
		return
	}
	c := &w.call
	c.tasks = tasks // enter appends them in place
	r.prepare(c, callBatch, false, check.now)
	for s, run := range bySource(tasks) {
		r.queue.StartBatch(s.lane, run...)
		r.enter(c, run...)
	}
	r.launch(w, len(tasks))
}

// startAtOnce deals with a task that can start and does not wait for new messages. If the handler is
// to get it, it takes along the others of its kind that are next in its partition.
func (r *Runner[M]) startAtOnce(w *worker[M], s *source[M], t *task[M], check leaseCheck) {
	q, l, j, now := r.batches, s.lane, &t.Value, check.now
	switch kind := j.kind(now); {
	case kind == kindTaken:
		l.Hold(t)
		if !j.batch.scheduled {
			q.schedule(j.batch, now)
		}
	case kind == kindLater:
		l.Hold(t)
		r.queue.Delay(l, t, j.notBefore())
		r.alarm.set(j.notBefore())
	case !j.handlerRuns():
		l.Hold(t)
		r.queue.StartBatch(l, t)
		r.giveUp(t)
	default:
		b, limits := new(taskBatch[M]), r.batchLimits()
		if kind == kindAlone {
			limits.size = 1
		}
		for t != nil && t.Value.kind(now) == kind && b.addKey(t, limits, now) {
			t = cmp.Or(l.FirstDue(), l.First())
		}
		r.startSome(w, b.tasks, nil, check)
	}
	r.queue.Served(l, false)
	if b := q.due(); b != nil && (w.hasCall() || len(r.letters.due) > 0) {
		b.passed = true
	}
}

// startSome starts a batch of those candidates that may start, and reports whether there were any. The
// others go back to the queue as members of rest, which may be nil.
func (r *Runner[M]) startSome(w *worker[M], candidates []*task[M], rest *taskBatch[M], check leaseCheck) bool {
	if r.isolation.active { // the recorded range moves forward in small steps
		candidates = slices.Clone(candidates)
		slices.SortStableFunc(candidates, func(a, b *task[M]) int { return cmp.Compare(a.Value.offset, b.Value.offset) })
	}
	c := &w.call
	r.prepare(c, callBatch, candidates[0].Value.replayed != nil, check.now)
	follows, refused, limit := map[*task[M]]bool{}, map[*source[M]]bool{}, r.batchLimits().size
	for _, t := range candidates {
		j, s := &t.Value, t.Value.source
		s.lane.Hold(t)
		j.hold(rest)
		if len(c.tasks) >= limit || t.Behind() && !follows[t] || refused[s] {
			r.queue.Offer(s.lane, t)
			continue
		}
		if v := r.admit(check, s, t); v != mayStart { // once a suspect has started, it refuses all others
			refused[s] = true
			r.refuseHeld(t, v)
			continue
		}
		follows[t.Successor()] = true
		r.queue.StartBatch(s.lane, t)
		r.enter(c, t)
		s.admitted++
	}
	for s := range bySource(c.tasks) {
		s.admitted = 0
	}
	if len(c.tasks) == 0 {
		c.clear()
		return false
	}
	r.launch(w, len(c.tasks))
	return true
}

// refuseHeld is refuse for a task that the queue holds for a batch.
func (r *Runner[M]) refuseHeld(t *task[M], v verdict) {
	l := t.Value.source.lane
	if v == condemned {
		t.Value.hold(nil)
	}
	if v == suspectWaits && !t.Behind() {
		r.queue.StartBatch(l, t)
		r.queue.PutBack(l, t)
	} else {
		r.queue.Offer(l, t)
	}
}
