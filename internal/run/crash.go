package run

import (
	"fmt"
	"math"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/run/isolate"
	"github.com/kafka-marshal/marshal/internal/run/outage"
)

// This file carries out MaxCrashes. internal/run/isolate makes the decisions.

// Group gives a Runner access to the coordination topic. Its methods are called without Runner.mu.
type Group interface {
	// Update calls f with the group's state, unless that is being rebuilt from the coordination
	// topic, and writes the directives that f returns. They may be lost. The channel is closed when
	// a record of the member is read back.
	Update(f func(*lease.World, *extension.State) []lease.Directive) <-chan struct{}
	// Flush starts to write the committed offsets.
	Flush()
}

const (
	syncEvery = 100 * time.Millisecond // while a partition is watched

	// The next suspect may crash the process too. It waits this long for the dead letter of a condemned
	// message to be written and committed, because the next owner would otherwise write it again.
	letterGrace = 2 * time.Second

	// An owner's running batches are ahead of its last heartbeat by the batches that it has finished since.
	// The watch after a crash covers this many times what can run at once.
	watchedRounds = 4
)

// isolation is a Runner's state for MaxCrashes.
type isolation struct {
	policy    *isolate.Policy // nil without MaxCrashes
	active    bool            // a copy of policy.Active, for the hot path
	due       chan struct{}   // signalled when the policy needs a Sync
	graceEnds time.Duration   // Mono; 0 unless a condemned message's commit has yet to be flushed
}

func (p *Partition[M]) claim() isolate.Claim { return isolate.Claim{Key: p.Key, Epoch: p.epoch} }

// InheritCrashes notes the partition's history. The host calls it before it reports any offset, which
// may end that history.
func (p *Partition[M]) InheritCrashes(epoch int64, s *extension.State) {
	p.epoch = epoch
	switch history, ok := s.Crashes(p.Key); {
	case !ok:
	case progress.Obstacles.Applies(history.TopicID, p.TopicID):
		p.crashes = new(history)
	default:
		// The offsets are those of an earlier topic. But the crash may have come before its owner could
		// report the new topic ID, and so would every later one.
		p.crashes = new(extension.Crashes)
	}
}

// watchCrashes hands a new source to the policy if its last owner crashed.
func (r *Runner[M]) watchCrashes(p *Partition[M]) {
	history := p.crashes
	if history == nil || r.isolation.policy == nil {
		return
	}
	r.isolation.policy.Watch(p.claim(), p.TopicID, *history)
	batched := 0
	if r.batches != nil {
		batched = watchedRounds * r.mostInBatches()
	}
	r.isolation.policy.CatchUp(p.claim(), batched, p.knownEnd())
	r.isolation.active = true
	clock.Notify(r.isolation.due)
	if s := history.Suspects; s.From < s.To {
		p.Owner.Trouble(s.From, nil, fmt.Sprintf("%s: earlier owners crashed repeatedly, so the unfinished messages from offset %d to %d run "+
			"one at a time, with no other handler beside them", problems.KeyName(p.Key), s.From, s.To-1))
	}
}

// mostInBatches returns how many messages of one partition can be in running batches at once.
func (r *Runner[M]) mostInBatches() int {
	batches := r.pool.concurrency
	if r.config.Order == OrderByPartition {
		batches = 1
	}
	return int(min(int64(batches)*int64(r.batches.Size), int64(r.batches.MaxInFlight)))
}

// knownEnd returns the partition's end offset as last seen, or the highest offset if it is unknown.
func (p *Partition[M]) knownEnd() int64 {
	if status := p.Buffer.Status(); status.End >= 0 {
		return status.End
	}
	return math.MaxInt64
}

// unwatchCrashes tells the policy that a source has ended.
func (r *Runner[M]) unwatchCrashes(p *Partition[M]) {
	if r.isolation.active {
		r.isolation.policy.End(p.claim())
		clock.Notify(r.isolation.due)
	}
}

// askIsolation is the last check of admit.
func (r *Runner[M]) askIsolation(t *task[M], now time.Duration) verdict {
	j := &t.Value
	c := isolate.Call{
		Claim: j.source.partition.claim(), Offset: j.offset, Handler: j.handlerRuns(), Retry: j.failure != nil, Replay: j.replayed != nil,
		Preceding: j.source.admitted,
	}
	switch v, blames := r.isolation.policy.Admit(c, now); v {
	case isolate.Condemn:
		r.condemn(t, blames, now)
		return condemned
	case isolate.Wait:
		clock.Notify(r.isolation.due)
		return suspectWaits
	}
	return mayStart
}

