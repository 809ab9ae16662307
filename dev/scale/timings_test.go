package main

import (
	"runtime"
	"runtime/debug"
	"strconv"
	"testing"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// BenchmarkTimings reports the times that compareTimings compares with the last release's.
func BenchmarkTimings(b *testing.B) {
	debug.SetGCPercent(400)
	runtime.LockOSThread() // CPU time is measured per thread
	defer runtime.UnlockOSThread()
	c := groupSize{1000, 10_000, 1}
	for b.Loop() {
		a := runScriptedGroup(c, 1, true)
		b.ReportMetric(float64(max(a.died.plan, a.joined.plan, a.handover.plan)), "plan")
		b.ReportMetric(float64(a.catchUp.apply), "apply")
		for _, ranks := range []int{0, 24, c.partitions} {
			g := newLoadGroup(c, ranks, 1, true)
			g.run()
			g.write(0, lease.Record{Kind: lease.KindLeave})
			g.plan()
			g.join(0)
			g.plan()
			b.ReportMetric(float64(g.result.plan), "load_plan_"+strconv.Itoa(ranks))
		}
	}
	b.ReportMetric(0, "ns/op") // suppresses the default metric
}
