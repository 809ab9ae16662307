package run

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// outcome is what a call, or a write to the dead-letter topic, means for one message.
type outcome struct {
	err       *callError    // nil for a success
	shared    bool          // err says nothing about this message, because the batch failed or was cancelled
	slow      bool          // err is from a call of Run's handler that has lasted turns.SlowFailure
	note      Note          // may be nil
	outputs   *output.Entry // may be nil
	startedAt time.Duration // Mono of the call
}

// settleCall settles the messages of a call that has ended.
func (r *Runner[M]) settleCall(c *call[M], res result, now time.Duration) {
	switch c.kind {
	case callBatch:
		r.settleBatch(c, res, now)
	case callHandler:
		slow := r.noteSlowness(c, res.whole, now)
		r.settle(c.tasks[0], outcome{err: res.whole, slow: slow, note: res.note, outputs: c.outputs(0), startedAt: c.startedAt}, now)
		if res.succeeded() {
			r.noteSuccesses(c.startedAt, 1, 0, now)
		}
		if c.slowRetry {
			r.releaseSlowRetries()
		}
	case callLetter:
		r.settle(c.tasks[0], outcome{err: res.whole, outputs: c.outputs(0), startedAt: c.startedAt}, now)
		r.alarm.set(r.releaseLetters(now))
	}
	c.clear()
}

// settle is the only function that decides what becomes of a message after a call or a write. It returns
// true if the message must be tried again with the rest of its batch, which the caller must arrange.
func (r *Runner[M]) settle(t *task[M], o outcome, now time.Duration) (withBatch bool) {
	j, s := &t.Value, t.Value.source
	switch {
	case j.state == stateAbandoned:
		r.recycle(t)
	case j.state == stateSkipped:
		r.remove(t)
	case t.Behind(): // an earlier message of its key has failed in this batch
		r.block(t)
		switch {
		case o.err == nil, o.shared:
		case o.err.isPostponed():
			r.postpone(t, o.err, now)
		default:
			r.failBehind(t, o.err, now)
		}
		return o.shared
	case o.err == nil:
		r.commit(t, o)
		r.remove(t)
	case s.ended():
		r.remove(t)
	case o.shared:
		r.block(t)
		return true
	case o.err.isPostponed():
		r.retryAt(t, r.postpone(t, o.err, now))
		j.keepNote(o.note)
	case j.state == stateInterrupted:
		r.retryAt(t, now)
	default:
		r.fail(t, o.err, now)
		j.failure.slow = o.slow
		j.keepNote(o.note)
	}
	return false
}

// settleBatch settles each message of a batch, and then decides on those that have failed together.
func (r *Runner[M]) settleBatch(c *call[M], res result, now time.Duration) {
	r.batches.advance(now)
	emits := len(c.emitted) > 0 || r.outbox != nil // any message may have to wait for outputs
	switch {
	case emits || !res.succeeded() || c.skips > 0 || c.ctx.replay:
		r.expandCall(c)
		r.settleEach(c, res, now)
	case c.isDirect():
		r.commitDirect(c)
		r.noteSuccesses(c.startedAt, c.size, 0, now)
	default:
		r.commitAll(c.tasks)
		r.noteSuccesses(c.startedAt, c.size, 0, now)
	}
	r.resumeProbed(c)
	r.batches.reclaim(c)
}

// settleEach is settleBatch without a shortcut.
func (r *Runner[M]) settleEach(c *call[M], res result, now time.Duration) {
	cancelled := slices.ContainsFunc(c.tasks, func(t *task[M]) bool { return t.Value.state != stateRunning || t.Value.source.ended() })
	shared := cancelled || res.whole != nil && (c.size > 1 || c.probeOf != nil && res.whole.mayBeOutage())
	var again []*task[M]
	succeeded, failed := 0, 0
	for i, t := range c.tasks {
		if err := res.of(i); err != nil && err.mayBeOutage() {
			failed++
		}
		// A failed message leaves the queue if it was skipped or its source has ended. The later ones of
		// its key are then no longer behind it, but they must still be delivered again.
		o := outcome{err: res.of(i), shared: shared, outputs: c.outputs(i), startedAt: c.startedAt}
		if o.err == nil && !t.Behind() {
			o.err = res.before(i)
		}
		if o.err == nil && !t.Behind() { // the handler may have left out those behind a failure
			succeeded++
		}
		t.Value.queuedAt = now - r.batches.Wait // it does not wait for a batch to fill again
		if r.settle(t, o, now) {
			again = append(again, t)
		}
	}
	r.noteSuccesses(c.startedAt, succeeded, failed, now)
	switch {
	case len(again) == 0:
	case c.probeOf != nil:
		again[0].Value.hold(c.probeOf)
		if !cancelled {
			r.outage.Failed(c.probeOf.history.retry, now)
		}
	case cancelled:
		r.batches.schedule(r.batches.regroup(again, c.history), now)
	case res.whole.isPostponed():
		r.postponeBatch(again, c.history, res.whole, now)
	default:
		r.failBatch(again, c.history, res.whole, now)
	}
}

