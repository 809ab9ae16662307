package run

import (
	"cmp"
	"context"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/outage"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/run/turns"
)

// callKind says which function of the application a call goes to.
type callKind uint8

const (
	callHandler callKind = iota // the handler of Run
	callBatch                   // the handler of RunBatch
	callLetter                  // OnDeadLetter
)

func (k callKind) target() outage.Target {
	if k == callLetter {
		return outage.DeadLetters
	}
	return outage.Handler
}

// call is one call of the application, with one or many messages. Each worker has one, which it reuses.
//
// A call starts in three steps: Runner.prepare, Runner.enter for the messages that Runner.admit allows, and
// Runner.launch. It ends with Runner.endCall and Runner.settleCall.
type call[M any] struct {
	ctx       *callContext // nil between calls
	scope     *scope       // that of ctx, which later calls reuse; nil once it is cancelled
	kind      callKind
	tasks     []*task[M] // those of a key are in the order of the queue; nil in a direct batch
	size      int        // messages
	attempt   int
	startedAt time.Duration // Mono
	calledAt  time.Duration // Mono when the application was entered; only the worker uses it
	round     outage.Round
	company   turns.Company   // only with a Steerer
	probe     bool            // the same; see turns.Probes
	slowRetry bool            // it counts in Runner.slow
	skips     int             // messages that were skipped
	abandoned bool            // all were, and the worker has been replaced
	emitted   []*output.Entry // by the index of the message; may be shorter, or have gaps
	emitter   *emitter

	// only for callBatch
	direct  directBatch[M] // zero unless it started without tasks
	backup  *batchBackup
	history history
	probeOf *taskBatch[M] // the batch whose message it tries; see Runner.startProbe
}

// prepare makes c an empty call.
func (r *Runner[M]) prepare(c *call[M], kind callKind, replay bool, now time.Duration) {
	if c.scope == nil {
		c.scope = newScope(r.ctx, r.config.Clock)
	}
	c.ctx = &callContext{scope: c.scope, emitter: c.emitter, replay: replay}
	c.kind, c.tasks, c.attempt, c.skips, c.slowRetry = kind, c.tasks[:0], 1, 0, false
	c.startedAt, c.calledAt = now, now
}

// cancel ends the context of c with a cause, unless it has ended. No series of its worker may be running.
func (c *call[M]) cancel(cause error) {
	if c.scope != nil {
		c.ctx.cancel(cause)
		c.scope = nil
	}
}

// enter makes tasks of one source part of c. The queue must already count them as running.
func (r *Runner[M]) enter(c *call[M], tasks ...*task[M]) {
	r.move(stateRunning, tasks...)
	c.tasks = append(c.tasks, tasks...)
	for _, t := range tasks {
		j := &t.Value
		j.call = c
		if j.postponedTo != 0 {
			j.endPostponement(c.startedAt)
		}
		if c.kind == callLetter {
			c.attempt = j.failure.attempts
			continue
		}
		if j.repeats {
			j.repeats = false
		} else {
			if j.calls > 0 {
				r.stats.Retried++
			}
			j.calls++
		}
		if f := j.failure; f != nil {
			c.attempt = max(c.attempt, f.attempts+1)
			if f.retry != nil {
				r.outage.Starting(f.retry)
			}
		}
	}
}

// launch counts the call of w against the limits. w makes the call once it has released the lock.
func (r *Runner[M]) launch(w *worker[M], messages int) {
	c := &w.call
	c.size = messages
	if c.kind != callLetter {
		r.throttle.rate.started(messages, c.startedAt)
		if r.steering != nil {
			r.steering.started(c)
		}
	}
	c.round = r.throttle.pauses.Started(c.kind.target(), c.startedAt)
	if r.batches != nil {
		r.batches.retriedLast = false
	}
	r.pool.noteLead(w)
	r.pool.calls++
	r.pool.busy++
}

