package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// bar is a threshold: a figure, and the limit that it must meet.
type bar struct {
	name, unit string
	limit      float64
	least      bool // the limit is a minimum; otherwise it is a maximum
	noisy      bool // a quick run has too few samples for a verdict
	value      func(m measured) float64
	toFloor    func(m measured) float64 // if set, the bar is also met when this ratio is within floorMargin
}

// evaluate returns the bar's line without the verdict, and reports whether the bar is met. The line is
// empty if the figure was not measured.
func (b bar) evaluate(m measured) (line string, met bool) {
	v := b.value(m)
	if math.IsNaN(v) {
		return "", false
	}
	sign, met := "<=", v <= b.limit
	if b.least {
		sign, met = ">=", v >= b.limit
	}
	line = fmt.Sprintf("bar %s %s %s limit%s%s", b.name, digits(v), b.unit, sign, digits(b.limit))
	if b.toFloor != nil {
		ratio := b.toFloor(m)
		line += fmt.Sprintf(" or %s of_floor limit<=%s", digits(ratio), digits(floorMargin))
		met = met || ratio <= floorMargin
	}
	return line, met
}

// maxSlowdown limits a time that depends on the machine, in proportion to the last release's.
const maxSlowdown = 1.15

// digits formats a figure with enough digits that one just beyond its limit does not look equal to the limit.
func digits(v float64) string {
	switch {
	case v == math.Trunc(v):
		return fmt.Sprintf("%.0f", v)
	case math.Abs(v) >= 1000:
		return fmt.Sprintf("%.0f", v)
	case math.Abs(v) < 0.1:
		return fmt.Sprintf("%.4f", v)
	}
	return fmt.Sprintf("%.3f", v)
}

// verdicts returns a line for each bar that was measured, then a line that counts them.
func verdicts(m measured, quick bool) (text string, missed int) {
	lines, count := evaluateAll(m, quick)
	return lines + fmt.Sprintf("bars: %d met, %d missed, %d not judged, %d not measured\n",
		count["met"], count["missed"], count["not judged"], count["not measured"]), count["missed"]
}

// evaluateAll returns a line for each bar that was measured, and the number of bars with each verdict.
func evaluateAll(m measured, quick bool) (lines string, count map[string]int) {
	var out strings.Builder
	count = map[string]int{}
	for _, b := range bars() {
		line, met := b.evaluate(m)
		verdict := "missed"
		switch {
		case line == "":
			count["not measured"]++
			continue
		case quick && b.noisy:
			verdict = "not judged"
		case met:
			verdict = "met"
		}
		count[verdict]++
		fmt.Fprintln(&out, line, verdict)
	}
	return out.String(), count
}

// printVerdicts prints the bars of one workload, as soon as it has been measured.
func (rs readings) printVerdicts() {
	lines, _ := evaluateAll(measured{Topics: []readings{rs}}, *quick)
	for line := range strings.Lines(lines) {
		fmt.Print(rs.Name, ": ", line)
	}
}

var (
	peers = []string{"franz-group", "sarama-group", "kafkago-reader"}
	ours  = []string{"marshal-batches", "marshal-fetch", "marshal-messages", "marshal-channel"}
)

// maxBuffered is the MaxBufferedBytes of the measured consumers, in MiB. They use the default.
const maxBuffered = 64