// noteSuccesses tells the diagnosis and the outage policy of a call's successes, after its failures.
func (r *Runner[M]) noteSuccesses(startedAt time.Duration, succeeded, failed int, now time.Duration) {
	if succeeded > 0 {
		r.diagnosis.streaks.noteSuccess(startedAt)
	}
	if r.outage != nil && r.outage.SucceededAmong(succeeded, failed, startedAt, now) {
		r.alarm.set(r.releaseRetries(now))
	}
}

// commit finishes a message, or leaves that to the outbox. If its claim has ended, it will be redelivered.
func (r *Runner[M]) commit(t *task[M], o outcome) {
	j, s := &t.Value, t.Value.source
	isLetter := !j.handlerRuns()
	if isLetter {
		r.diagnosis.noteLetter(&s.letters, j.failure, r.stats.Handled, r.config.Clock.Mono())
	} else {
		r.stats.Handled++
	}
	if (o.outputs != nil || s.outputs != nil) && r.submit(t, o) {
		r.memory.release(j)
		return
	}
	if isLetter {
		r.stats.DeadLettered++
	}
	if j.replayed != nil { // if the claim has ended, the next owner repeats it
		s.partition.replays.finish(j.replayed, replayOutcome(!isLetter))
		j.replayed = nil
	} else if reopened, _ := s.partition.Buffer.Done(j.offset); reopened {
		r.memory.resume(s)
	}
	r.memory.release(j)
}

// commitAll is a shortcut for settle, for fetched messages that have all succeeded and have no outputs.
func (r *Runner[M]) commitAll(all []*task[M]) {
	for s, tasks := range bySource(all) {
		offsets, bytes := r.batches.offsets[:0], 0
		for _, t := range tasks {
			j := &t.Value
			offsets = append(offsets, j.offset)
			bytes += j.bytes
			j.bytes = 0
			j.unpin()
		}
		r.batches.offsets = offsets
		r.commitOffsets(s, offsets, bytes)
		r.queue.DoneBatch(s.lane, tasks)
		r.move(stateFinished, tasks...)
		r.recycle(tasks...)
	}
}

// commitOffsets finishes handled messages of s, and frees their memory.
func (r *Runner[M]) commitOffsets(s *source[M], offsets []int64, bytes int) {
	r.stats.Handled += int64(len(offsets))
	if reopened, _ := s.partition.Buffer.DoneMany(offsets); reopened {
		r.memory.resume(s)
	}
	r.memory.releaseBytes(s, bytes)
}

// block makes an active task wait, until the caller or an earlier task of its key lets it start again.
func (r *Runner[M]) block(t *task[M]) {
	r.queue.Block(t.Value.source.lane, t)
	r.move(stateQueued, t)
}

// remove takes an active task out of the queue, which frees its key.
func (r *Runner[M]) remove(t *task[M]) {
	if l := t.Value.source.lane; t.Behind() {
		r.queue.Block(l, t)
		r.queue.Remove(l, t)
	} else {
		r.queue.Done(l, t)
	}
	r.move(stateFinished, t)
	r.recycle(t)
}

// notifyDrains is called when tasks of s are no longer active.
func (r *Runner[M]) notifyDrains(s *source[M]) {
	if r.active == 0 && r.awaited() == 0 && r.stop.Err() != nil {
		clock.Notify(r.drained)
	}
	switch l := s.lane; {
	case len(l.Running()) > 0:
	case l.Value != nil:
		l.Value.partition.Owner.NotifyDrain()
	default:
		delete(r.lanes, s.partition.Key)
		r.host.NotifyIdle() // a later claim may be draining
	}
}
