package progress

import (
	"math"

	"github.com/kafka-marshal/marshal/internal/window"
)

// A call's result must be recordable, or the next owner would repeat the call. Any of the messages that Run
// has taken may succeed, in any order. So it takes a message only if the ranges would fit whichever of them
// finish. The horizon is the offset up to which that holds. Finishing messages never moves it back.
//
// Nothing can deadlock, because finishing the message at the position needs no room.

// spareBits is kept free for the header, and for the gaps before and after the last message below the horizon.
const spareBits = 256

// horizon caches the result of Record.Horizon.
type horizon struct {
	inOrder    func() window.Ranges // nil without Record.LimitToRecordable
	checkpoint bool                 // the ranges go to a checkpoint, and not only to the coordination topic
	bits       int                  // of ranges
	offset     int64
	fullWith   int // the unfinished messages when there was last no room, or 0
}

// LimitToRecordable turns Horizon on, for an owner that finishes messages out of order. inOrder returns
// runs of unfinished offsets that finish from the lowest up, such as those of one key. They need little room.
func (r *Record) LimitToRecordable(inOrder func() window.Ranges) { r.horizon.inOrder = inOrder }

// UseCheckpoint says that finished work must fit in a checkpoint whose ranges may take capacity bytes.
func (r *Record) UseCheckpoint(capacity int) {
	r.horizon = horizon{inOrder: r.horizon.inOrder, checkpoint: true, bits: 8*capacity - spareBits}
}

// ForCheckpoint returns the part of finished, which Finished has returned, that a checkpoint should add to
// the one before it. Inherited ranges join only once they are reached, so that they take no room too early.
func (r *Record) ForCheckpoint(finished Finished) Set {
	return Set{Next: r.window.Position(), Ranges: finished.Ranges.Below(r.window.Next()), LeaderEpoch: finished.LeaderEpoch}
}

// Horizon returns the offset below which more messages may be taken. The caller has read up to next, and must
// stop once it has read up to the result. It usually takes one comparison.
func (r *Record) Horizon(next int64) int64 {
	switch {
	case next < r.horizon.offset:
		return r.horizon.offset
	case r.horizon.inOrder == nil:
		return math.MaxInt64
	}
	return r.moveHorizon(next)
}

func (r *Record) moveHorizon(next int64) int64 {
	w, h := r.window, &r.horizon
	w.Skip(next)
	next = w.Next()
	ahead := w.Inherited()
	if h.checkpoint {
		ahead = r.checkpoint
	}
	h.offset = w.Position() + mostOffsets(h.bits)
	// The exact limit takes time proportional to the window, so a full one first waits for a share to finish.
	if h.offset <= max(next, ahead.End()) {
		h.offset = next
		if h.fullWith == 0 || w.Pending() < h.fullWith-h.fullWith/256 {
			recorded := Set{Next: w.Position(), Ranges: w.Finished().Below(next)}.Union(Set{Next: -1, Ranges: ahead})
			h.offset = recorded.horizon(next, h.bits+savedBits(h.inOrder()))
			h.fullWith = w.Pending()
		}
	}
	if w.Pending() == 0 {
		h.offset = max(h.offset, w.Omitted().Next(next)+1)
	}
	if h.offset > next {
		h.fullWith = 0
	}
	return h.offset
}

// horizon returns the highest offset, from next on, such that s fits in capacity bits whichever of its holes
// below that offset are filled. Even without room, it passes holes that cannot make s larger.
func (s Set) horizon(next int64, capacity int) int64 {
	spare, start := capacity, s.Next
	for _, r := range s.Ranges {
		spare -= holeBits(r.From-start, next-start) + lengthBits(r.To-r.From)
		start = r.To
	}
	spare -= prefixBits(next - start)

	start = s.Next
	for _, r := range s.Ranges {
		length := r.From - start
		now := holeBits(length, next-start)
		growth := worstBits(length) - now
		if growth > max(spare, 0) {
			return max(next, start+mostOffsets(spare+now-lengthBits(length)))
		}
		spare -= growth
		start = r.To
	}
	return max(next, start+mostOffsets(spare+prefixBits(next-start)))
}

// worstBits bounds what a hole adds to the size of the ranges around it, whichever of its offsets finish. No
// length takes more than a bit and a half for each offset, and filling a single offset adds nothing.
func worstBits(length int64) int {
	length = min(length, math.MaxInt32/2)
	return int(min(2*length-1, 3*length/2+1))
}

// savedBits returns by how much worstBits overestimates runs that finish in order. Each becomes at most one range
// and one hole.
func savedBits(runs window.Ranges) (saved int) {
	for _, run := range runs {
		length := run.To - run.From
		saved += max(worstBits(length)-2*lengthBits(length)-8, 0)
	}
	return saved
}

// holeBits is like worstBits if only the first offsets of the hole can finish.
func holeBits(length, first int64) int {
	if first >= length {
		return worstBits(length)
	}
	return min(lengthBits(length)+prefixBits(first), worstBits(length))
}

// prefixBits bounds what the first offsets of a longer hole add, whichever of them finish.
func prefixBits(offsets int64) int {
	if offsets <= 0 {
		return 0
	}
	return int(3*min(offsets, math.MaxInt32/2)/2 + 2)
}

// mostOffsets reverses prefixBits.
func mostOffsets(bits int) int64 { return int64(max(bits-2, 0)) * 2 / 3 }
