package main

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestFranzGoBaselineFillsBatchesAcrossPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		polls := make(chan []*kgo.Record, 3)
		for _, n := range []int{1700, 200, 1300} {
			polls <- make([]*kgo.Record, n)
		}
		time.AfterFunc(2*batchWait, func() { close(polls) })
		var sizes []int
		inBatches(polls, func(batch []*kgo.Record) { sizes = append(sizes, len(batch)) })
		assert.Equal(t, []int{1000, 1000, 1000, 200}, sizes)
	})
}

func TestRunBatchResultsAreCheckedAgainstCPUAndRateTargets(t *testing.T) {
	rounds := []map[string]result{round(map[string]float64{"marshal-run-batch": 1.2, "franz-group": 1, "franz-writers": 3})}
	m := measured{Topics: []readings{{content{Name: "batch_noop"}, rounds}, {content{Name: "batch_20ms"}, rounds}}}
	lines, _ := evaluateAll(m, true)
	assert.Equal(t, "bar cpu_run_batch 1.200 ratio limit<=1.100 missed\nbar rate_run_batch 2.500 ratio limit>=2 met\n", lines)
}