// invoke makes the call of w. It is called without the lock.
func (r *Runner[M]) invoke(w *worker[M]) error {
	c := &w.call
	defer c.end()
	var messages []*M // the handler may keep it
	if c.kind == callBatch {
		messages = r.batches.messages(c)
		for i, m := range messages {
			r.config.Join(m, c.ctx, i)
		}
		c.calledAt = r.config.Clock.Mono()
	}
	if r.config.Timeout > 0 {
		c.ctx.setTimeout(c.calledAt, r.config.Timeout)
	}
	var ctx context.Context = c.ctx
	if c.attempt > 1 {
		ctx = WithAttempt(ctx, c.attempt)
	}
	if c.kind == callBatch {
		return r.batches.Handler(ctx, messages)
	}
	j := &c.tasks[0].Value
	m := j.message
	if j.failure == nil {
		w.backup.reset()
		w.backup.add(j.record)
	} else {
		m = j.copy()
	}
	r.config.Join(m, c.ctx, 0)
	if c.kind == callLetter {
		return r.config.OnDeadLetter(ctx, m, j.failure.cause.err)
	}
	if r.steering != nil {
		ctx = r.steeredContext(ctx, j, c.probe)
	}
	return r.config.Handler(ctx, m)
}

// end ends the context, and takes the outputs. It is called without the lock.
func (c *call[M]) end() {
	c.ctx.end()
	if c.ctx.emits.Load() {
		c.emitted = c.emitter.collect(c.emitted)
	}
}

// outputs returns what message i has emitted, or nil.
func (c *call[M]) outputs(i int) *output.Entry {
	if i < len(c.emitted) {
		return c.emitted[i]
	}
	return nil
}

// inspectCall classifies the error of the call of w, and restores the messages that will be needed again.
// It is called without the lock.
func (r *Runner[M]) inspectCall(w *worker[M], err error) (res result) {
	c := &w.call
	if c.kind == callBatch {
		r.lockAndStopSeries()
		r.expandCall(c)
		r.unlock()
		res = r.batches.inspect(c, err)
	} else {
		if j := &c.tasks[0].Value; j.failure == nil {
			j.restore(&w.backup, 0)
		}
		res.note, err = splitNote(err)
		res.whole = inspect(err)
	}
	if c.kind != callLetter && r.config.makesLetters() {
		res.whole.sign(c.tasks[0].Value.record)
		for i, e := range res.named {
			e.sign(c.tasks[i].Value.record)
		}
	}
	return res
}

// endCall frees the worker of c, and records how long the call took.
func (r *Runner[M]) endCall(c *call[M], res result, now time.Duration) {
	took := now - c.calledAt
	if !res.succeeded() && c.markRepeats(res) == c.size { // it says nothing about the dependency
		r.throttle.pauses.Withdrawn(c.kind.target(), c.round)
	} else {
		r.throttle.pauses.Ended(c.kind.target(), c.round, r.pool.concurrency)
	}
	if c.kind != callLetter {
		r.stats.HandlerTime.add(took)
		r.stats.HandlerTimes.add(took)
		if r.config.BalanceByLoad {
			c.addCost(took)
		}
		if r.isolation.active {
			r.noteResults(c, res)
		}
	}
	if c.kind == callBatch {
		r.pool.meter.Batch(took, c.size)
	} else {
		r.pool.meter.Call(took)
	}
	r.host.Touch()
	r.freeWorker(c)
	if r.steering != nil {
		r.followLimits(now)
	}
}

// markRepeats sets job.repeats for the messages of c that Postpone holds back, and returns their number.
func (c *call[M]) markRepeats(res result) (n int) {
	for i, t := range c.tasks {
		if cmp.Or(res.of(i), res.before(i)).isPostponed() {
			t.Value.repeats = true
			n++
		}
	}
	return n
}

// freeWorker stops counting a call.
func (r *Runner[M]) freeWorker(c *call[M]) {
	if r.steering != nil && c.kind != callLetter {
		r.steering.ended(c)
	}
	if c.slowRetry {
		r.slow.Ended()
	}
	r.pool.busy--
	r.isolation.noteBusy(r.pool.busy)
}

// addCost divides the duration of c among the partitions of its messages. A postponed message is
// measured when it is handled, or the worker would seem fast now and slow then.
func (c *call[M]) addCost(took time.Duration) {
	each := took / time.Duration(c.size)
	if c.isDirect() {
		for range c.size {
			c.direct.source.partition.cost.Add(each, true)
		}
	}
	for _, t := range c.tasks {
		if j := &t.Value; !j.repeats {
			j.source.partition.cost.Add(each, j.calls == 1)
		}
	}
}

// clear makes c let go of what it refers to, after its messages have been settled.
func (c *call[M]) clear() {
	c.ctx = nil
	if len(c.emitted) > 0 {
		clear(c.emitted)
		c.emitted = c.emitted[:0]
	}
}