// noteResults tells the policy which messages a call has left unfinished.
func (r *Runner[M]) noteResults(c *call[M], res result) {
	for i, t := range c.tasks {
		r.isolation.policy.Returned(t.Value.source.partition.claim(), res.of(i) == nil)
	}
}

// crashClass is the errorClass of a message that has reached MaxCrashes.
const crashClass = "repeated crashes of the process (MaxCrashes)"

// condemn makes a message fail for the last time, with an attempt for each crash.
func (r *Runner[M]) condemn(t *task[M], crashes int, now time.Duration) {
	err := inspect(Permanent(fmt.Errorf("the process crashed %d times while this message ran alone (MaxCrashes is %d)", crashes, r.config.MaxCrashes)))
	err.class = crashClass
	j := &t.Value
	j.own(j.record)
	j.unpin()
	if j.failure == nil {
		failureOf(t, now).attempts = crashes - 1
	}
	r.recordFailure(t, err, countsAsAttempt(), now)
	r.isolation.graceEnds = now + letterGrace
}

// noteBusy lets the next suspect start once the last call has returned.
func (i *isolation) noteBusy(calls int) {
	if i.active && calls == 0 && i.policy.Isolating() {
		clock.Notify(i.due)
	}
}

// recordCrashes keeps the coordination topic in step with the policy until the runner is closed. It is
// called without the lock.
func (r *Runner[M]) recordCrashes() {
	timer := time.NewTimer(clock.Never)
	defer timer.Stop()
	var readBack <-chan struct{}
	for closed := false; !closed; {
		select {
		case <-r.isolation.due:
		case <-readBack:
		case <-timer.C:
		case <-r.ctx.Done():
			closed = true // the member may keep its leases, so withdraw the last record
		}
		r.lockAndStopSeries()
		active, flush := r.isolation.active, r.isolation.graceEnds != 0 && (*isolatedWorker[M])(r).Idle()
		if flush {
			r.isolation.graceEnds = 0
		}
		r.unlock()
		if flush {
			r.config.Coordination.Flush()
		}
		readBack = nil
		if active {
			readBack = r.config.Coordination.Update(r.syncCrashes)
			timer.Reset(syncEvery)
		}
	}
}

// syncCrashes is called without the lock.
func (r *Runner[M]) syncCrashes(w *lease.World, s *extension.State) []lease.Directive {
	r.lockAndStopSeries()
	defer r.unlock()
	directives, changed := r.isolation.policy.Sync(isolate.Log{World: w, State: s}, r.config.Clock.Mono())
	r.isolation.active = r.isolation.policy.Active()
	if changed {
		for _, l := range r.lanes {
			if l.Value != nil {
				r.queue.Wake(l)
			}
		}
	}
	return directives
}

// isolatedWorker is a Runner as an isolate.Worker.
type isolatedWorker[M any] Runner[M]

func (w *isolatedWorker[M]) Idle() bool {
	return w.pool.busy == 0 && ((*Runner[M])(w).awaited() == 0 || w.config.Clock.Mono() >= w.isolation.graceEnds)
}

func (w *isolatedWorker[M]) Paused() bool {
	return w.throttle.pauses.StartAt(outage.Handler) > w.config.Clock.Mono()
}

func (w *isolatedWorker[M]) Retrying(c isolate.Claim, upTo int64) bool {
	if l := w.lanes[c.Key]; l != nil && l.Value != nil {
		if !l.Value.open() {
			return true
		}
		for t := range l.Value.failing {
			if t.Value.offset <= upTo && t.Value.failure.state != blocked {
				return true
			}
		}
		return l.Value.postponedBriefly(upTo, w.config.Clock.Mono())
	}
	return false
}

func (w *isolatedWorker[M]) Ready(c isolate.Claim) bool {
	l := w.lanes[c.Key]
	return l != nil && l.Value != nil && (l.Ready() || l.Value.isGathering())
}

func (w *isolatedWorker[M]) Waiting(c isolate.Claim) (int64, bool) {
	l := w.lanes[c.Key]
	if l == nil || l.Value == nil || l.Value.partition.claim() != c || !l.Value.open() || l.FirstDue() == nil {
		return 0, false
	}
	return l.FirstDue().Value.offset, true
}

func (w *isolatedWorker[M]) Running(c isolate.Claim) (lowest int64, since time.Duration, ok bool) {
	l := w.lanes[c.Key]
	if l == nil {
		return 0, 0, false
	}
	for _, t := range l.Running() {
		switch j := &t.Value; {
		case j.call == nil:
		case ok:
			lowest, since = min(lowest, j.offset), min(since, j.call.startedAt)
		default:
			lowest, since, ok = j.offset, j.call.startedAt, true
		}
	}
	return lowest, since, ok
}
