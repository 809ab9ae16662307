package run

import (
	"math/bits"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// Stats counts a Runner's calls. The fields are those of the public Stats.
type Stats struct {
	Handled, Retried, DeadLettered int64
	Postponed, Unavailable         int64
	Emitted, PendingOutputs        int64
	HandlerTime                    Durations
	HandlerTimes                   Histogram
}

// Durations aggregates a series of durations.
type Durations struct {
	Count         int64
	Sum, Min, Max time.Duration
}

func (s *Durations) add(d time.Duration) { s.merge(Durations{Count: 1, Sum: d, Min: d, Max: d}) }

// merge adds the durations of other, which must have some.
func (s *Durations) merge(other Durations) {
	if s.Count == 0 || other.Min < s.Min {
		s.Min = other.Min
	}
	s.Max = max(s.Max, other.Max)
	s.Sum += other.Sum
	s.Count += other.Count
}

// Histogram counts durations. Bucket i holds those above BucketLimit(i-1), up to BucketLimit(i).
type Histogram [64]int64

const firstBucket = 125 * time.Microsecond

// Buckets is the number of buckets that are worth showing. They reach a little over two minutes.
const Buckets = 21

// BucketLimit returns the longest duration in a bucket.
func BucketLimit(i int) time.Duration { return firstBucket << i }

func (h *Histogram) add(d time.Duration) { h[bits.Len64(uint64(max(d-1, 0)/firstBucket))&63]++ }

// Stats returns the counters.
func (r *Runner[M]) Stats() Stats {
	r.lockAndStopSeries()
	defer r.unlock()
	if r.outbox != nil {
		r.stats.PendingOutputs = int64(r.outbox.queue.Outputs())
	}
	return r.stats
}

// Cost returns what the handler calls of p have taken so far.
func (r *Runner[M]) Cost(p *Partition[M]) extension.HandlerCost {
	r.lockAndStopSeries()
	defer r.unlock()
	return p.cost
}

// InFlight describes the tasks of a partition that a drain waits for. It leaves out queued messages,
// waiting retries, blocked keys and refused outputs.
type InFlight struct {
	Calls     int           // of the handler or OnDeadLetter
	Slow      int           // those that have lasted extension.MinStall, for a message that has not failed before
	InTransit int           // waiting for their outputs or dead letters, or being skipped
	Oldest    int64         // the offset of the longest-running call, or else the partition's position
	Since     time.Duration // Mono when that call started
	Batch     bool          // that call has other messages too
	Timeout   time.Duration // of a call
}

// InFlight describes the running tasks of p, including those left from an earlier claim.
func (r *Runner[M]) InFlight(p *Partition[M]) InFlight {
	r.lockAndStopSeries()
	defer r.unlock()
	f := InFlight{Oldest: p.Buffer.Position(), Timeout: r.config.Timeout}
	l := r.lanes[p.Key]
	if l == nil {
		return f
	}
	r.expand(l.Value)
	if s := l.Value; s != nil && s.outputs != nil {
		f.InTransit = s.outputs.input.Awaited()
		if f.InTransit > 0 && s.waitsForOutputs() {
			r.outbox.wake(true)
		}
	}
	if l.Value != nil && l.Value.saving {
		f.InTransit = max(f.InTransit, 1)
	}
	now := r.config.Clock.Mono()
	for _, t := range l.Running() {
		j := &t.Value
		if j.state.in(stateDeadLetter | stateSkipped) {
			f.InTransit++
			continue
		}
		f.Calls++
		if j.failure == nil && now-j.call.startedAt >= extension.MinStall {
			f.Slow++
		}
		if f.Calls == 1 || j.call.startedAt < f.Since {
			f.Oldest, f.Since, f.Batch = j.offset, j.call.startedAt, j.call.size > 1
		}
	}
	return f
}

// HasUnwritten reports whether outputs or dead letters of p wait in the outbox. Unlike InFlight, it includes
// those that Kafka has refused. It is false for nil.
func (r *Runner[M]) HasUnwritten(p *Partition[M]) bool {
	if r == nil {
		return false
	}
	r.lockAndStopSeries()
	defer r.unlock()
	l := r.lanes[p.Key]
	return l != nil && l.Value != nil && l.Value.outputs != nil && l.Value.outputs.input.Bytes() > 0
}

// Starved returns the number of calls so far, and whether p has work while every worker is busy.
func (r *Runner[M]) Starved(p *Partition[M]) (calls int64, starved bool) {
	r.lockAndStopSeries()
	defer r.unlock()
	l := r.lanes[p.Key]
	return r.pool.calls, l != nil && l.Ready() && r.pool.allBusy()
}

// Trouble is a copy of what holds one partition back. The messages that RetryAfter holds back have a
// Trouble of their own, so that they do not hide others.
type Trouble[M any] struct {
	Partition *Partition[M]
	KeyingAt  time.Duration // Mono since when the key function has been running, or 0
	Failing   int           // messages of the partition; 0 unless a failure has lasted
	Offset    int64         // of the worst failure

	failure failure
	output  *output.Failure // replaces failure, unless it is nil
	cause   extension.Cause
	alike   int // of the failing messages, those that this Trouble stands for
	retried int // of those, the ones that the handler will get again
	others  extension.Successes
	queued  bool // see source.isQueued
	options *Options
}

// Troubles returns the partitions with a lasting failure or a running key function, in no order.
// Heartbeats wait for the lock, so the caller does the sorting and formatting.
func (r *Runner[M]) Troubles(now time.Duration) (all []Trouble[M]) {
	r.lockAndStopSeries()
	defer r.unlock()
	r.diagnosis.streaks.update(false, r.stats.Handled, now)
	for _, l := range r.lanes {
		s := l.Value
		if s == nil {
			continue
		}
		paused := r.steeredPause(now)
		asked := func(f *failure) bool { return f.waitsAsAsked() && !paused }
		t := r.trouble(s, func(f *failure) bool { return !asked(f) }, now)
		if t.KeyingAt = s.keyingAt; s.outputs != nil {
			t.addOutputFailure(s.outputs, now)
		}
		if t.Failing > 0 || t.KeyingAt != 0 {
			all = append(all, t)
		}
		if t := r.trouble(s, asked, now); t.Failing > 0 {
			all = append(all, t)
		}
	}
	return all
}

// trouble describes the selected failures of s.
func (r *Runner[M]) trouble(s *source[M], selected func(*failure) bool, now time.Duration) Trouble[M] {
	t := Trouble[M]{Partition: s.partition, options: &r.config.Options}
	j := s.worstFailure(now, r.steeredRate(now), selected)
	if j == nil {
		return t
	}
	t.Failing, t.Offset, t.failure, t.queued = len(s.failing), j.offset, *j.failure, s.isQueued(now)
	t.failure.letters = r.diagnosis.sameLetters(j.failure)
	seen := r.diagnosis.streaks.survey(s.failures(selected))
	t.cause, t.alike, t.others = r.diagnosis.causeOf(j.failure, seen.inStreak, now), seen.messages, seen.successes
	t.retried = seen.retrying
	r.blamePause(&t, now)
	if t.cause == extension.CauseUnavailable {
		t.others = r.successesAroundPause(t.others, now)
	}
	return t
}

// successesAroundPause corrects what a survey has found for a message that has got Unavailable. Such a message
// can wait for its retry long after the worker has resumed.
func (r *Runner[M]) successesAroundPause(surveyed extension.Successes, now time.Duration) extension.Successes {
	_, until := r.throttle.pauses.Period()
	switch {
	case !isRecent(until, now) && r.diagnosis.streaks.provenAt >= until:
		return extension.SuccessesAgain
	case surveyed == extension.SuccessesAgain:
		return extension.SuccessesBefore
	}
	return surveyed
}

// Err describes the worst failure. Like the methods below, it requires that Failing is positive.
func (t *Trouble[M]) Err() error {
	if t.output != nil {
		return outputError(*t.output)
	}
	return t.failure.report(t.options)
}

// Retrying reports whether the handler will be called again for that message.
func (t *Trouble[M]) Retrying() bool { return t.output == nil && t.failure.state == retrying }

// Condition describes the worst failure to the whole group, and returns when it began (Mono).
func (t *Trouble[M]) Condition() (c extension.Condition, since time.Duration) {
	if t.output != nil {
		return t.outputCondition()
	}
	f := &t.failure
	c = extension.Condition{
		Kind: extension.ConditionBlocked, Offset: t.Offset, Attempts: f.attempts, Failing: t.Failing, Cause: t.cause,
		Reason: extension.FailedWith + f.cause.class, Count: t.alike, Successes: t.others,
	}
	if t.cause == extension.CausePostponed && t.queued {
		c.Detail = extension.DetailQueued
	} else if f.state != retrying && t.retried < extension.ManyMessages { // one bad message must not explain many others
		c.Detail = f.whyGivenUp()
	}
	switch f.state {
	case retrying:
		c.Kind = extension.ConditionRetrying
		if f.cause.delay != nil {
			c.Reason += " and " + f.cause.delay.request()
		}
		c.Batch = f.last.batch != nil
		c.Letters, c.LettersToCallback = f.letters, f.letters > 0 && t.options.hasCallback
	case deadLettering:
		c.Kind, c.Reason = extension.ConditionRetrying, c.Reason+"; "+f.describe(t.options)
	case deadLetterFailed, blocked:
		c.Reason = f.obstacle(c.Reason)
	}
	return c, f.since
}
