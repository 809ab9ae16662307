package run

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// A dead-letter replay delivers messages that the group has finished before. One goroutine per
// partition reads them again, and enqueue adds them to the partition's queue along with new
// messages. From there they are ordinary tasks, except that they end in an outcome and not in a
// commit. A message that retention has removed is read from its dead letter; see replay_letters.go.

// replayedPerLoad makes a replay and new messages take turns.
const replayedPerLoad = 64

type replayKey struct{}

// IsReplay reports whether ctx belongs to a call for a replayed message.
func IsReplay(ctx context.Context) bool { return ctx.Value(replayKey{}) == true }

// WithReplay returns a context for which IsReplay is true.
func WithReplay(ctx context.Context) context.Context {
	return context.WithValue(ctx, replayKey{}, true)
}

// DeadLetterTopic returns Options.DeadLetterTopic. It needs no lock.
func (r *Runner[M]) DeadLetterTopic() string { return r.config.DeadLetterTopic }

// Replay makes p follow the group's requests for it, and returns the outcomes that they lack. It starts
// on new requests, and drops the messages that have got an outcome elsewhere or whose request is gone.
func (r *Runner[M]) Replay(p *Partition[M], requests []*extension.ReplayRequest) []extension.ReplayResult {
	r.lockAndStopSeries()
	defer r.unlock()
	if p.replays == nil {
		p.replays = &replayBook{room: make(chan struct{}, 1)}
	}
	results, dropped := p.replays.follow(requests)
	for _, m := range dropped {
		r.dropReplayed(p, m)
	}
	if q, _ := p.replays.unread(); q != nil && !p.replays.reading && r.started && !r.stopping() {
		r.attach(p)
		if l := r.lanes[p.Key]; l != nil && l.Value != nil && l.Value.partition == p {
			s := l.Value
			p.replays.reading = true
			r.wg.Go(func() { r.readReplay(s) })
		}
	}
	return results
}

// dropReplayed removes the task of m, or cancels its call.
func (r *Runner[M]) dropReplayed(p *Partition[M], m *replayed) {
	l := r.lanes[p.Key]
	if l == nil || l.Value == nil || l.Value.partition != p {
		return
	}
	s, matches := l.Value, func(t *task[M]) bool { return t.Value.replayed == m }
	if i := slices.IndexFunc(s.replayed, matches); i >= 0 {
		r.recycle(s.replayed[i])
		s.replayed = slices.Delete(s.replayed, i, i+1)
	} else if i := slices.IndexFunc(l.Waiting(), matches); i >= 0 {
		t := l.Waiting()[i]
		r.queue.Remove(l, t)
		r.recycle(t)
	} else if i := slices.IndexFunc(l.Running(), matches); i < 0 {
		r.skip(p, m.offset) // the key function or the outbox may have it
	} else {
		r.skipActive(l.Running()[i])
	}
}

// takeReplayed moves the next replayed messages of s to tasks.
func (s *source[M]) takeReplayed(tasks []*task[M], limit int) []*task[M] {
	n := min(len(s.replayed), limit)
	tasks, s.replayed = append(tasks, s.replayed[:n]...), s.replayed[n:]
	return tasks
}

