package run

import (
	"context"
	"fmt"
	"hash/maphash"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/window"
)

// source is the runner's state for one partition under one claim.
type source[M any] struct {
	partition *Partition[M]
	lane      *keyqueue.Partition[*source[M], job[M]]
	ctx       context.Context
	cancel    context.CancelCauseFunc
	failing   map[*keyqueue.Task[job[M]]]struct{}
	keyingAt  time.Duration // Mono when assignKeys was started, or 0 if it is not running
	lateSkips []int64       // offsets that were skipped while it ran

	replayed []*keyqueue.Task[job[M]] // read again for a dead-letter replay, but not yet in the queue

	outputs   *sourceOutputs[M] // nil until a message needs the outbox
	congested bool              // its outputs have used up its memory
	hurryNext bool              // it became full while it had no entry to hurry; see noteFull

	maySuspect bool // a note has called a message a suspect since Runner.suspects last found none

	letters   letterShare
	hot       hotKey // the last one found
	postponed postponements
	queuedAt  time.Duration // Mono since when Findings has seen messages wait for a worker or the rate limit, or 0

	decoded []M   // in the window, but not yet in the queue
	slab    *slab // that of the newest chunk while it is in use; nil if its messages were copied
	slabs   int   // in use
	cramped bool  // it is in memory.cramped

	inSeries bool // one worker has it to itself
	saving   bool // Runner.saveExpired is running

	// only for RunBatch
	direct     *call[M]      // its running batch that has no tasks, if any
	gatheredIn *taskBatch[M] // the last batch that has gathered its messages
	admitted   int           // its messages in the batch that Runner.startSome is putting together
	arrived    bool          // see noteArrival
	arrivedAt  time.Duration // Mono
}

func (s *source[M]) ended() bool { return s.partition.Ctx.Err() != nil || s.ctx.Err() != nil }

// attach schedules a partition that has new batches or has reopened.
func (r *Runner[M]) attach(p *Partition[M]) {
	if p.Buffer.Closed() {
		return
	}
	l := r.lanes[p.Key]
	if l == nil {
		l = new(lane[M])
		r.lanes[p.Key] = l
	}
	if l.Value == nil {
		s := &source[M]{partition: p, lane: l, failing: map[*task[M]]struct{}{}}
		s.ctx, s.cancel = context.WithCancelCause(r.ctx)
		l.Value = s
		r.watchCrashes(p)
		s.limitToRecordable(r.config.Order)
		if r.config.Transactions != nil {
			r.addOutputs(s)
		}
	}
	if l.Value.partition != p { // its predecessor is just ending
		context.AfterFunc(l.Value.ctx, p.Owner.Ready)
		return
	}
	if r.batches != nil {
		l.Value.noteArrival(r.config.Clock)
	}
	r.queue.Wake(l)
}

// Drop cancels the running tasks of a partition that has ended, and forgets the others.
func (r *Runner[M]) Drop(p *Partition[M]) {
	r.lockAndStopSeries()
	defer r.unlock()
	l := r.lanes[p.Key]
	if l == nil || l.Value == nil || l.Value.partition != p {
		return
	}
	s := l.Value
	s.cancel(context.Cause(p.Ctx))
	if r.batches != nil {
		r.expand(s)
		r.batches.withdraw(s)
		r.dropRetries(s)
	}
	s.cancelCalls()
	l.Value = nil
	r.unwatchCrashes(p)
	r.dropOutputs(s, func(*output.Entry) bool { return true })
	for len(s.decoded) > 0 {
		var j job[M]
		s.pop(&j)
		r.memory.release(&j)
	}
	r.recycle(s.replayed...)
	r.recycle(r.queue.Reset(l)...)
	if len(l.Running()) == 0 {
		delete(r.lanes, p.Key)
	}
}

// cancelCalls cancels the calls that have messages of s, which has ended.
func (s *source[M]) cancelCalls() {
	for _, t := range s.lane.Running() {
		if c := t.Value.call; c != nil {
			c.cancel(context.Cause(s.ctx))
		}
	}
}

