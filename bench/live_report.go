package main

import (
	"fmt"
	"strings"
)

// floorMargin is how far above the floor's CPU a tail workload may be instead of meeting its ratio.
const floorMargin = 1.15

// liveBars returns the thresholds of the live workloads.
func liveBars() (bars []bar) {
	ratio := func(figure string, of func(result) float64, name string, limit float64) bar {
		return bar{name: figure + "_" + name, unit: "ratio", limit: limit, noisy: figure == "latency_p99", value: func(m measured) float64 { return m.topic(name).toPeer(of) }}
	}
	for _, name := range []string{"tail_200", "tail_5k", "tail_5k_500p", "tail_2k_pool"} {
		cpu := ratio("cpu", cpuPerMillion, name, 0.85)
		cpu.toFloor = func(m measured) float64 {
			return median(m.topic(name).ratios(cpuPerMillion, "marshal-channel", "floor"))
		}
		bars = append(bars, cpu, ratio("latency_p50", p50, name, 1.1), ratio("latency_p99", p99, name, 1.1))
	}
	for _, name := range []string{"backlog_secure", "batches_secure"} {
		faster := ratio("rate", handlerRate, name, 1)
		faster.least = true
		bars = append(bars, ratio("cpu", cpuPerMillion, name, 1.15), faster)
	}
	return append(bars,
		ratio("cpu", cpuPerMillion, "backlog_pool", 1.15), ratio("cpu", cpuPerMillion, "tail_5k_run", 1),
		ratio("cpu", cpuPerMillion, "tail_5k_secure", 1.15), ratio("latency_p50", p50, "tail_5k_secure", 1.1), ratio("latency_p99", p99, "tail_5k_secure", 1),
		bar{name: "turn_wait", unit: "s", limit: 2, value: func(m measured) float64 { return largest(m.topic("turn_wait").values(wait, "marshal-channel")) }},
	)
}

// toPeer returns the median ratio of a live workload's first mode to its second, or NaN.
func (rs readings) toPeer(of func(result) float64) float64 {
	if len(rs.Modes) < 2 {
		return median(nil)
	}
	return median(rs.ratios(of, rs.Modes[0], rs.Modes[1]))
}

// liveTable has a row for each live workload that has peers. It is empty if there are none.
func liveTable(all []readings) string {
	const columns = 5
	var rows strings.Builder
	for _, rs := range all {
		if !rs.live() || len(rs.Modes) < 2 {
			continue
		}
		cells := make([]string, columns)
		for i, mode := range rs.Modes {
			mid := func(of func(result) float64) float64 { return median(rs.values(of, mode)) }
			cells[i] = brief(mid(cpuPerMillion))
			if rs.Rate == 0 {
				cells[i] += fmt.Sprintf(" (%.0fk/s)", mid(handlerRate)/1e3)
			} else if mode != "floor" {
				cells[i] += fmt.Sprintf(" (%.2f, %.1f)", mid(p50), mid(p99))
			}
		}
		fmt.Fprintf(&rows, "| %s | %s |\n", rs.Name, strings.Join(cells, " | "))
	}
	if rows.Len() == 0 {
		return ""
	}
	return "CPU µs per message (p50 and p99 latency in ms, or the rate):\n\n| workload | Marshal | franz-go | sarama | kafka-go | floor |\n|---|" +
		strings.Repeat("---:|", columns) + "\n" + rows.String()
}

// brief formats a figure with no more digits than a measurement supports.
func brief(v float64) string {
	if v >= 10 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.2f", v)
}