// readReplay reads the requested messages of s until none is left. It is called without the lock.
func (r *Runner[M]) readReplay(s *source[M]) {
	p := s.partition
	backoff := kafka.Backoff{Min: 50 * time.Millisecond, Max: 5 * time.Second}
	var refused oversized
	warned := false
	for {
		q, offsets, room, strict := r.awaitReplayRoom(s, refused)
		if q == nil {
			return
		}
		var found []reread
		refused = oversized{}
		keep := func(m *record) bool {
			f := reread{offset: offsets[len(found)]}
			if m != nil {
				bytes := size(m) + taskBytes[M]()
				if room -= bytes; strict && room < 0 {
					refused = oversized{f.offset, bytes}
					return false
				}
				f.record, f.fingerprint = new(record), extension.Fingerprint(m.Timestamp.UnixMilli(), m.Key, m.Value)
				copyRecord(f.record, m)
			}
			found = append(found, f)
			return room > 0
		}
		expired, err := r.reread(p.Buffer, s.ctx, offsets, keep)
		if expired > 0 {
			if err := r.expired.read(s.ctx, p.Buffer, q, offsets[:expired], room, keep); err != nil && !warned {
				warned = true
				p.Owner.Trouble(offsets[0], err, problems.KeyName(p.Key)+": "+err.Error())
			}
		}
		r.addReplayed(s, q, found)
		if refused.bytes > r.config.Fetcher.Share()/2 {
			p.Owner.Trouble(refused.offset, nil, fmt.Sprintf("%s: the replay of offset %d waits for memory, which other unfinished messages hold; "+
				"it continues when they finish, or with a higher MaxBufferedBytes", problems.KeyName(p.Key), refused.offset))
		}
		if err == nil {
			backoff.Reset()
		} else {
			clock.Sleep(s.ctx, backoff.Next())
		}
	}
}

// oversized is a message that a replay had no room for. The zero value is none.
type oversized struct {
	offset int64
	bytes  int
}

// awaitReplayRoom waits until s may read more, and returns what to read and how many bytes to keep. Usually the
// last message may exceed that, so that any size makes progress. If strict is true it must fit, and refused is the
// last one that did not. The request is nil if readReplay must end. It is called without the lock.
//
// A replay may use half of its partition's share of memory, even if new messages have taken all of it, or all of
// the worker's. It would otherwise wait for as long as blocked keys or postponed messages keep them full.
func (r *Runner[M]) awaitReplayRoom(s *source[M], refused oversized) (q *replayRequest, offsets []int64, room int, strict bool) {
	p := s.partition.replays
	r.lockAndStopSeries()
	defer r.unlock()
	for !s.ended() && !r.stopping() {
		if limit := r.config.Fetcher.Share() / 2; p.hasRoom(limit) {
			q, offsets = p.nextRead(s.partition.TopicID)
			if q == nil {
				break
			}
			room, strict = limit-p.bytes, r.replaysHoldTooMuch()
			if !strict || offsets[0] != refused.offset || refused.bytes <= room {
				return q, offsets, room, strict
			}
		}
		r.unlock()
		select {
		case <-p.room:
		case <-s.ctx.Done():
		case <-time.After(reviewEvery): // other partitions may have released memory
		}
		r.lockAndStopSeries()
	}
	p.reading = false
	return nil, nil, 0, false
}

// replaysHoldTooMuch reports whether the worker's memory is used up, and so is the part that replays can count on.
func (r *Runner[M]) replaysHoldTooMuch() bool {
	fetcher := r.config.Fetcher
	if !fetcher.HoldsTooMuch() {
		return false
	}
	bytes := 0
	for _, l := range r.lanes {
		if l.Value != nil && l.Value.partition.replays != nil {
			bytes += l.Value.partition.replays.bytes
		}
	}
	return bytes >= fetcher.Share()/2*fetcher.Partitions()
}

// addReplayed makes tasks of the messages that were read for q. It is called without the lock.
func (r *Runner[M]) addReplayed(s *source[M], q *replayRequest, found []reread) {
	p := s.partition
	finished := p.Buffer.FinishedNow()
	r.lockAndStopSeries()
	defer r.unlock()
	if s.ended() {
		return
	}
	for _, f := range found {
		m := p.replays.add(q, f, finished(f.offset), taskBytes[M]())
		if m == nil {
			continue
		}
		p.Buffer.Hold(m.bytes)

		t := r.memory.newTask()
		j := &t.Value
		j.message, j.offset, j.source, j.bytes, j.replayed = new(M), f.offset, s, m.bytes, m
		j.record = p.Owner.Bind(j.message)
		*j.record = *f.record
		s.replayed = append(s.replayed, t)
	}
	r.queue.Wake(s.lane)
}
