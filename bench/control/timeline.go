package main

import (
	"slices"
	"time"
)

// delivery is one message that a process received.
type delivery struct {
	at     time.Time
	offset int64
	who    int // the index of the process
}

// timeline holds the deliveries of all processes of a group, by partition.
type timeline [][]delivery

// sort orders each partition's deliveries by time. They can be out of order because the journals are read one by one.
func (t timeline) sort() {
	for _, all := range t {
		slices.SortStableFunc(all, func(a, b delivery) int { return a.at.Compare(b.at) })
	}
}

// unsorted is how far out of order deliveries can be before sort is called.
const unsorted = time.Second

// span is a period of time.
type span struct{ from, to time.Time }

func (s span) has(t time.Time) bool { return t.After(s.from) && !t.After(s.to) }

// newest returns the last delivery of a partition up to the given time.
func (t timeline) newest(partition int, at time.Time) (delivery, bool) {
	for _, h := range slices.Backward(t[partition]) {
		if !h.at.After(at) {
			return h, true
		}
	}
	return delivery{}, false
}

// longest returns the longest gap in s between two messages of one partition, or between its last
// message and the end of s. If which is not nil, it selects the partitions.
func (t timeline) longest(s span, which func(partition int) bool) (gap time.Duration) {
	for p := range t {
		if which == nil || which(p) {
			for _, g := range t.gaps(p, s) {
				gap = max(gap, g.to.Sub(g.from))
			}
		}
	}
	return gap
}

// worst is like longest, but returns the partition and the span of that gap.
func (t timeline) worst(s span, which func(partition int) bool) (partition int, gap span) {
	for p := range t {
		if which == nil || which(p) {
			for _, g := range t.gaps(p, s) {
				if g.to.Sub(g.from) > gap.to.Sub(gap.from) {
					partition, gap = p, g
				}
			}
		}
	}
	return partition, gap
}

// gaps returns a partition's periods without a message that end in s, and the one that lasts until the end of s.
func (t timeline) gaps(partition int, s span) (gaps []span) {
	last := s.from
	if h, ok := t.newest(partition, s.from); ok && s.from.Sub(h.at) < time.Minute {
		last = h.at
	}
	for _, h := range t[partition] {
		if s.has(h.at) {
			gaps = append(gaps, span{last, h.at})
			last = h.at
		}
	}
	return append(gaps, span{last, s.to})
}

// stayed reports whether a partition had the same owner throughout s.
func (t timeline) stayed(partition int, s span) bool {
	before, ok := t.newest(partition, s.from)
	if !ok {
		return false
	}
	for _, h := range slices.Backward(t[partition]) {
		if s.from.Sub(h.at) > unsorted {
			break
		}
		if s.has(h.at) && h.who != before.who {
			return false
		}
	}
	return true
}

// settled returns the time in s from which every partition keeps its owner and has no gap longer than
// pause. It returns the zero time if some partition has not resumed by the end of s.
func (t timeline) settled(s span, pause time.Duration) (at time.Time) {
	at = s.from
	for p, all := range t {
		owner, known := 0, false
		if h, ok := t.newest(p, s.from); ok {
			owner, known = h.who, true
		}
		for _, h := range all {
			if s.has(h.at) && (!known || h.who != owner) {
				owner, known = h.who, true
				at = later(at, h.at)
			}
		}
		for _, g := range t.gaps(p, s) {
			switch long := g.to.Sub(g.from) > pause; {
			case long && g.to.Equal(s.to):
				return time.Time{}
			case long:
				at = later(at, g.to)
			}
		}
	}
	return at
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// owners returns, for each process, the number of partitions whose newest message it received.
func (t timeline) owners(processes int, at time.Time) []int {
	n := make([]int, processes)
	for p := range t {
		if h, ok := t.newest(p, at); ok {
			n[h.who]++
		}
	}
	return n
}

// even reports whether the partition counts of the live processes differ by at most one, and no other
// process has a partition.
func even(owners []int, living []bool) bool {
	least, most := 1<<30, 0
	for i, n := range owners {
		switch {
		case !living[i] && n > 0:
			return false
		case living[i]:
			least, most = min(least, n), max(most, n)
		}
	}
	return most-least <= 1
}

// handover is the move of one partition from one process to another.
type handover struct {
	to      int
	at      time.Time // of the first message at the new owner
	took    time.Duration
	skipped int64 // messages that no process received; negative if some were redelivered
}

// handovers lists the moves of a partition.
func (t timeline) handovers(partition int) (moves []handover) {
	all := t[partition]
	for i := 1; i < len(all); i++ {
		if a, b := all[i-1], all[i]; a.who != b.who {
			moves = append(moves, handover{b.who, b.at, b.at.Sub(a.at), b.offset - a.offset - 1})
		}
	}
	return moves
}

// between returns the times between two messages of a partition at the same owner, in ms. They show the
// machine's delays without any handover.
func (t timeline) between(partition int) (gaps []float64) {
	all := t[partition]
	for i := 1; i < len(all); i++ {
		if a, b := all[i-1], all[i]; a.who == b.who {
			gaps = append(gaps, float64(b.at.Sub(a.at).Nanoseconds())/1e6)
		}
	}
	return gaps
}

// quantile returns the smallest value that a fraction q of the values does not exceed. q is from 0 to 1.
func quantile(values []float64, q float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	i := int(q*float64(len(sorted))+0.999999) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}
