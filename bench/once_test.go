package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestExactlyOnceResultsAreCheckedAgainstCPUAndRateTargets(t *testing.T) {
	topic := func(name string, cost float64) readings {
		costs := map[string]float64{"marshal-once": cost, "marshal-emit": 1, "franz-transact": 1}
		return readings{content{Name: name}, []map[string]result{round(costs)}}
	}
	m := measured{Topics: []readings{topic("once_10ms", 2), topic("once_noop", 1.2)}}
	lines, _ := evaluateAll(m, true)
	assert.Equal(t, "bar rate_once 0.500 ratio limit>=0.800 missed\n", lines, "cpu_once needs both of its topics")
	m.Topics = append(m.Topics[1:], topic("once_noop_128", 1.6))
	lines, _ = evaluateAll(m, true)
	assert.Equal(t, "bar cpu_once 1.600 ratio limit<=1.250 missed\nbar rate_once_noop 0.625 ratio limit>=0.700 missed\n", lines)
}

func TestEmitResultsAreCheckedAgainstCPUAndByteTargets(t *testing.T) {
	results := map[string]result{"marshal-zstd": {Messages: 1, CPU: 1.1, Written: 120}, "franz-zstd": {Messages: 1, CPU: 1, Written: 100}}
	lines, _ := evaluateAll(measured{Topics: []readings{{content{Name: "emit_zstd"}, []map[string]result{results}}}}, true)
	assert.Equal(t, "bar cpu_emit 1.100 ratio limit<=1.150 met\nbar bytes_emit 1.200 ratio limit<=1.100 missed\n", lines)
}

func TestEveryExactlyOnceAndEmitWorkloadIsInATable(t *testing.T) {
	var all []readings
	for _, c := range onceContents() {
		all = append(all, readings{c, []map[string]result{round(map[string]float64{c.Modes[0]: 1, c.Modes[1]: 2})}})
	}
	for _, rs := range all {
		assert.Contains(t, onceTable(all)+emitTable(all), "| "+rs.Name+" |")
	}
}
