package main

import (
	"fmt"
	"io"
	"time"

	"github.com/kafka-marshal/marshal/dev/sim"
)

// livenessStats sums up how quickly the runs settled, each compared with its own bounds.
type livenessStats struct {
	owned, balanced settleTimes
	moves, needed   int64
	delayed         int64
	maxMoves        int64 // the most moves in one run
}

// settleTimes holds how long each run took to recover from its faults, and which fraction of the
// allowed time that was.
type settleTimes struct {
	took  sim.Downtimes // the time taken, in ms
	share sim.Downtimes // the time taken, in thousandths of the bound
	bound sim.Downtimes // the bound, in ms
}

func (t *settleTimes) add(took, bound time.Duration) {
	t.took = append(t.took, took.Milliseconds())
	t.bound = append(t.bound, bound.Milliseconds())
	if bound > 0 {
		t.share = append(t.share, int64(1000*took/bound))
	}
}

func (t *settleTimes) print(out io.Writer, what string) {
	fmt.Fprintf(out, "sim: %s_ms p50=%d p99=%d max=%d bound_p50=%d bound_max=%d share_p50=%.2f share_p99=%.2f share_max=%.2f\n", what,
		t.took.Quantile(0.5), t.took.Quantile(0.99), t.took.Quantile(1), t.bound.Quantile(0.5), t.bound.Quantile(1),
		float64(t.share.Quantile(0.5))/1000, float64(t.share.Quantile(0.99))/1000, float64(t.share.Quantile(1))/1000)
}

func (l *livenessStats) add(live *sim.Liveness) {
	l.owned.add(live.Owned, live.OwnedBound)
	l.balanced.add(live.Balanced, live.BalancedBound)
	l.moves += live.Moves
	l.needed += live.MovesBound
	l.delayed += live.Delayed
	l.maxMoves = max(l.maxMoves, live.Moves)
}

func (l *livenessStats) print(out io.Writer) {
	l.owned.print(out, "owned")
	l.balanced.print(out, "balanced")
	fmt.Fprintf(out, "sim: moves=%d moves_bound=%d moves_max=%d delayed=%d\n", l.moves, l.needed, l.maxMoves, l.delayed)
}
