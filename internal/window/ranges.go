package window

import (
	"slices"
	"sort"
)

// Range is the offsets from From up to, but not including, To.
type Range struct{ From, To int64 }

// Ranges is a list of non-empty ranges in ascending order, no two of which touch.
type Ranges []Range

// End returns the end of the highest range, or 0 if there is none.
func (rs Ranges) End() int64 {
	if len(rs) == 0 {
		return 0
	}
	return rs[len(rs)-1].To
}

// Next returns the lowest offset at or above offset that is in none of the ranges.
func (rs Ranges) Next(offset int64) int64 {
	i := sort.Search(len(rs), func(i int) bool { return rs[i].From > offset })
	if i == 0 {
		return offset
	}
	return max(offset, rs[i-1].To)
}

// Below returns the parts of the ranges that lie below offset.
func (rs Ranges) Below(offset int64) Ranges {
	n := sort.Search(len(rs), func(i int) bool { return rs[i].From >= offset })
	if n == 0 {
		return nil
	}
	below := slices.Clone(rs[:n])
	below[n-1].To = min(below[n-1].To, offset)
	return below
}

// Cover reports whether the ranges include every offset of other that is at or above from.
func (rs Ranges) Cover(other Ranges, from int64) bool {
	for _, r := range other {
		if r.To <= from {
			continue
		}
		for len(rs) > 0 && rs[0].To < r.To {
			rs = rs[1:]
		}
		if len(rs) == 0 || rs[0].From > max(r.From, from) {
			return false
		}
	}
	return true
}

// add appends a range that starts at or above End, unless it is empty.
func (rs Ranges) add(from, to int64) Ranges {
	if from >= to {
		return rs
	}
	if n := len(rs); n > 0 && rs[n-1].To == from {
		rs[n-1].To = to
		return rs
	}
	return append(rs, Range{from, to})
}

// LimitPending makes the limit apply to unfinished offsets only. Memory stays proportional to
// their number, however many offsets finish above the position.
func (w *Window) LimitPending() { w.limitsPending = true }

// Inherit replaces the ranges that an earlier owner finished. They do not move the position, so
// the caller can still withdraw them if the partition turns out to have been truncated.
func (w *Window) Inherit(finished Ranges) { w.inherited = finished }

// Inherited returns the inherited ranges, or nil once the window has passed all of them.
func (w *Window) Inherited() Ranges {
	if w.next >= w.inherited.End() {
		w.inherited = nil
	}
	return w.inherited
}

// Finished returns the ranges at or above the position that need no delivery: finished offsets,
// gaps between offsets, and inherited ranges. It takes time proportional to Len.
func (w *Window) Finished() Ranges {
	var finished Ranges
	from := w.Position()
	for i := w.head; i != w.tail; i++ {
		if offset := *w.at(i); offset >= 0 {
			finished = finished.add(from, offset)
			from = offset + 1
		}
	}
	finished = finished.add(from, w.next)
	for _, r := range w.inherited {
		finished = finished.add(max(r.From, w.next), r.To)
	}
	return finished
}

// makeRoom frees a place in a full ring, by removing the finished offsets if they are the majority
// and do not count, and by growing it otherwise.
func (w *Window) makeRoom() {
	if !w.limitsPending || w.pending >= len(w.ring)/2 {
		w.resize(max(minRingSize, 2*len(w.ring)))
		return
	}
	head := w.tail
	for i := w.tail; i != w.head; i-- {
		if offset := *w.at(i - 1); offset >= 0 {
			head--
			*w.at(head) = offset
		}
	}
	w.head = head
}
