package run

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
	"github.com/kafka-marshal/marshal/internal/run/outage"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// retry is a message or a batch as the outage policy sees it. Its Value lets that start again.
type retry = outage.Message[func(now time.Duration)]

// countsAsAttempt is the verdict on a failure that the outage policy has no say in.
func countsAsAttempt() outage.Verdict { return outage.Verdict{Counts: true, MayBeBad: true} }

// fail applies a failed call or dead-letter write to an active task.
func (r *Runner[M]) fail(t *task[M], err *callError, now time.Duration) {
	j := &t.Value
	if j.failure != nil && j.handlerRuns() {
		j.unpin() // err replaces the error of the first call, which may point into the record batch
	}
	f, verdict := failureOf(t, now), countsAsAttempt()
	watched := r.outage != nil && j.handlerRuns() && err.mayBeOutage()
	if watched {
		if f.retry == nil {
			f.retry = &retry{Value: func(time.Duration) { r.queue.Unblock(j.source.lane, t) }}
		}
		verdict = r.outage.Failed(f.retry, now)
	}
	r.recordFailure(t, err, verdict, now)
	switch {
	case err.retryAt != 0:
		r.retryAt(t, err.retryAt)
	case err.delay != nil:
		r.retryAt(t, now+r.honour(err, f, now))
	case f.state == retrying && watched:
		r.block(t)
		r.awaitProof(f.retry, r.config.backoff(f.attempts, err), now)
	case f.state == retrying, f.state == deadLetterFailed:
		r.retryAt(t, now+r.config.backoff(cmp.Or(f.rejects, f.attempts), err))
	default:
		r.giveUp(t)
	}
}

// failBehind applies the error of a message that waits for an earlier one of its key. The earlier failure
// may be its cause, and Run would not have made the call. So only what the handler has asked for counts:
// a delay, or a dead letter.
func (r *Runner[M]) failBehind(t *task[M], err *callError, now time.Duration) {
	if err.mayBeOutage() {
		return
	}
	f := r.recordFailure(t, err, countsAsAttempt(), now)
	if err.delay != nil {
		f.notBefore = now + r.honour(err, f, now)
	}
}

// failureOf returns the history of a task, which begins now if it has none. After Postpone, the task counts as
// failing from now on.
func failureOf[M any](t *task[M], now time.Duration) *failure {
	j := &t.Value
	if j.failure == nil {
		j.failure = new(failure)
	}
	if _, failing := j.source.failing[t]; !failing {
		j.failure.since = now
		j.source.failing[t] = struct{}{}
	}
	return j.failure
}

// recordFailure adds err to t's history and logs it.
func (r *Runner[M]) recordFailure(t *task[M], err *callError, v outage.Verdict, now time.Duration) *failure {
	j, f := &t.Value, failureOf(t, now)
	r.diagnosis.noteFailure(f, j.calledAt(now), r.stats.Handled, now)
	before := f.size()
	f.record(err, v, &r.config.Options)
	f.letters = r.diagnosis.sameLetters(f)
	j.source.partition.Buffer.Hold(f.size() - before)
	j.bytes += f.size() - before
	if f.state == deadLettering && r.config.DeadLetterTopic != "" {
		f.loop = deadletter.CheckLoop(j.record)
		if f.loop != nil {
			f.state = blocked
		}
	}
	r.failureLog.add(f, j.record, j.source.partition.Owner.Trouble, now)
	err.stack = nil
	return f
}

func (o *Options) backoff(failures int, err *callError) time.Duration {
	return keyqueue.Backoff(o.RetryBackoffMin, o.RetryBackoffMax, failures, err.jitter)
}

// honour carries out RetryAfter or Unavailable, and returns how long the message waits.
func (r *Runner[M]) honour(err *callError, f *failure, now time.Duration) time.Duration {
	e := err.delay
	delay := min(e.delay, maxDelay)
	if delay <= 0 {
		delay = r.config.backoff(f.delays, err)
	}
	if !e.worker {
		r.stats.Postponed++
		return delay
	}
	r.stats.Unavailable++
	if r.steering != nil {
		r.steering.pausedBy = err
	}
	target := outage.Handler
	if f.state != retrying {
		target = outage.DeadLetters
	}
	r.throttle.pauses.Begin(target, now, now+delay)
	return delay + r.config.backoff(max(f.attempts, 1), err) // another message tries first, in case this one is at fault
}

// PauseError describes a lasting pause after Unavailable, or returns nil. The pause outlives the message
// that caused it, if that is skipped or its partition moves.
func (r *Runner[M]) PauseError(now time.Duration) error {
	r.lockAndStopSeries()
	defer r.unlock()
	since, until := r.throttle.pauses.Period()
	if left := until - now; left > 0 && now-since >= problems.LastsAfter {
		return fmt.Errorf("marshal: %w: it paused the worker with Unavailable, for another %v", sentinel.ErrHandlerFailed, left.Round(time.Millisecond))
	}
	return nil
}

// retryAt makes an active task wait until the given time.
func (r *Runner[M]) retryAt(t *task[M], at time.Duration) {
	r.queue.Retry(t.Value.source.lane, t, at)
	r.move(stateQueued, t)
	r.alarm.set(at)
}

// awaitProof leaves it to the outage policy when a message or a batch is retried.
func (r *Runner[M]) awaitProof(m *retry, backoff, now time.Duration) {
	r.outage.Wait(m, backoff)
	r.alarm.set(r.releaseRetries(now))
}

// releaseRetries lets the retries start that the outage policy allows. It returns when to call it again.
func (r *Runner[M]) releaseRetries(now time.Duration) time.Duration {
	if r.outage == nil {
		return clock.Never
	}
	for {
		m, again := r.outage.Next(now)
		if m == nil {
			return again
		}
		m.Value(now)
	}
}

// resetOutage forgets earlier failures once no message is unfinished, apart from postponed ones.
func (r *Runner[M]) resetOutage(now time.Duration) {
	if r.outage == nil || !r.outage.Failing() {
		return
	}
	for _, l := range r.lanes {
		s := l.Value
		if s == nil || s.onlyPostponed(now) {
			continue
		}
		if l.Len()+len(s.decoded) > 0 || s.keyingAt != 0 || s.direct != nil || s.partition.Buffer.Status().Batches > 0 {
			return
		}
	}
	r.outage.Reset()
}
