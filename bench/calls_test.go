package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestScalingTargetComparesWithTheBestMeasuredRateAtALowerConcurrency(t *testing.T) {
	var m measured
	cpu := map[string]float64{"calls_250": 2, "calls_5000": 4, "calls_20000": 2.5} // round derives the rates from it
	for _, c := range callContents() {
		if used, ok := cpu[c.Name]; ok {
			m.Topics = append(m.Topics, readings{c, []map[string]result{round(map[string]float64{"marshal-run": used, untrackedMode: 2})}})
		}
	}
	text, _ := verdicts(m, false)
	assert.Contains(t, text, "bar scaling_calls_5000 0.500 ratio limit>=0.950 missed\n")
	assert.Contains(t, text, `
bar rate_calls_20000 0.800 ratio limit>=0.700 met
bar cpu_calls_20000 1.250 ratio limit<=1.500 met
bar scaling_calls_20000 0.800 ratio limit>=0.950 missed
`)
	assert.NotContains(t, text, "calls_1000")
}
