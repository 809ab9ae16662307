package run

import (
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// A replay may use half of its partition's share of memory, even if new messages have taken all of it, or all of
// the worker's. It would otherwise wait for as long as blocked keys or postponed messages keep them full. One more
// message may exceed that, so that any size makes progress, but only while all replays together are within their part.

// replayRead is one attempt to read the next messages of a request.
type replayRead[M any] struct {
	source  *source[M]
	request *replayRequest
	from    int // request.next when it began
	offsets []int64
	room    int // bytes

	found    []reread  // for the leading offsets
	reserved int       // see replayBook
	refused  oversized // likewise
}

// readReplay reads the requested messages of s until none is left. It is called without the lock.
func (r *Runner[M]) readReplay(s *source[M]) {
	backoff := kafka.Backoff{Min: 50 * time.Millisecond, Max: 5 * time.Second}
	for read := r.awaitReplayRoom(s); read != nil; read = r.awaitReplayRoom(s) {
		expired, err := r.reread(s.partition.Buffer, s.ctx, read.offsets, func(m *record) bool { return r.keep(read, m) })
		if expired > 0 {
			read.offsets = read.offsets[:expired]
			err = r.readLetters(read)
		}
		r.addReplayed(read)
		if err == nil {
			backoff.Reset()
		} else {
			clock.Sleep(s.ctx, backoff.Next())
		}
	}
}

// planRead returns what the replays of s need next, or nil.
func (r *Runner[M]) planRead(s *source[M]) *replayRead[M] {
	p := s.partition.replays
	q, offsets := p.nextRead(s.partition.TopicID)
	if q == nil {
		return nil
	}
	return &replayRead[M]{source: s, request: q, from: q.next, offsets: offsets, room: r.replayShare() - p.bytes}
}

// replayShare returns the bytes that the replays of one partition can count on.
func (r *Runner[M]) replayShare() int { return r.config.Fetcher.Share() / 2 }

// awaitReplayRoom waits until s may read more. It returns nil if readReplay must end, and is called without the lock.
func (r *Runner[M]) awaitReplayRoom(s *source[M]) *replayRead[M] {
	p, warnAt := s.partition.replays, r.config.Clock.Mono()+problems.LastsAfter
	r.lockAndStopSeries()
	defer r.unlock()
	for !s.ended() && !r.stopping() {
		var sharedRoom chan struct{}
		if p.hasRoom(r.replayShare()) {
			read := r.planRead(s)
			if read == nil {
				break
			}
			if !p.refused.exceeds(read.offsets[0], read.room) || r.reserve(read, p.refused.bytes) {
				return read
			}
			if sharedRoom = r.replayRoom; p.refused.bytes > r.replayShare() && r.config.Clock.Mono() >= warnAt {
				warnAt = clock.Never
				s.partition.Owner.Trouble(p.refused.offset, nil, fmt.Sprintf("%s: the replay of offset %d waits for memory, which other unfinished messages hold; "+
					"it continues when they finish, or with a higher MaxBufferedBytes", problems.KeyName(s.partition.Key), p.refused.offset))
			}
		}
		r.unlock()
		select {
		case <-p.room:
		case <-sharedRoom:
		case <-s.ctx.Done():
		case <-time.After(reviewEvery): // other partitions may have left
		}
		r.lockAndStopSeries()
	}
	p.reading = false
	return nil
}

// reserve gives read room for one more message, unless replays have used up their part of the worker's memory.
// They can count on a quarter of that, and may take all but the quarter that responses need if it is free.
func (r *Runner[M]) reserve(read *replayRead[M], bytes int) bool {
	used := 0
	for _, l := range r.lanes {
		if l.Value != nil && l.Value.partition.replays != nil {
			used += l.Value.partition.replays.bytes + l.Value.partition.replays.reserved
		}
	}
	quarter := r.replayShare() * r.config.Fetcher.Partitions()
	if used > 0 && (used >= 3*quarter || used >= quarter && r.config.Fetcher.HoldsTooMuch()) {
		return false
	}
	read.source.partition.replays.reserved += bytes
	read.reserved, read.room = read.reserved+bytes, bytes
	clock.Notify(r.replayRoom) // there may be room for the next partition too
	return true
}

// keep adds a copy of the message at the next offset to read, and reports whether there is room for more. m is nil
// if there is no such message. It is called without the lock.
func (r *Runner[M]) keep(read *replayRead[M], m *record) bool {
	f := reread{offset: read.offsets[len(read.found)]}
	if m != nil {
		bytes := size(m) + taskBytes[M]()
		if bytes > read.room {
			r.lockAndStopSeries()
			fits := r.reserve(read, bytes)
			r.unlock()
			if !fits {
				read.refused = oversized{f.offset, bytes}
				return false
			}
		}
		read.room -= bytes
		f.record, f.fingerprint = new(record), extension.Fingerprint(m.Timestamp.UnixMilli(), m.Key, m.Value)
		copyRecord(f.record, m)
	}
	read.found = append(read.found, f)
	return read.room > 0
}

// addReplayed makes tasks of the messages that read has found since the last call. It is called without the lock.
func (r *Runner[M]) addReplayed(read *replayRead[M]) {
	s, p := read.source, read.source.partition
	finished := p.Buffer.FinishedNow()
	r.lockAndStopSeries()
	defer r.unlock()
	found, fitted := read.found, len(read.found) > 0 && read.reserved == 0
	p.replays.reserved -= read.reserved
	read.found, read.reserved = nil, 0
	if read.refused.bytes > 0 || fitted {
		p.replays.refused = read.refused
	}
	if s.ended() {
		return
	}
	for _, f := range found {
		m := p.replays.add(read.request, f, finished(f.offset), taskBytes[M]())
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