// decode fills s.decoded from the partition's buffer, as far as MaxInFlight and memory allow, and as
// the results could be recorded.
func (r *Runner[M]) decode(s *source[M]) {
	if room, strict := r.memory.room(s); r.decodeUpTo(s, room, strict) == 0 {
		r.noteFull(s)
	}
}

// decodeUpTo is decode for a result of memory.room, and returns the bytes of the messages. Of the runner's state it
// changes only s, so a series may call it without the lock.
func (r *Runner[M]) decodeUpTo(s *source[M], room int, strict bool) int {
	if room <= 0 {
		return 0
	}
	p := s.partition
	var chunk []M
	n, bytes, batches := 0, 0, 0
	p.Buffer.Take(min(chunkSize[M](), room/taskBytes[M]()+1), batchBytes, func(records *fetch.Batch, win *window.Window, total int) int {
		if len(chunk) < total {
			chunk = make([]M, total)
		}
		if !records.Started() {
			s.slab = nil
		}
		before, finished := n, win.Omitted()
		for n < total && bytes < room && records.Next() < records.Horizon() {
			if strict && !fits[M](records.Cursor, room-bytes) {
				room = 0
				break
			}
			m := p.Owner.Bind(&chunk[n])
			if !records.Record(m) {
				*m = record{}
				break
			}
			if finished != nil && finished.Next(m.Offset) != m.Offset {
				*m = record{}
				continue
			}
			win.Add(m.Offset)
			n, bytes = n+1, bytes+size(m)+taskBytes[M]()
		}
		if n > before {
			batches += records.Size()
		}
		if n == 0 && room == 0 {
			return fetch.Refuse
		}
		return n
	})
	if n > 0 {
		s.decoded = chunk[:n]
		p.Buffer.Hold(bytes)
		r.memory.pin(s, len(chunk)*messageBytes[M](), batches)
	}
	return bytes
}

// noteFull hurries a transaction along if s cannot decode because too many messages are unfinished. If
// it has no entry ready yet, its next one does that, because s does not try to decode again meanwhile.
func (r *Runner[M]) noteFull(s *source[M]) {
	if r.config.Transactions != nil && s.partition.Buffer.Full() {
		s.hurryNext = !r.outbox.queue.Ready() || s.outputs.input.Awaited() == 0
		r.outbox.wake(true)
	}
}

// pop moves the first decoded message to j.
func (s *source[M]) pop(j *job[M]) {
	j.message, s.decoded = &s.decoded[0], s.decoded[1:]
	if len(s.decoded) == 0 {
		s.decoded = nil // even an empty slice keeps the chunk in memory
	}
	j.record = s.partition.Owner.Bind(j.message)
	j.offset, j.source, j.slab, j.bytes = j.record.Offset, s, s.slab, size(j.record)+taskBytes[M]()
	j.calls, j.shortDelays = 0, 0
}

// load adds the next messages of s to the queue.
func (r *Runner[M]) load(s *source[M]) {
	if s.keyingAt != 0 {
		return
	}
	if len(s.decoded) == 0 {
		r.decode(s)
	}
	n := len(s.decoded)
	if n+len(s.replayed) == 0 {
		return
	}
	if s.lane.Len() == 0 && s.slab != nil && r.suitsSeries(s) {
		n = min(n, 1) // see beginSeries
	}
	r.enqueue(s, n)
}

// enqueue moves some replayed messages of s, and its first n decoded ones, to the queue.
func (r *Runner[M]) enqueue(s *source[M], n int) {
	replays := replayedPerLoad
	if r.batches != nil {
		replays = max(replays, r.batches.Size)
	}
	loaded := s.takeReplayed(r.memory.scratch[:0], replays)
	for range n {
		t := r.memory.newTask()
		s.pop(&t.Value)
		if t.Value.slab == nil {
			t.Value.own(t.Value.record)
		}
		loaded = append(loaded, t)
	}
	r.memory.scratch = loaded
	if r.config.Key != nil {
		s.keyingAt = r.config.Clock.Mono()
		tasks := slices.Clone(loaded)
		r.wg.Go(func() { r.assignKeys(s, tasks, 0) })
		return
	}
	for _, t := range loaded {
		t.Key = r.orderKey(t.Value.record.Key)
	}
	r.add(s, loaded)
	r.queue.Wake(s.lane)
}

