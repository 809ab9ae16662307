package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestScaleCommandPrintsEveryMeasurementForTinyGroups(t *testing.T) {
	var out strings.Builder
	require.Equal(t, 0, run([]string{"-grid", "tiny"}, &out), out.String())
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	last := lines[len(lines)-1]
	for _, name := range []string{"beat_bytes_idle=", "records_per_member_beat=", "converge_cold=", "converge_died=", "evicted_alive=0", "once_records_per_s_10="} {
		assert.Contains(t, last, name)
	}
	for _, text := range []string{"| cold start |", "| a tenth dies |", "| deploy with grace |", "| 20 | 200 | 10 |"} {
		assert.Contains(t, out.String(), text)
	}
	assert.NotContains(t, out.String(), "exceeds the protocol's limits")
}

func TestScaleResultsAreTheSameForTheSameSeed(t *testing.T) {
	simulated := func(seed uint64) []int64 {
		f := runRealGroup(groupSize{10, 100, 2}, seed)
		var all []int64
		for _, x := range []phaseResult{f.cold, f.idle, f.died, f.restarted, f.graceDeploy, f.deploy} {
			all = append(all, int64(x.took), x.records, x.beats, x.bytes, x.moves)
		}
		return all
	}
	assert.Equal(t, simulated(1), simulated(1))
	assert.NotEqual(t, simulated(1), simulated(2))
}

func TestIdleMemberWritesOneSmallRecordPerHeartbeatInterval(t *testing.T) {
	f := runRealGroup(groupSize{10, 100, 1}, 3)
	assert.Zero(t, f.idle.records)
	assert.InDelta(t, 1, f.idleRate(), 0.05)
	assert.Less(t, f.idleRecordBytes(), float64(heartbeatBytesLimit))
	assert.Zero(t, f.evictedAlive)
	for _, x := range []phaseResult{f.cold, f.died, f.restarted, f.graceDeploy, f.deploy} {
		assert.Positive(t, x.took)
	}
	assert.GreaterOrEqual(t, f.died.took, ttl-heartbeat-heartbeat/10, "no member may be evicted until a TTL after its last heartbeat")
	assert.Zero(t, f.graceDeploy.moves, "a worker that restarts within the grace period must get its own partitions back")
}

func TestScaleSummaryReportsEachExceededLimit(t *testing.T) {
	good := func() *results {
		return &results{
			scriptedGroups: []scriptedResult{
				{groupSize: groupSize{10, 100_000, 1}, world: 100_000 * (partitionBytesLimit - 1)},
			},
			slowdowns:  map[string]float64{"plan": maxSlowdown},
			loads:      []loadResult{{ranks: 24, bytes: loadBytesLimit}},
			realGroups: []realResult{{members: 1, idle: phaseResult{took: 10 * heartbeat, beats: 10, bytes: 1000}}},
		}
	}
	line, ok := good().summary()
	require.True(t, ok, line)
	for name, spoil := range map[string]func(*results){
		"plan_to_release":         func(r *results) { r.slowdowns["plan"] += 0.01 },
		"load_bytes_ratio_24":     func(r *results) { r.loads[0].bytes += 0.01 },
		"bytes_per_key":           func(r *results) { r.scriptedGroups[0].world = 100_000 * partitionBytesLimit },
		"beat_bytes_idle":         func(r *results) { r.realGroups[0].idle.bytes = 10 * heartbeatBytesLimit },
		"records_per_member_beat": func(r *results) { r.realGroups[0].idle.records = 1 },
		"never_converged":         func(r *results) { r.realGroups[0].deploy.took = -1 },
		"evicted_alive":           func(r *results) { r.realGroups[0].evictedAlive = 1 },
	} {
		r := good()
		spoil(r)
		line, ok := r.summary()
		assert.False(t, ok, name)
		assert.Regexp(t, name+`=[^ ]*\(missed\)`, line)
	}
}

func TestTimingComparisonUsesTheShortestTimeOfEachVersion(t *testing.T) {
	var order string
	version := func(name string, times ...float64) func() (timings, error) {
		return func() (timings, error) {
			ns := times[min(strings.Count(order, name), len(times)-1)]
			order += name
			return timings{"plan": ns}, nil
		}
	}
	ratios, err := compareTimings(version("c", 400, 300, 110, 1), version("r", 200, 100, 500), io.Discard)
	require.NoError(t, err)
	assert.Equal(t, map[string]float64{"plan": 1.1}, ratios)
	assert.Equal(t, "crrccr", order)

	order = ""
	ratios, err = compareTimings(version("c", 120), version("r", 100), io.Discard)
	require.NoError(t, err)
	assert.Equal(t, map[string]float64{"plan": 1.2}, ratios)
	assert.Len(t, order, 2*maxTimingRounds)

	_, err = compareTimings(func() (timings, error) { return nil, nil }, version("r", 100), io.Discard)
	assert.ErrorContains(t, err, "plan")
	assert.Equal(t, timings{"apply": 310, "plan": 2e6}, parseTimings("cpu: 1 2 GHz\nBenchmarkTimings-2 \t 1\t 310.0 apply\t 2000000 plan\nPASS\n"))
}

func TestGridFlagAcceptsAGroupSizeAndRejectsInvalidOnes(t *testing.T) {
	g, err := parseGrid("30x300x3")
	require.NoError(t, err)
	assert.Equal(t, []groupSize{{30, 300, 3}}, g.realGroups)
	for _, bad := range []string{"", "large", "2x10x1", "20x10x1", "10x100x3"} {
		_, err := parseGrid(bad)
		assert.Error(t, err, bad)
	}
}
