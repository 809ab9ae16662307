package main

import (
	"fmt"
	"math"
	"time"
)

// callCounts are the concurrencies of the calls workloads, in ascending order.
var callCounts = []int{250, 1000, 5000, 20_000}

func callsName(n int) string { return fmt.Sprint("calls_", n) }

// callContents returns a backlog for each number of concurrent handler calls of 10 ms. It lasts about four seconds,
// unless the processors are the limit.
func callContents() (cs []content) {
	for _, n := range callCounts {
		cs = append(cs, content{
			Name: callsName(n), Partitions: 8, N: min(400*int64(n), 2_000_000), Workers: n, Delay: 10 * time.Millisecond,
			Modes: []string{"marshal-run", untrackedMode}, onlyNamed: true,
		})
	}
	return cs
}

// callBars returns the thresholds of the calls workloads.
func callBars() (bars []bar) {
	for i, n := range callCounts {
		name := callsName(n)
		toPeer := func(of func(result) float64) func(measured) float64 {
			return func(m measured) float64 { return m.topic(name).toPeer(of) }
		}
		bars = append(bars,
			bar{name: "rate_" + name, unit: "ratio", limit: 0.7, least: true, value: toPeer(handlerRate)},
			bar{name: "cpu_" + name, unit: "ratio", limit: 1.5, value: toPeer(cpuPerMillion)},
		)
		if i > 0 {
			bars = append(bars, bar{name: "scaling_" + name, unit: "ratio", limit: 0.95, least: true, value: func(m measured) float64 {
				return m.callRate(n) / m.bestCallRate(callCounts[:i])
			}})
		}
	}
	return bars
}

// callRate returns Marshal's median rate with n concurrent calls, or NaN if that was not measured.
func (m measured) callRate(n int) float64 {
	return median(m.topic(callsName(n)).values(handlerRate, "marshal-run"))
}

// bestCallRate returns the highest callRate of those that were measured, or NaN.
func (m measured) bestCallRate(counts []int) float64 {
	best := math.NaN()
	for _, n := range counts {
		best = larger(best, m.callRate(n))
	}
	return best
}
