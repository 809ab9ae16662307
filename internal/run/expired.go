package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// Retention can remove a message while it is unfinished. The next owner could not fetch it, so it becomes a dead
// letter when its partition is given up. These letters go through the outbox, which writes many of one key at once,
// keeps their order, and makes the drain wait.

const (
	expiredPoll = 5 * time.Millisecond // how often saveExpired looks again while it waits for calls or writes
	savingTime  = 5 * time.Second      // the end of a longer drain; see saveExpired

	expiredText = "the message expired from its topic before it was handled"
)

var errUnsaved = errors.New("not all dead letters could be written before the partition was given up")

// SaveExpired begins to turn the expired messages of p into dead letters, within a time limit. The drain of p
// must have begun.
func (r *Runner[M]) SaveExpired(p *Partition[M], limit time.Duration) {
	r.lockAndStopSeries()
	defer r.unlock()
	if l := r.lanes[p.Key]; l != nil && l.Value != nil && l.Value.partition == p {
		r.beginSaving(l.Value, limit)
	}
}

// SaveAllExpired is like SaveExpired for the partitions of a runner that is stopping, but waits for the result.
// It does nothing if Run is ending by itself, and has therefore done that.
func (r *Runner[M]) SaveAllExpired(ctx context.Context) {
	if r.stop.Err() != nil {
		return
	}
	r.beginSavingAll(min(r.config.DrainTimeout, savingTime))
	for r.isSaving() && clock.Sleep(ctx, expiredPoll) {
	}
}

func (r *Runner[M]) isSaving() bool {
	r.lockAndStopSeries()
	defer r.unlock()
	return r.saving > 0
}

// beginSavingAll is called without the lock.
func (r *Runner[M]) beginSavingAll(limit time.Duration) {
	r.lockAndStopSeries()
	defer r.unlock()
	for _, l := range r.lanes {
		if l.Value != nil {
			r.beginSaving(l.Value, limit)
		}
	}
}

// beginSaving starts saveExpired if s may have expired messages. What the fetcher knows of the log's start can be
// some seconds old. That is worth a request only if a message is stuck, or some have expired already.
func (r *Runner[M]) beginSaving(s *source[M], limit time.Duration) {
	if r.config.DeadLetterTopic == "" || s.saving || s.ended() {
		return
	}
	now := r.config.Clock.Mono()
	stuck := s.worstFailure(now, false, func(*failure) bool { return true }) != nil || s.hasSlowCall(now)
	if buffer := s.partition.Buffer; stuck || buffer.Position() < buffer.LogStart() {
		s.saving = true
		r.saving++
		r.wg.Go(func() { r.saveExpired(s, limit) })
	}
}

// saveExpired lets the calls of expired messages finish, until a third of savingTime has passed, and then cancels
// them. The second half of that time is for the writes. It is called without the lock.
func (r *Runner[M]) saveExpired(s *source[M], limit time.Duration) {
	p, deadline, last := s.partition, r.config.Clock.Mono()+limit, min(limit, savingTime)
	ctx, cancel := context.WithTimeout(s.ctx, last/3)
	p.Buffer.RefreshLogStart(ctx)
	cancel()
	r.lockAndStopSeries()
	defer r.unlock()
	first, start, saved := p.Buffer.Position(), p.Buffer.LogStart(), 0
	leaving := func() bool { return !p.Owner.Open() || r.stopping() } // a handover can be called off
	for first < start && !s.ended() && leaving() {
		left := deadline - r.config.Clock.Mono()
		busy := r.hasBusyBelow(s, start, left <= last*2/3)
		if !busy || left <= last/2 {
			saved += r.saveQueued(s, start) + r.saveFetched(s, start)
		}
		// A written letter makes room for the next fetched message.
		writing := s.outputs != nil && (r.dropRejected(s, start) || s.outputs.input.Awaited() > 0)
		if !busy && !writing || left <= 0 {
			break
		}
		r.unlock()
		clock.Sleep(s.ctx, expiredPoll)
		r.lockAndStopSeries()
	}
	expired := fmt.Sprintf("%s: Kafka no longer has the offsets below %d", problems.KeyName(p.Key), start)
	if lost := p.Buffer.Position(); lost < start && p.Buffer.IsPending(lost) && (s.ended() || leaving()) {
		p.Owner.Trouble(lost, errUnsaved, fmt.Sprintf("%s, so the message at offset %d is lost, and later ones may be: %v", expired, lost, errUnsaved))
	} else if saved > 0 {
		p.Owner.Trouble(first, nil, fmt.Sprintf("%s, so the unfinished messages among them (%d) go to dead-letter topic %s", expired, saved, r.config.DeadLetterTopic))
	}
	s.saving = false
	r.saving--
	r.noteDrained(s)
}

