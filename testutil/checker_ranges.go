package testutil

import (
	"math"
	"slices"
)

// concurrent reports whether the process logged that it uses Run or RunBatch, which start messages out
// of offset order.
func (l *ProcessLog) concurrent() bool {
	return slices.ContainsFunc(l.Happenings, func(h Happening) bool { return h.What == Concurrent && h.Process == l.Process })
}

// uncovered returns the offsets that the commits of claim x may not cover, because they lie at or above
// its first unfinished message. done holds the offsets that x finished, and later holds the claims
// after x.
func (j *checker) uncovered(x *claim, later []*claim, done spans) spans {
	open := x.offsets.without(done)
	if x.by.concurrent() { // messages that x queued but never started appear only in later claims
		for _, y := range later {
			open = open.or(y.offsets.without(x.offsets))
		}
	}
	if len(open) == 0 || j.FinishedRanges {
		return nil
	}
	return setOf(Span{open[0].From, math.MaxInt64})
}
