package run

import (
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// Skip drops a message that the runner has decoded. The partition must be closed until the caller has
// also excluded the offset from its buffer.
func (r *Runner[M]) Skip(p *Partition[M], offset int64) {
	r.lockAndStopSeries()
	defer r.unlock()
	r.skip(p, offset)
}

func (r *Runner[M]) skip(p *Partition[M], offset int64) {
	l := r.lanes[p.Key]
	if l == nil {
		return
	}
	if s := l.Value; s != nil && s.partition == p {
		if s.keyingAt != 0 {
			s.lateSkips = append(s.lateSkips, offset)
		}
		if len(s.decoded) > 0 {
			r.enqueue(s, len(s.decoded))
		}
		r.expand(s)
		r.batches.withdraw(s)
		r.dropOutputs(s, func(e *output.Entry) bool { return e.Offset == offset })
	}
	matches := func(t *task[M]) bool {
		return t.Value.offset == offset && t.Value.source.partition.TopicID == p.TopicID
	}
	if i := slices.IndexFunc(l.Waiting(), matches); i >= 0 {
		t := l.Waiting()[i]
		r.queue.Remove(l, t)
		r.recycle(t)
	}
	for _, t := range slices.Clone(l.Running()) { // one may be left from an earlier claim
		if matches(t) {
			r.skipActive(t)
		}
	}
}

// skipActive cancels a task's call. As in a handover, the key waits for it for a limited time.
func (r *Runner[M]) skipActive(t *task[M]) {
	j, c := &t.Value, t.Value.call
	if j.state == stateSkipped {
		return
	}
	delete(j.source.failing, t)
	if j.state == stateDeadLetter {
		r.abandon(t)
		return
	}
	r.move(stateSkipped, t)
	c.skips++
	ctx, limit := c.ctx, max(r.config.DrainTimeout, abandonAfter)
	c.cancel(sentinel.ErrSkipped)
	time.AfterFunc(limit, func() {
		r.lockAndStopSeries()
		defer r.unlock()
		if c.ctx == ctx && !c.abandoned && r.ctx.Err() == nil { // neither the call nor Run has returned
			r.abandonCall(c, j, limit)
		}
	})
}

// abandonCall is called when c has ignored the skip of j for a time. Its keys continue without it only if
// all its messages were skipped, because the others must not run twice at once. The call then no longer
// counts towards Concurrency, and its worker ends when it returns.
func (r *Runner[M]) abandonCall(c *call[M], j *job[M], after time.Duration) {
	consequence := "and the other messages of the batch still wait for it"
	if c.skips == c.size {
		consequence = "so its key continues without it"
		c.abandoned = true
		for _, t := range c.tasks {
			r.abandon(t)
		}
		r.resumeProbed(c)
		r.pool.workers--
		r.freeWorker(c)
	}
	p := j.source.partition
	p.Owner.Trouble(j.offset, nil, fmt.Sprintf("%s: the call for skipped offset %d has not returned after %v, %s; "+
		"handlers should return when their context ends", problems.KeyName(p.Key), j.offset, after, consequence))
}

// abandon frees the key and the memory of an active task that was skipped. The call or the write that has
// the task recycles it.
func (r *Runner[M]) abandon(t *task[M]) {
	r.queue.Done(t.Value.source.lane, t)
	r.memory.release(&t.Value)
	r.move(stateAbandoned, t)
}

// applyLateSkips repeats the skips that came while the key function had the source's newest tasks.
func (r *Runner[M]) applyLateSkips(s *source[M]) {
	for _, offset := range s.lateSkips {
		r.skip(s.partition, offset)
		r.config.Fetcher.Wake(s.partition.Buffer)
	}
	s.lateSkips = nil
}
