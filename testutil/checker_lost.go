package testutil

import (
	"math"
	"time"
)

// checkLost finds the messages of a partition that were never delivered, or that were left unfinished
// and will not be redelivered. It also finds delivered offsets that were never produced.
func (j *checker) checkLost(p Place, claims []*claim) {
	produced := setOf(j.Produced[p]...)
	var delivered spans
	for _, c := range claims {
		delivered = delivered.or(c.offsets)
	}
	j.v.Delivered += delivered.and(produced).count()
	for _, s := range delivered.without(produced) {
		j.v.Unknown += s.To - s.From
		j.report("unknown", p, "%v was delivered but never produced", s)
	}

	lost := produced.without(delivered)
	for _, s := range lost {
		j.report("lost", p, "%v was never delivered", s)
	}
	lose := func(more spans, format string, args ...any) {
		for _, s := range more.without(lost) {
			j.report("lost", p, format, append([]any{s}, args...)...)
		}
		lost = lost.or(more)
	}
	for _, c := range claims {
		if c.by.concurrent() { // with Run or RunBatch, the claim's lowest offsets may have been queued but never started
			continue
		}
		start := c.offsets[0].From
		passed := produced.and(setOf(Span{math.MinInt64, start})).without(j.finishedBy(p, nil, c.first))
		lose(passed, "%v was not finished when %s (token %d) began at %d", c.by.Process, c.token, start)
	}
	if n := len(claims); n > 0 && j.commits {
		left := produced.without(j.finishedBy(p, nil, math.MaxInt64)).without(claims[n-1].offsets)
		lose(left, "%v was never finished, and the last claim (%s) did not receive it", claims[n-1].by.Process)
	}
	j.v.Lost += lost.count()
}

// measureMoves records how long delivery of a partition paused at each handover and failover.
func (j *checker) measureMoves(p Place, claims []*claim) {
	for i := 1; i < len(claims); i++ {
		x, y := claims[i-1], claims[i]
		if x.by == y.by {
			continue
		}
		restart := x.by.Client != "" && x.by.Client == y.by.Client
		switch kill, freeze := j.disruptions(x, y); {
		case kill != nil:
			j.v.Failovers = append(j.v.Failovers,
				Failover{p, x.by.Process, y.by.Process, restart, y.first, time.Duration(y.first - kill.At)})
		case freeze == nil && !restart:
			j.v.Handovers = append(j.v.Handovers,
				Handover{p, x.by.Process, y.by.Process, y.first, time.Duration(y.first - x.last)})
		}
	}
}
