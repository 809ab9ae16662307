package inspection

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	minHole  = 1024 // offsets; reading a shorter range is cheaper than a request that skips it
	maxHoles = 64
)

// holes are ranges of a shard that are known to hold no message of some group. They do not touch each
// other, and the longest is first. A value is never modified, so it can be shared.
type holes []lease.Span

// with returns the holes and one more.
func (h holes) with(from, to int64) holes {
	if to-from < minHole {
		return h
	}
	h = slices.DeleteFunc(slices.Clone(h), func(o lease.Span) bool {
		touches := o.From <= to && from <= o.To
		if touches {
			from, to = min(from, o.From), max(to, o.To)
		}
		return touches
	})
	h = append(h, lease.Span{From: from, To: to})
	slices.SortFunc(h, func(a, b lease.Span) int { return cmp.Compare(b.To-b.From, a.To-a.From) })
	return h[:min(len(h), maxHoles)]
}

// next returns the first part of a range that is in no hole. It is empty if there is none.
func (h holes) next(from, to int64) lease.Span {
	for _, hole := range h {
		if hole.Contains(from) {
			from = min(hole.To, to)
		}
	}
	for _, hole := range h {
		if hole.From > from {
			to = min(to, hole.From)
		}
	}
	return lease.Span{From: from, To: to}
}
