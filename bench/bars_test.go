package main

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// round returns the results of one benchmark round of a million messages. cpu holds the CPU seconds
// that each client used.
func round(cpu map[string]float64) map[string]result {
	all := map[string]result{}
	for mode, v := range cpu {
		all[mode] = result{Mode: mode, Messages: 1e6, CPU: v, Seconds: 2 * v, RSS: 100 * v, Allocs: 1e4}
	}
	return all
}

func TestBenchmarkRatiosCompareClientsWithinTheSameRound(t *testing.T) {
	rs := readings{Rounds: []map[string]result{
		round(map[string]float64{"a": 1, "b": 2, "c": 4}),
		round(map[string]float64{"a": 10, "b": 20, "c": 5}), // in this round, the machine was slow while a and b ran, but not while c did
		round(map[string]float64{"a": 1, "b": 4}),
		round(map[string]float64{"b": 1}),
	}}
	assert.Equal(t, []float64{0.5, 0.5, 0.25}, rs.ratios(cpuPerMillion, "a", "b"))
	assert.Equal(t, []float64{0.5, 2, 0.25}, rs.ratios(cpuPerMillion, "a", "b", "c"), "the ratio must use the best other client of each round")
	assert.Equal(t, []float64{0.5, 2, 0.25}, rs.ratios(cpuPerMillion, "a", "c", "b"))
	assert.Equal(t, []float64{2, 2, 4}, rs.ratios(rate, "a", "b"))
	assert.Equal(t, []float64{1, 10, 1}, rs.values(cpuPerMillion, "a"))
	assert.Empty(t, rs.ratios(cpuPerMillion, "a", "nobody"))
}

func TestMedianAndMaximumOfSamplesAreCorrectOrNaNIfEmpty(t *testing.T) {
	assert.Equal(t, 3.0, median([]float64{9, 1, 3}))
	assert.Equal(t, 2.5, median([]float64{2, 9, 3, 1}))
	assert.True(t, math.IsNaN(median(nil)))
	assert.Equal(t, 4.0, largest([]float64{1, 4, 2}))
	assert.True(t, math.IsNaN(largest(nil)))
}

func TestOffsetChecksumDetectsMissingAndRepeatedMessages(t *testing.T) {
	const n = 80
	type message struct {
		partition int32
		offset    int64
	}
	read := func(change func([]message) []message) result {
		var all []message
		for p := range int32(partitions) {
			for o := range int64(n / partitions) {
				all = append(all, message{p, o})
			}
		}
		*total = n + 2 // so that the handler never sees the expected number of messages
		var s sink
		for _, m := range change(all) {
			s.add([]byte("value"), m.partition, m.offset)
		}
		return result{Messages: s.n, Sum: s.sum}
	}
	for name, change := range map[string]func([]message) []message{
		"one missing":                 func(ms []message) []message { return ms[:len(ms)-1] },
		"one replaced by a duplicate": func(ms []message) []message { ms[4] = ms[5]; return ms },
		"one in the wrong partition":  func(ms []message) []message { ms[4].partition = 1; return ms },
		"one duplicated":              func(ms []message) []message { return append(ms, ms[0]) },
		"an offset skipped":           func(ms []message) []message { ms[9].offset++; return ms },
	} {
		assert.Error(t, checkAllRead(read(change), content{N: n}), name)
	}
	assert.NoError(t, checkAllRead(read(func(ms []message) []message { return ms }), content{N: n}))
	assert.NoError(t, checkAllRead(read(func(ms []message) []message {
		ms[3], ms[70] = ms[70], ms[3]
		return ms
	}), content{N: n}), "the order of the messages must not matter")
}

func (b bar) line(v float64) string {
	b.value = func(measured) float64 { return v }
	line, met := b.evaluate(measured{})
	return line + map[bool]string{true: " met", false: " missed"}[met]
}

func TestBenchmarkTargetIsMetExactlyAtItsLimit(t *testing.T) {
	most := bar{name: "x", unit: "ratio", limit: 0.85}
	assert.Equal(t, "bar x 0.850 ratio limit<=0.850 met", most.line(0.85))
	assert.Equal(t, "bar x 0.930 ratio limit<=0.850 missed", most.line(0.93))
	assert.True(t, strings.HasSuffix(most.line(0.8501), " missed"))
	least := bar{name: "y", unit: "per_s", limit: 1_000_000, least: true}
	assert.Equal(t, "bar y 1000000 per_s limit>=1000000 met", least.line(1_000_000))
	assert.Equal(t, "bar y 999999 per_s limit>=1000000 missed", least.line(999_999.4))
}

