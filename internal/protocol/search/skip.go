package search

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

const (
	// Recent is the last part of a shard, by its timestamps, that a joining process never skips. It exceeds
	// the longest lease by the error that is tolerated in the timestamps while an index is wrong.
	Recent = 2 * lease.MaxTTL

	// margin is how many offsets a search reads at the start of a range that an index rules out. That exposes
	// an index which has missed a group's last records.
	margin = 1024
)

// noteIndex processes an index in the window.
func (s *Search) noteIndex(x *Index) {
	if x.To >= s.written.To {
		s.written = x.Span
	}
	if s.widest == nil || x.From < s.widest.From || x.From == s.widest.From && x.To >= s.widest.To {
		s.widest = x
	}
	if !s.window.indexed {
		s.nearest, s.window.indexed = x, true
	}
}

// indexes returns the indexes that the search may use.
func (s *Search) indexes() []*Index {
	if s.options.Purpose == ToCheck {
		return nil
	}
	all := append([]*Index{s.widest, s.nearest}, s.options.Known...)
	return slices.DeleteFunc(all, func(x *Index) bool { return x == nil })
}

// skip moves the cursor past offsets that hold nothing of interest, according to a gap or an index.
func (s *Search) skip() {
	o := &s.options
	if t := s.only; t != nil && t.below(s.cursor) < s.cursor {
		s.jump(max(t.below(s.cursor), o.Start))
		return
	}
	if s.skipAbsent() {
		return
	}
	// Comparing the largest timestamps keeps a writer with a slow clock from making a window look old.
	s.expired = s.expired || s.window.bytes > 0 && s.window.newest <= s.newest-Recent.Milliseconds() || rule.Broken(rule.SkipRecent)
	if o.Purpose == ToJoin && (!s.expired || s.only.last != nil || s.only.undecided != nil) {
		return
	}
	from := s.cursor
	for _, x := range s.indexes() {
		if x.Contains(s.cursor - 1) {
			from = min(from, s.uselessFrom(x))
		}
	}
	if to := max(from, o.Start) + cmp.Or(o.Window, margin); to < s.cursor {
		s.skipped = append(s.skipped, lease.Span{From: to, To: s.cursor})
		s.ruledOut = lease.Span{From: from, To: s.cursor}
		s.jump(to)
	}
}

// skipAbsent moves the cursor past one of Options.Absent, and reports whether it was in one.
func (s *Search) skipAbsent() bool {
	i := slices.IndexFunc(s.options.Absent, func(span lease.Span) bool { return span.Contains(s.cursor - 1) })
	if i >= 0 {
		s.jump(max(s.options.Absent[i].From, s.options.Start))
	}
	return i >= 0
}

// uselessFrom returns the offset from which x rules out everything that the search still needs.
func (s *Search) uselessFrom(x *Index) int64 {
	if t := s.only; t != nil {
		absent := x.absent(t.name)
		if t.first != nil && absent.Contains(t.first.Offset) { // x denies a record that was read
			return s.cursor
		}
		return absent.From
	}
	from := x.From
	for name, last := range x.Groups() {
		if t := s.open[name]; t != nil {
			from = max(from, min(last+1, t.below(s.cursor)))
		} else if !s.closed[name] && !s.overflowed && s.options.Wants(name) {
			from = max(from, last+1)
		}
	}
	return from
}

func (s *Search) jump(to int64) { s.cursor, s.length, s.bytes = to, 2*margin, 0 }
