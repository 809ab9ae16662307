package progress

import "github.com/kafka-marshal/marshal/internal/window"

// Set is a set of finished offsets of one partition. The zero value is empty. Its methods do not
// change the ranges that they are given.
type Set struct {
	Next        int64         // all lower offsets are finished, and this one is not
	Ranges      window.Ranges // finished offsets above Next
	LeaderEpoch int32         // in which the partition reached End; -1 if unknown
}

// Covers reports whether an offset is finished.
func (s Set) Covers(offset int64) bool { return offset < s.Next || s.Ranges.Next(offset) > offset }

// End returns the offset after the highest finished one.
func (s Set) End() int64 { return max(s.Next, s.Ranges.End()) }

// Includes reports whether s covers every offset that other does.
func (s Set) Includes(other Set) bool {
	return s.Ranges.Next(s.Next) >= other.Next && s.Ranges.Cover(other.Ranges, s.Next)
}

// Union returns the offsets that are finished in either. It takes the leader epoch of the one that
// reaches further, because an earlier epoch could end below that and look like a truncation.
func (s Set) Union(other Set) Set {
	u := Set{Next: max(s.Next, other.Next), LeaderEpoch: s.LeaderEpoch}
	if other.End() > s.End() || other.End() == s.End() && other.LeaderEpoch > s.LeaderEpoch {
		u.LeaderEpoch = other.LeaderEpoch
	}
	for a, b := s.Ranges, other.Ranges; len(a)+len(b) > 0; a = a[1:] {
		if len(a) == 0 || len(b) > 0 && b[0].From < a[0].From {
			a, b = b, a
		}
		switch r, last := a[0], len(u.Ranges)-1; {
		case r.From <= u.Next:
			u.Next = max(u.Next, r.To)
		case last >= 0 && r.From <= u.Ranges[last].To:
			u.Ranges[last].To = max(u.Ranges[last].To, r.To)
		case last < 0:
			u.Ranges = append(make(window.Ranges, 0, max(len(a), len(b))), r)
		default:
			u.Ranges = append(u.Ranges, r)
		}
	}
	return u
}

// With returns s with more finished offsets, which must be in ascending order. The partition must have
// held them in the leader epoch of s.
func (s Set) With(offsets []int64) Set {
	return s.Union(Set{Ranges: RangesOf(offsets), LeaderEpoch: s.LeaderEpoch})
}

// RangesOf returns the ranges that ascending offsets form.
func RangesOf(offsets []int64) (ranges window.Ranges) {
	for _, offset := range offsets {
		last := len(ranges) - 1
		if last >= 0 && offset <= ranges[last].To {
			ranges[last].To = offset + 1
		} else {
			ranges = append(ranges, window.Range{From: offset, To: offset + 1})
		}
	}
	return ranges
}

// Below returns the finished offsets that are lower than end.
func (s Set) Below(end int64) Set {
	return Set{Next: min(s.Next, end), Ranges: s.Ranges.Below(end), LeaderEpoch: s.LeaderEpoch}
}

// Doubted reports whether an election since the leader epoch of s may have replaced records that s
// covers at or above position. The leader of leaderEpoch must then say where that epoch ends.
func (s Set) Doubted(position int64, leaderEpoch int32) bool {
	return s.LeaderEpoch >= 0 && leaderEpoch > s.LeaderEpoch && s.End() > position
}
