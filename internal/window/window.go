// Package window decides which offset of a partition can be committed. Read window.go first.
//
// Applications finish messages in any order, but a committed offset is a single number. A [Window]
// is told which offsets were delivered and which are finished. It returns the position, which is
// the offset to commit: it advances over finished offsets and never passes a message that is in
// flight. It also returns the finished [Ranges] above the position, and limits how many offsets may
// be outstanding. [Ages] records when offsets were delivered.
package window

import "math"

// Window tracks the delivered offsets of one partition. It is not safe for concurrent use.
//
// Add, Skip and Position take amortised constant time. So does Done if offsets are consecutive. If
// they have gaps, left by compaction or control records, Done does a binary search over the entries
// where the offset can be. Memory is 8 bytes per offset in use, regardless of the limit.
type Window struct {
	ring  []int64 // ascending offsets from head to tail, finished ones complemented; the length is 0 or a power of two
	head  uint    // counts offsets that left the ring, and tail those that entered; both may wrap around
	tail  uint
	limit int

	next    int64 // no lower offset can be added; the position when the ring is empty
	pending int

	limitsPending bool    // see LimitPending
	inherited     Ranges  // see Inherit
	excluded      []int64 // ascending; see Exclude

	emptied   uint // value of tail when the ring was last empty
	underused int  // consecutive times that the ring emptied after using at most a quarter of its size
}

const (
	minRingSize = 16 // two cache lines
	shrinkAfter = 64 // value of underused at which the ring is halved; high enough that regular bursts do not allocate
)

// New returns a window at position pos that accepts at most limit offsets at or above its position.
func New(pos int64, limit int) *Window {
	return &Window{next: max(pos, 0), limit: max(limit, 0)}
}

// Add records that offset was delivered. It returns false and does nothing if the window is full,
// if offset is not above all earlier ones, or if it is below an offset passed to Skip. It also
// rejects math.MaxInt64, because no position follows it.
func (w *Window) Add(offset int64) bool {
	if offset < w.next || offset == math.MaxInt64 || w.Full() {
		return false
	}
	if w.Len() == len(w.ring) {
		w.makeRoom()
	}
	*w.at(w.tail) = offset
	w.tail++
	w.pending++
	w.next = offset + 1
	return true
}

// Done records that offset is finished. It returns false and does nothing if the offset was never
// added or is already finished.
func (w *Window) Done(offset int64) bool {
	if w.head != w.tail && *w.at(w.head) == offset { // fast path: messages finish in order
		w.head++
	} else if e := w.find(offset); e != nil {
		*e = ^offset
	} else {
		return false
	}
	w.pending--
	for w.head != w.tail && *w.at(w.head) < 0 {
		w.head++
	}
	if w.head == w.tail {
		w.maybeShrink()
	}
	return true
}

// DoneBelow finishes every offset below next, whether or not it was added. No such offset can be
// added afterwards.
func (w *Window) DoneBelow(next int64) {
	w.Skip(next)
	if w.head == w.tail {
		return
	}
	for w.head != w.tail {
		e := *w.at(w.head)
		if e >= 0 {
			if e >= next {
				return
			}
			w.pending--
		}
		w.head++
	}
	w.maybeShrink()
}

// Skip records that no more offsets below next will be added, because they are gaps or control
// records. The position advances to next once all added offsets are finished. It never moves back.
func (w *Window) Skip(next int64) {
	w.next = max(w.next, next)
}

// Position returns the offset to commit. While messages are in flight, that is the lowest of them,
// because offsets are added in ascending order. Otherwise it is the next offset to read.
func (w *Window) Position() int64 {
	if w.head == w.tail {
		return w.next
	}
	return *w.at(w.head)
}

// Next returns the lowest offset that can be added.
func (w *Window) Next() int64 { return w.next }

// Len returns the number of added offsets at or above the position, including finished ones. After
// LimitPending, it may leave out finished ones.
func (w *Window) Len() int { return int(w.tail - w.head) }

// Pending returns the number of offsets that are added but not finished.
func (w *Window) Pending() int { return w.pending }

// IsPending reports whether an offset is added but not finished.
func (w *Window) IsPending(offset int64) bool { return w.find(offset) != nil }

// SecondPending returns the lowest unfinished offset above the position, or Next if there is none. Its time
// grows with the finished offsets that it passes.
func (w *Window) SecondPending() int64 {
	for i := 1; i < w.Len(); i++ {
		if e := *w.at(w.head + uint(i)); e >= 0 {
			return e
		}
	}
	return w.next
}

// LastPending returns the highest of the first n unfinished offsets that is at most upTo, if there is one.
// Its time grows with the offsets that it passes.
func (w *Window) LastPending(n int, upTo int64) (offset int64, found bool) {
	for i := w.head; i != w.tail && n > 0 && offsetOf(*w.at(i)) <= upTo; i++ {
		if e := *w.at(i); e >= 0 {
			offset, found, n = e, true, n-1
		}
	}
	return offset, found
}

// Used returns the number of offsets that count towards the limit.
func (w *Window) Used() int {
	if w.limitsPending {
		return w.pending
	}
	return w.Len()
}

// Full reports whether the window has reached its limit.
func (w *Window) Full() bool { return w.Used() >= w.limit }

// Room returns the number of offsets that can still be added.
func (w *Window) Room() int { return w.limit - w.Used() }

// at returns the ring entry for index i, which counts like head and tail. The ring must not be nil.
func (w *Window) at(i uint) *int64 { return &w.ring[i&uint(len(w.ring)-1)] }

// find returns the entry of an unfinished offset, or nil.
//
// Each entry's offset is at least one above the previous entry's. An offset that is d above the
// lowest is therefore at most d entries after the head, and one that is d below the highest is at
// most d entries before the last. Consecutive offsets are found by the first guess.
func (w *Window) find(offset int64) *int64 {
	if w.head == w.tail {
		return nil
	}
	n, low := int64(w.tail-w.head), *w.at(w.head)
	if offset < low {
		return nil
	}
	hi := min(n-1, offset-low)
	if e := w.at(w.head + uint(hi)); *e == offset {
		return e
	}
	high := offsetOf(*w.at(w.tail - 1))
	if offset > high {
		return nil
	}
	lo := max(0, n-1-(high-offset))
	for lo < hi {
		mid := (lo + hi) / 2
		if offsetOf(*w.at(w.head + uint(mid))) < offset {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	if e := w.at(w.head + uint(lo)); *e == offset {
		return e
	}
	return nil
}

// offsetOf returns the offset in a ring entry, whether or not it is finished.
func offsetOf(e int64) int64 { return e ^ e>>63 }

// maybeShrink is called when the ring becomes empty. It halves a ring that grew during a burst and
// has since stayed underused.
func (w *Window) maybeShrink() {
	used := w.tail - w.emptied
	w.emptied = w.tail
	if len(w.ring) == minRingSize || used > uint(len(w.ring)/4) {
		w.underused = 0
		return
	}
	w.underused++
	if w.underused == shrinkAfter {
		w.underused = 0
		w.resize(len(w.ring) / 2)
	}
}

// resize moves the entries, which must fit, to a new ring of length n.
func (w *Window) resize(n int) {
	old := *w
	w.ring = make([]int64, n)
	for i := w.head; i != w.tail; i++ {
		*w.at(i) = *old.at(i)
	}
}