func TestBenchmarkReportListsAndCountsMetAndMissedTargets(t *testing.T) {
	all := round(map[string]float64{
		"marshal-batches": 0.7, "marshal-fetch": 0.9, "marshal-messages": 0.8, "marshal-channel": 0.8,
		"franz-group": 1, "sarama-group": 1, "kafkago-reader": 4,
	})
	m := measured{
		Topics:   []readings{{Name: "100b", Rounds: []map[string]result{all, all, all}}},
		Own:      figures{"BenchmarkCommit/InOrder/1": {"ns/op": {50, 70, 40}, "allocs/op": {0, 0, 1}}},
		Released: figures{"BenchmarkCommit/InOrder/1": {"ns/op": {40, 70, 36}}},
	}
	text, missed := verdicts(m, false)
	assert.Equal(t, strings.Join([]string{
		"bar cpu_batches_100b 0.700 ratio limit<=0.700 met",
		"bar cpu_fetch_100b 0.900 ratio limit<=0.850 missed",
		"bar cpu_messages_100b 0.800 ratio limit<=0.850 met",
		"bar cpu_channel_100b 0.800 ratio limit<=0.800 met",
		"bar rate_batches_100b_franz 1.429 ratio limit>=1.400 met",
		"bar rate_batches_100b_sarama 1.429 ratio limit>=3 missed",
		"bar rate_batches_100b_kafkago 5.714 ratio limit>=5 met",
		"bar allocs_batches 0.0100 per_record limit<=0.0200 met",
		"bar allocs_messages 0.0100 per_record limit<=0.0200 met",
		"bar allocs_channel 0.0100 per_record limit<=0.0500 met",
		"bar rss_100b 0.900 ratio limit<=1.300 met",
		"bar rss_above_max 26 MiB limit<=48 met",
		"bar commit_1_to_release 1.111 ratio limit<=1.150 met",
		"bar commit_allocs 1 per_commit limit<=0 missed",
	}, "\n")+"\nbars: 11 met, 3 missed, 0 not judged, 80 not measured\n", text)
	assert.Equal(t, 3, missed)
}

func TestQuickBenchmarkRunPrintsP99LatencyButDoesNotCheckItsTarget(t *testing.T) {
	m := measured{
		Topics: []readings{{
			Name: "tail_200", Modes: []string{"marshal-channel", "franz-group"},
			Rounds: []map[string]result{{"marshal-channel": {Messages: 1, CPU: 1, P50: 2, P99: 6}, "franz-group": {Messages: 1, CPU: 2, P50: 1, P99: 2}}},
		}},
		Own: figures{"BenchmarkHandover": {"p99_ms": {50}}},
	}
	text, missed := verdicts(m, true)
	assert.Contains(t, text, "bar latency_p99_tail_200 3 ratio limit<=1.100 not judged\n")
	assert.Equal(t, 1, missed, "the median still counts")
	_, missed = verdicts(m, false)
	assert.Equal(t, 3, missed)
}

func TestTopicsFlagSelectsWorkloads(t *testing.T) {
	defer func(names string, short bool) { *topics, *quick = names, short }(*topics, *quick)
	*topics, *quick = "1k,run,micro", true
	require.NoError(t, checkSelection())
	assert.Len(t, contents(), 1, "a quick run includes 1k if it is named")
	assert.Len(t, keyedContents(), 7)
	assert.Empty(t, liveContents())
	*topics = ""
	assert.False(t, slices.ContainsFunc(keyedContents(), content.comparesOptions), "the options run only if they are named")
	*topics = optionsSection
	require.NotEmpty(t, keyedContents())
	for _, c := range keyedContents() {
		for _, mode := range c.Modes {
			assert.Contains(t, modes, mode)
		}
	}
	*topics = "run,tail_5000"
	assert.ErrorContains(t, checkSelection(), "tail_5000")
}

func TestBenchmarkOutputIsParsedIntoFigures(t *testing.T) {
	f := figures{}
	require.Len(t, f.read(`goos: linux
BenchmarkCommit/InOrder/1-2         	 2003440	       164.0 ns/op	        38.49 cpu-ns/op	       0 B/op	       0 allocs/op
BenchmarkCommit/InOrder/1-2         	 6646471	        57.69 ns/op	        36.15 cpu-ns/op	       0 B/op	       0 allocs/op
BenchmarkHandover-2   	       1	       350.8 control_max_ms	         1.388 p50_ms
--- BENCH: BenchmarkHandover-2
PASS
`), 3)
	assert.Equal(t, []float64{164, 57.69}, f["BenchmarkCommit/InOrder/1"]["ns/op"])
	assert.Equal(t, []float64{1.388}, f["BenchmarkHandover"]["p50_ms"])
	assert.Len(t, f.read("BenchmarkReplay   \t  10\t 679000 records/s"), 1, "with one processor a name has no suffix")
	assert.Equal(t, []float64{679000}, f["BenchmarkReplay"]["records/s"])
}
