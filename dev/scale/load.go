package main

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// loadBytesLimit is the highest allowed ratio of the bytes that a group writes with BalanceByLoad to
// the bytes that it writes without.
const loadBytesLimit = 2.0

// loadResult is what BalanceByLoad costs and achieves in one group.
type loadResult struct {
	groupSize
	ranks         int           // each partition's message rate is proportional to 1/n, for a random n from 1 to ranks; 0 for an idle group
	plan          time.Duration // the time of the slowest assignment
	bytes         float64       // the bytes written, relative to the same group without BalanceByLoad
	before, after float64       // the busiest member's load relative to an ideal balance (see loadGroup.peak), before and after balancing
	moves         int
}

// loadGroup is a group whose members are all scripted. They hand over partitions as the computed assignment requires.
type loadGroup struct {
	*scriptedGroup
	byLoad   bool
	rates    map[lease.Key]int64 // messages per second
	meters   map[lease.Key]*meteredPartition
	planners [3]policy.Planner
	result   loadResult
}

type meteredPartition struct {
	extension.LoadReading
	meter extension.LoadMeter
}

// runLoad simulates a group from its start to its second snapshot, with and without BalanceByLoad.
func runLoad(c groupSize, ranks int, seed uint64) loadResult {
	with, without := newLoadGroup(c, ranks, seed, true), newLoadGroup(c, ranks, seed, false)
	r := &with.result
	r.before = with.peak()
	r.bytes = float64(with.run()+with.run()) / float64(without.run()+without.run())
	r.after = with.peak()
	with.write(0, lease.Record{Kind: lease.KindLeave})
	with.plan()
	with.join(0)
	with.plan()
	return *r
}

func newLoadGroup(c groupSize, ranks int, seed uint64, byLoad bool) *loadGroup {
	g := &loadGroup{scriptedGroup: newScriptedGroup(c, seed), byLoad: byLoad, rates: map[lease.Key]int64{}, meters: map[lease.Key]*meteredPartition{}}
	g.result = loadResult{groupSize: c, ranks: ranks}
	if byLoad {
		g.options = lease.BalanceByLoad
	}
	for i := range c.members {
		g.join(i)
		g.claim(i)
		g.deliver()
		g.beat(i, g.keys(i), false)
		for n := range g.keys(i) {
			g.rates[g.key(i, n)] = 100 * int64(ranks) / int64(1+g.rng.IntN(max(ranks, 1)))
			g.meters[g.key(i, n)] = new(meteredPartition)
		}
	}
	g.plan()
	return g
}

// run continues to the next snapshot, and returns the number of bytes written. With traffic, each
// member commits three offsets a second, as in runScriptedGroup.
func (g *loadGroup) run() int64 {
	start := g.shard.bytes
	every, offsets := commitInterval, 3
	if g.result.ranks == 0 {
		every, offsets = heartbeat, 0
	}
	for beat := range 4 * g.partitions / g.members {
		for i, id := range g.ids {
			if g.byLoad && beat%int(2*heartbeat/every) == 0 {
				g.report = g.measure(id)
			}
			g.beat(i, offsets, false)
		}
		for _, m := range g.plan().Moves() {
			held, _ := g.shared.log.World().Lease(m.Key)
			g.write(slices.Index(g.ids, m.From), lease.Record{Kind: lease.KindRelease, Release: lease.Release{
				Successor: m.To, Keys: []lease.ReleasedKey{{Key: m.Key, Epoch: held.Epoch}},
			}})
			g.result.moves++
		}
		g.deliver()
	}
	g.shared.log.Own(g.ids[1])
	g.beat(1, 0, true)
	g.deliver()
	for _, rec := range g.shared.log.TakeSnapshot() {
		g.shard.append(&rec)
	}
	return g.shard.bytes - start
}

// measure returns a member's report after two more heartbeat intervals of traffic with ±20% noise.
func (g *loadGroup) measure(id lease.InstanceID) string {
	var loads []extension.PartitionLoad
	for k := range g.shared.log.World().HeldBy(id) {
		m := g.meters[k]
		arrivals := g.rates[k] * int64(2*heartbeat/time.Second) * (80 + g.rng.Int64N(41)) / 100
		m.At, m.End = m.At+2*heartbeat, m.End+arrivals
		for range arrivals {
			m.Cost.Add(time.Millisecond, true)
		}
		loads = append(loads, extension.PartitionLoad{Key: k, LoadFigure: m.meter.Measure(m.LoadReading)})
	}
	return g.shared.log.Extension().LoadReport(id, loads)
}

// plan applies the pending records, computes the assignment and records how long that took. It repeats
// the computation with several planners and records the shortest time, because a busy machine only adds
// time.
func (g *loadGroup) plan() (plan *policy.Plan) {
	g.deliver()
	quickest := time.Hour
	for i := range g.planners {
		start := cpu()
		plan = g.planners[i].PlanWith(g.shared.log.World(), g.shared.log.Extension())
		quickest = min(quickest, cpu()-start)
	}
	g.result.plan = max(g.result.plan, quickest)
	return plan
}

// peak returns the busiest member's load divided by a lower bound on it. That bound is the members'
// mean load, or the load of the busiest partition if that is higher.
func (g *loadGroup) peak() float64 {
	var total, largest, highest int64
	for _, id := range g.ids {
		var load int64
		for k := range g.shared.log.World().HeldBy(id) {
			load, largest = load+g.rates[k], max(largest, g.rates[k])
		}
		total, highest = total+load, max(highest, load)
	}
	return float64(highest) / float64(max(largest, total/int64(g.members), 1))
}

func printLoads(out io.Writer, loads []loadResult) {
	fmt.Fprint(out, "\nBalanceByLoad, with rates of 1/rank (0 ranks: idle)\n\n")
	row(out, "members", "partitions", "ranks", "slowest plan, ms", "bytes ÷ without", "peak ÷ lower bound: before", "after", "moves")
	separatorRow(out, 8)
	for _, l := range loads {
		row(out, num(l.members), num(l.partitions), num(l.ranks), ms(l.plan),
			fmt.Sprintf("%.2f", l.bytes), fmt.Sprintf("%.2f", l.before), fmt.Sprintf("%.2f", l.after), num(l.moves))
	}
}