func bars() []bar {
	cpu := func(name string, limit float64, topic, mode string, peers ...string) bar {
		return bar{name: "cpu_" + name, unit: "ratio", limit: limit, value: func(m measured) float64 { return median(m.topic(topic).ratios(cpuPerMillion, mode, peers...)) }}
	}
	faster := func(name string, limit float64, peer string) bar {
		return bar{name: "rate_batches_100b_" + name, unit: "ratio", limit: limit, least: true, value: func(m measured) float64 { return median(m.topic("100b").ratios(rate, "marshal-batches", peer)) }}
	}
	per := func(name string, limit float64) bar {
		return bar{name: "allocs_" + name, unit: "per_record", limit: limit, value: func(m measured) float64 { return median(m.topic("100b").values(allocs, "marshal-"+name)) }}
	}
	own := func(name, unit string, limit float64, of func([]float64) float64, benchmark, figure string) bar {
		return bar{name: name, unit: unit, limit: limit, value: func(m measured) float64 { return of(m.Own[benchmark][figure]) }}
	}
	bs := []bar{
		cpu("batches_100b", 0.70, "100b", "marshal-batches", "franz-group"),
		cpu("fetch_100b", 0.85, "100b", "marshal-fetch", "franz-group"),
		cpu("messages_100b", 0.85, "100b", "marshal-messages", "franz-group"),
		cpu("channel_100b", 0.80, "100b", "marshal-channel", "sarama-group"),
		cpu("reader_100b", 0.35, "100b", "marshal-reader", "kafkago-partition"),
	}
	for _, codec := range []string{"lz4", "zstd", "snappy", "gzip"} {
		bs = append(bs, cpu("batches_100b_"+codec, 0.85, "100b_"+codec, "marshal-batches", "franz-group"))
	}
	for _, topic := range []string{"1k", "1k_lz4", "1k_zstd", "1k_snappy", "1k_gzip"} {
		bs = append(bs, cpu("batches_"+topic, 1.1, topic, "marshal-batches", peers...))
	}
	bs = slices.Concat(bs, workerBars(), runBars(), batchBars(), onceBars(), forwardBars(), liveBars(), callBars(), backlogBars())
	toRelease := func(name, benchmark string) bar {
		return bar{name: name + "_to_release", unit: "ratio", limit: maxSlowdown, value: func(m measured) float64 { return m.toRelease(benchmark) }}
	}
	handoverP99 := own("handover_p99_ms_embedded", "ms", 20, median, "BenchmarkHandover", "p99_ms")
	handoverP99.noisy = true
	return append(bs,
		faster("franz", 1.4, "franz-group"), faster("sarama", 3, "sarama-group"), faster("kafkago", 5, "kafkago-reader"),
		per("batches", 0.02), per("messages", 0.02), per("channel", 0.05),
		bar{name: "rss_100b", unit: "ratio", limit: 1.3, value: func(m measured) float64 {
			return worst(m.topic("100b"), func(rs readings, mode string) float64 { return median(rs.ratios(rss, mode, "franz-group")) })
		}},
		bar{name: "rss_above_max", unit: "MiB", limit: 48, value: func(m measured) float64 {
			above := math.NaN()
			for _, rs := range m.Topics {
				above = larger(above, worst(rs, func(rs readings, mode string) float64 { return median(rs.values(rss, mode)) - maxBuffered }))
			}
			return above
		}},
		toRelease("commit_1", "BenchmarkCommit/InOrder/1"),
		toRelease("commit_8", "BenchmarkCommit/InOrder/8"),
		bar{name: "commit_allocs", unit: "per_commit", value: func(m measured) float64 {
			return larger(largest(m.Own["BenchmarkCommit/InOrder/1"]["allocs/op"]), largest(m.Own["BenchmarkCommit/InOrder/8"]["allocs/op"]))
		}},
		own("handover_p50_ms_embedded", "ms", 2, median, "BenchmarkHandover", "p50_ms"),
		handoverP99,
		toRelease("replay", "BenchmarkReplay"),
		own("replay_allocs", "per_record", 0, largest, "BenchmarkReplay", "allocs/op"),
	)
}

// runBars returns the thresholds for Consumer.Run.
func runBars() []bar {
	ratio := func(of func(result) float64, topic, peer string) func(measured) float64 {
		return func(m measured) float64 { return median(m.topic(topic).ratios(of, "marshal-run", peer)) }
	}
	return []bar{
		{name: "run_efficiency", unit: "ratio", limit: 0.90, least: true, value: ratio(handlerRate, "run_10ms", "no-kafka")},
		{name: "cpu_run_noop", unit: "ratio", limit: 1.25, value: ratio(cpuPerMillion, "run_noop", "franz-pool")},
		{name: "allocs_run", unit: "per_record", limit: 2, value: func(m measured) float64 {
			return median(m.topic("run_noop").values(allocs, "marshal-run"))
		}},
		{name: "cpu_run_confluent", unit: "ratio", limit: 0.1, value: ratio(cpuPerMillion, "run_noop", jvmMode)},
		{name: "rate_run_noop_confluent", unit: "ratio", limit: 1, least: true, value: ratio(handlerRate, "run_noop", jvmMode)},
		{name: "rate_run_10ms_confluent", unit: "ratio", limit: 1, least: true, value: ratio(handlerRate, "run_10ms", jvmMode)},
	}
}

// batchBars returns the thresholds for Consumer.RunBatch.
func batchBars() []bar {
	ratio := func(of func(result) float64, topic, peer string) func(measured) float64 {
		return func(m measured) float64 { return median(m.topic(topic).ratios(of, "marshal-run-batch", peer)) }
	}
	return []bar{
		{name: "cpu_run_batch", unit: "ratio", limit: 1.1, value: ratio(cpuPerMillion, "batch_noop", "franz-group")},
		{name: "rate_run_batch", unit: "ratio", limit: 2, least: true, value: ratio(handlerRate, "batch_20ms", "franz-writers")},
	}
}

// worst returns the largest value among Marshal's modes.
func worst(rs readings, of func(rs readings, mode string) float64) float64 {
	w := math.NaN()
	for _, mode := range ours {
		w = larger(w, of(rs, mode))
	}
	return w
}

// topic returns the readings of a topic, which are empty if it was not measured.
func (m measured) topic(name string) readings {
	i := slices.IndexFunc(m.Topics, func(rs readings) bool { return rs.Name == name })
	if i < 0 {
		return readings{}
	}
	return m.Topics[i]
}