// add queues tasks that have their keys. The caller must then wake the lane.
func (r *Runner[M]) add(s *source[M], tasks []*task[M]) {
	if r.batches != nil {
		r.expand(s)
		s.noteArrival(r.config.Clock)
		r.batches.add(s, tasks, r.batchLimits())
	} else {
		r.queue.Add(s.lane, tasks...)
	}
}

// orderKey reduces a key to 63 bits. A collision would only make two keys wait for each other. It
// needs no lock.
func (r *Runner[M]) orderKey(key []byte) keyqueue.Key {
	switch {
	case r.config.Order == OrderByPartition:
		return 1
	case r.config.Order == OrderNone, key == nil:
		return keyqueue.Unordered
	}
	return keyqueue.Key(maphash.Bytes(r.seed, key) | 1<<63)
}

// assignKeys calls the key function for tasks[next:], and then queues all tasks. If a call does not
// return, a new goroutine continues after it.
func (r *Runner[M]) assignKeys(s *source[M], tasks []*task[M], next int) {
	defer func() {
		if next < len(tasks) {
			err := inspect(Permanent(fmt.Errorf("key function: %w", newPanicError(recover()))))
			r.lockAndStopSeries()
			defer r.unlock()
			j := &tasks[next].Value
			j.own(j.record)
			j.unpin()
			r.recordFailure(tasks[next], err, countsAsAttempt(), r.config.Clock.Mono())
			r.wg.Go(func() { r.assignKeys(s, tasks, next+1) })
		}
	}()
	var m M
	for ; next < len(tasks) && !s.ended(); next++ {
		m = *tasks[next].Value.message
		tasks[next].Key = r.orderKey(r.config.Key(&m))
	}
	next = len(tasks)

	r.lockAndStopSeries()
	defer r.unlock()
	s.keyingAt = 0
	if s.ended() {
		r.recycle(tasks...)
		return
	}
	r.add(s, tasks)
	r.applyLateSkips(s)
	r.queue.Wake(s.lane)
}

// recycle forgets tasks that are not in the queue, and keeps them for reuse.
func (r *Runner[M]) recycle(tasks ...*task[M]) {
	for _, t := range tasks {
		if t.Value.postponedTo != 0 {
			t.Value.endPostponement(r.config.Clock.Mono())
		}
		if f := t.Value.failure; f != nil {
			delete(t.Value.source.failing, t)
			if f.retry != nil {
				r.outage.Remove(f.retry)
			}
			if f.slow {
				r.slow.Leave(t)
			}
			if f.note != nil && r.steering != nil {
				r.steering.lines.Leave(t, f.note.Company())
			}
			if f.delivery != nil {
				f.delivery.End()
			}
		}
		r.memory.freeTask(t)
	}
}

// review frees the record batches of waiting messages, repeats the warning about blocked keys, and
// resumes partitions that have room again because others have released memory or left.
func (r *Runner[M]) review(now time.Duration) {
	defer func() { r.memory.reviews++ }()
	r.resetOutage(now)
	if r.steering != nil {
		r.steering.steerer.Review()
		r.followLimits(now)
	}
	r.reviewSlowRetries()
	for _, l := range r.lanes {
		s := l.Value
		if s == nil {
			continue
		}
		r.expand(s) // a slow call must show in Findings
		if s.congested {
			s.outputs.account()
		}
		if l.Len()+len(s.decoded) == 0 {
			continue
		}
		r.compact(s)
		r.memory.resume(s)
		if r.failureLog.reminderDue(now) {
			if j := s.worstFailure(now, false, (*failure).isBlocked); j != nil {
				r.failureLog.add(j.failure, j.record, s.partition.Owner.Trouble, now)
			}
		}
	}
}
