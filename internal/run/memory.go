package run

import (
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
)

// Every unfinished message counts against MaxBufferedBytes with its own size (fetch.Partition.Hold).
//
// A decoded message also points into its record batch and its chunk, and keeps both in memory. That
// can be a thousand times its size, so they count too (fetch.Partition.Pin). A message is copied out
// of them when it has waited a second. A running message cannot be, because the handler has it, and the
// error of its first call may point into it too. Once too much is pinned, new messages are therefore copied as they are decoded.

// memory accounts for the messages of all partitions, and reuses their tasks.
type memory[M any] struct {
	fetcher *fetch.Fetcher
	queue   *keyqueue.Queue[*source[M], job[M]]
	cramped []*source[M] // waiting for other partitions to release memory
	reviews int64        // counts the calls of Runner.review
	free    []*task[M]
	scratch []*task[M] // of Runner.enqueue
}

func (m *memory[M]) newTask() *task[M] {
	if len(m.free) == 0 {
		block := make([]task[M], 64)
		for i := range block {
			m.free = append(m.free, &block[i])
		}
	}
	t := m.free[len(m.free)-1]
	m.free = m.free[:len(m.free)-1]
	t.Value.state = stateQueued
	return t
}

func (m *memory[M]) freeTask(t *task[M]) {
	m.release(&t.Value)
	*t = task[M]{}
	m.free = append(m.free, t)
}

// slab is a set of record batches, and the chunks that were decoded from them.
type slab struct {
	messages        int // unfinished ones that point into it
	batches, chunks int // bytes
	pins            fetch.Pins
	review          int64 // memory.reviews when it was made
}

// room returns how many bytes of messages s may decode. Usually the last one may exceed that, so that
// any size makes progress. If strict is true it must fit, and s is woken when that changes.
func (m *memory[M]) room(s *source[M]) (bytes int, strict bool) {
	if !m.fetcher.HoldsTooMuch() {
		return s.partition.Buffer.Room(), false
	}
	if !s.cramped {
		s.cramped, m.cramped = true, append(m.cramped, s)
	}
	return s.partition.Buffer.OwnRoom(), true
}

// fits reports whether the next record of a batch needs at most room bytes. It takes a copy of the cursor.
func fits[M any](records records.Cursor, room int) bool {
	var m record
	return !records.Record(&m) || size(&m)+taskBytes[M]() <= room
}

// pin sets s.slab for the newly decoded messages, or to nil if they must be copied. If s.slab is set,
// they come from the same record batch as the previous ones.
func (m *memory[M]) pin(s *source[M], chunkBytes, batchBytes int) {
	buffer := s.partition.Buffer
	var pins fetch.Pins
	switch {
	case s.slab != nil && s.slab.chunks < s.slab.batches && buffer.Pin(&s.slab.pins, chunkBytes, 0):
	case buffer.Pin(&pins, chunkBytes, batchBytes):
		s.slab = &slab{batches: batchBytes, pins: pins, review: m.reviews}
		s.slabs++
	default:
		s.slab = nil
		return
	}
	s.slab.messages += len(s.decoded)
	s.slab.chunks += chunkBytes
}

// unpin notes that the message no longer points into its slab.
func (j *job[M]) unpin() {
	if j.slab != nil {
		j.source.unpin(j.slab, 1)
		j.slab = nil
	}
}

func (s *source[M]) unpin(slab *slab, messages int) {
	slab.messages -= messages
	if slab.messages > 0 {
		return
	}
	s.partition.Buffer.Unpin(slab.pins)
	s.slabs--
	if s.slab == slab {
		s.slab = nil
	}
}

// release frees the memory of a message, and wakes the partitions that were waiting for it. It may be
// repeated.
func (m *memory[M]) release(j *job[M]) {
	if j.bytes == 0 {
		return
	}
	j.unpin()
	m.releaseBytes(j.source, j.bytes)
	j.bytes = 0
}

func (m *memory[M]) releaseBytes(of *source[M], bytes int) {
	if of.partition.Buffer.Release(bytes) || of.cramped { // its next message may fit in its share now
		m.resume(of)
	}
	if len(m.cramped) > 0 && !m.fetcher.HoldsTooMuch() {
		for _, s := range m.cramped {
			s.cramped = false
			m.resume(s)
		}
		m.cramped = nil
	}
}

// resume lets s decode and fetch again, unless it has been dropped.
func (m *memory[M]) resume(s *source[M]) {
	if s.lane.Value == s {
		m.queue.Wake(s.lane)
		m.fetcher.Wake(s.partition.Buffer)
	}
}

// compact copies the messages of s that have been waiting since before the previous review.
func (r *Runner[M]) compact(s *source[M]) {
	if s.slabs == 0 {
		return
	}
	if len(s.decoded) > 0 && s.slab.review < r.memory.reviews {
		r.enqueue(s, len(s.decoded))
	}
	for _, t := range s.lane.Waiting() {
		if j := &t.Value; j.slab != nil && j.slab.review < r.memory.reviews && j.failure == nil {
			j.own(j.record)
			j.unpin()
		}
	}
}
