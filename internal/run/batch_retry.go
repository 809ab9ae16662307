package run

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/outage"
)

// A batch that fails as a whole is halved until the bad messages fail alone. With one bad message the
// other half succeeds at each step. If nothing succeeds, the dependency may be down, and splitting would
// only multiply the calls. It then slows down, and under MaxOutage it stops.

// maxFruitless is the number of splits in a row that may pass without any success.
const maxFruitless = 2

// history is what a batch inherits from the failed batches that it comes from.
type history struct {
	split     bool  // it is a part of one
	fruitless int   // splits in a row before the last, between which nothing succeeded
	handled   int64 // Stats.Handled at the last split

	retry  *retry // nil unless the outage policy has held it
	probes int
}

// regroup makes a batch of waiting tasks. The caller must schedule it.
func (q *batcher[M]) regroup(tasks []*task[M], h history) *taskBatch[M] {
	b := &taskBatch[M]{tasks: tasks, history: h, scheduled: true}
	for _, t := range tasks {
		t.Value.hold(b)
	}
	if h.retry != nil {
		h.retry.Value = func(now time.Duration) { q.schedule(b, now) }
	}
	return b
}

// failBatch decides what follows after several messages have failed together. Their tasks are held.
func (r *Runner[M]) failBatch(tasks []*task[M], h history, err *callError, now time.Duration) {
	q, f := r.batches, r.reportBatch(tasks, err, now)
	if err.delay != nil {
		q.schedule(q.regroup(tasks, h), now+r.honour(err, f, now))
		return
	}
	next := history{split: true, handled: r.stats.Handled}
	if h.split && h.handled == next.handled && !err.permanent {
		next.fruitless = h.fruitless + 1
	}
	doubtful := next.fruitless >= maxFruitless
	if r.outage != nil && !err.permanent && (!h.split || doubtful || h.retry != nil) {
		h.retry = cmp.Or(h.retry, new(retry))
		if !r.outage.Failed(h.retry, now).MayBeBad {
			q.regroup(tasks, h)
			r.awaitProof(h.retry, r.config.backoff(1, err), now)
			return
		}
	}
	at := now
	if doubtful && r.config.MaxAttempts == 0 { // no dead letter is waiting for the result
		at += r.config.backoff(next.fruitless-maxFruitless+1, err)
	} else if doubtful {
		at += r.config.backoff(1, err)
	}
	for _, half := range halve(tasks, keyOf[M]) {
		q.schedule(q.regroup(half, next), at)
	}
}

// reportBatch makes the failure of a whole batch show in the log and in each partition's status. It
// does so with the partition's first message, which uses up no attempt. It returns one of those records.
func (r *Runner[M]) reportBatch(tasks []*task[M], err *callError, now time.Duration) (first *failure) {
	uncounted := *err
	uncounted.permanent = false
	seen := map[*source[M]]bool{}
	for s, run := range bySource(tasks) {
		if seen[s] {
			continue
		}
		seen[s] = true
		if f := r.recordFailure(run[0], &uncounted, outage.Verdict{}, now); first == nil {
			first = f
		}
	}
	return first
}

// halve splits two or more items into parts of about the same size, and keeps their order. It divides a
// key only if there is no other, so that neither part has to wait for the other. key returns false for an
// item that has none.
func halve[T any, K comparable](items []T, key func(T) (K, bool)) (halves [2][]T) {
	type group struct{ size, half int }
	var groups []*group
	byKey, byItem := map[K]*group{}, make([]*group, len(items))
	for i, item := range items {
		k, ordered := key(item)
		byItem[i] = byKey[k]
		if !ordered || byItem[i] == nil {
			byItem[i] = new(group)
			groups = append(groups, byItem[i])
			if ordered {
				byKey[k] = byItem[i]
			}
		}
		byItem[i].size++
	}
	if n := len(items) / 2; len(groups) == 1 {
		return [2][]T{items[:n:n], items[n:]}
	}
	slices.SortStableFunc(groups, func(a, b *group) int { return cmp.Compare(b.size, a.size) })
	var sizes [2]int
	for _, g := range groups {
		if sizes[1] < sizes[0] {
			g.half = 1
		}
		sizes[g.half] += g.size
	}
	for i, item := range items {
		halves[byItem[i].half] = append(halves[byItem[i].half], item)
	}
	return halves
}

// startRetry starts what is left of a batch that has failed. Messages that cannot start now stay in it,
// and the queue brings it back with them.
func (r *Runner[M]) startRetry(w *worker[M], b *taskBatch[M], check leaseCheck) {
	r.batches.unschedule(b)
	b.tasks = slices.DeleteFunc(b.tasks, func(t *task[M]) bool { return t.Value.batch != b })
	if len(b.tasks) == 0 || r.startProbe(w, b, check) {
		return
	}
	if r.startSome(w, b.tasks, b, check) {
		w.call.history, b.history.retry, r.batches.retriedLast = b.history, nil, true
		if retry := w.call.history.retry; retry != nil {
			r.outage.Starting(retry)
		}
	}
}

// dropRetries forgets the failed batches that have only messages of s, which has ended. During an outage
// they would use up the turns of other retries.
func (r *Runner[M]) dropRetries(s *source[M]) {
	seen := map[*taskBatch[M]]bool{nil: true}
	for _, t := range s.lane.Waiting() {
		b := t.Value.batch
		if seen[b] {
			continue
		}
		seen[b] = true
		if slices.ContainsFunc(b.tasks, func(t *task[M]) bool { return t.Value.batch == b && t.Value.source != s }) {
			continue
		}
		r.batches.unschedule(b)
		if b.history.retry != nil {
			r.outage.Remove(b.history.retry)
		}
	}
}

// startProbe replaces every second retry of a batch during an outage with a call for one of its
// messages, which stays in the batch if it fails. A batch can hold all keys of a worker. No other call
// could then show that the dependency works, and one bad message would stop the worker for MaxOutage.
func (r *Runner[M]) startProbe(w *worker[M], b *taskBatch[M], check leaseCheck) bool {
	h := &b.history
	if h.retry == nil || len(b.tasks) == 1 || !r.outage.InDoubt(h.retry, check.now) {
		return false
	}
	h.probes++
	if h.probes%2 == 1 {
		return false
	}
	free := slices.DeleteFunc(slices.Clone(b.tasks), func(t *task[M]) bool { return t.Behind() || !t.Value.source.open() })
	if len(free) == 0 {
		return false
	}
	if !r.startSome(w, []*task[M]{free[rand.IntN(len(free))]}, b, check) {
		return false
	}
	w.call.probeOf, b.scheduled, r.batches.retriedLast = b, true, true
	return true
}

// resumeProbed hands a batch back to the outage policy, if c was its probe.
func (r *Runner[M]) resumeProbed(c *call[M]) {
	if b := c.probeOf; b != nil {
		b.scheduled = true
		r.awaitProof(b.history.retry, r.config.RetryBackoffMin, r.config.Clock.Mono())
	}
}