// dropRejected gives up an entry below start that Kafka will never accept, such as one that is too large. The later
// ones of its key would be lost with it. It reports whether there was one. It keeps the entry while a call holds up
// a handover, because that can be called off, and the write may then succeed after a repair.
func (r *Runner[M]) dropRejected(s *source[M], start int64) bool {
	f, _ := s.outputs.input.WorstFailure(0)
	heldUp := !r.stopping() && len(s.lane.Running()) > 0
	if heldUp || !f.Refused || f.Offset >= start || !kafka.Rejected(f.Err) {
		return false
	}
	r.dropOutputs(s, func(e *output.Entry) bool { return e.Offset == f.Offset })
	return true
}

// isBelow reports whether j is an unfinished message of s below an offset.
func (j *job[M]) isBelow(s *source[M], offset int64) bool {
	return j.source == s && j.offset < offset && j.replayed == nil && j.state != stateSkipped
}

// hasBusyBelow reports whether a call, a write or the key function may have messages of s below start. With cancel,
// it cancels those calls.
func (r *Runner[M]) hasBusyBelow(s *source[M], start int64, cancel bool) (busy bool) {
	r.expand(s)
	for _, t := range s.lane.Running() {
		if j := &t.Value; j.isBelow(s, start) {
			if busy = true; cancel && j.state == stateRunning {
				r.move(stateInterrupted, t)
				j.call.cancel(sentinel.ErrDrainTimeout)
			}
		}
	}
	return busy || s.keyingAt != 0
}

// saveQueued saves the tasks of s below start, and returns their number. It leaves out those that a call may be
// changing, which is any call but a retry of Run's handler.
func (r *Runner[M]) saveQueued(s *source[M], start int64) int {
	r.batches.withdraw(s)
	waiting := slices.DeleteFunc(slices.Clone(s.lane.Waiting()), func(t *task[M]) bool { return !t.Value.isBelow(s, start) })
	running := slices.DeleteFunc(slices.Clone(s.lane.Running()), func(t *task[M]) bool {
		j := &t.Value
		return !j.isBelow(s, start) || j.call == nil || j.call.kind != callHandler || j.failure == nil
	})
	tasks := slices.Concat(running, waiting)
	slices.SortFunc(tasks, func(a, b *task[M]) int { return cmp.Compare(a.Value.offset, b.Value.offset) })
	for _, t := range tasks {
		r.save(&t.Value)
	}
	for _, t := range running {
		r.skipActive(t)
	}
	r.queue.Remove(s.lane, waiting...)
	r.recycle(waiting...)
	return len(tasks)
}

// saveFetched is saveQueued for the messages that are not tasks yet, as far as there is room to decode them.
func (r *Runner[M]) saveFetched(s *source[M], start int64) (saved int) {
	for ; ; saved++ {
		if len(s.decoded) == 0 {
			r.decode(s)
		}
		if len(s.decoded) == 0 || s.partition.Owner.Bind(&s.decoded[0]).Offset >= start {
			return saved
		}
		var j job[M]
		s.pop(&j)
		r.save(&j)
		r.memory.release(&j)
	}
}

// save passes the dead letter of j to the outbox, which finishes its offset.
func (r *Runner[M]) save(j *job[M]) {
	f := &failure{state: deadLettering, cause: &callError{text: expiredText}}
	if j.failure != nil && j.failure.cause != nil && j.failure.cause.batch == nil { // a batch's error may be about another message
		f.attempts, f.cause.text = j.failure.attempts, f.cause.text+": "+j.failure.cause.text
	}
	t := task[M]{Key: r.orderKey(j.record.Key), Value: job[M]{source: j.source, offset: j.offset, failure: f}}
	t.Value.own(j.record)
	r.submit(&t, outcome{outputs: r.letterOutput(&t.Value), startedAt: r.config.Clock.Mono()})
}
