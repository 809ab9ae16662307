package main

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPageUpdateReplacesOnlyTheTextBetweenMarkers(t *testing.T) {
	page := "before\n<!-- tables -->\nold\n<!-- /tables -->\nafter\n"
	for range 2 { // the replacement is idempotent
		var err error
		page, err = between(page, "tables", "new\n")
		require.NoError(t, err)
		assert.Equal(t, "before\n<!-- tables -->\n\nnew\n\n<!-- /tables -->\nafter\n", page)
	}
	_, err := between(page, "bars", "new")
	assert.Error(t, err)
}

func TestResultsSummaryShowsOnlyTheFirstWorkloadInFull(t *testing.T) {
	rounds := []map[string]result{round(map[string]float64{"marshal-batches": 0.25, "franz-group": 0.5})}
	all := []readings{{content{Name: "100b"}, rounds}, {content{Name: "1k"}, rounds}}
	assert.Contains(t, summary(all), tables(all[:1]))
	assert.Contains(t, summary(all), "\n| 1k | 2.00 (0.250) | | 1.00 (0.500) | | |\n")
}

func TestOverheadTableComparesTwoMarshalVersionsWithOneBaselineClient(t *testing.T) {
	*beside = "another"
	defer func() { *beside = "" }()
	c := content{Name: "run_2us", Modes: []string{"marshal-run", "franz-pool"}}
	assert.Equal(t, []string{besideMode, "marshal-run", "franz-pool"}, c.modesOfRound(5))

	all := []readings{{c, []map[string]result{round(map[string]float64{"marshal-run": 1, "franz-pool": 2, besideMode: 4})}}}
	assert.Contains(t, overheadTable(all, true), "| run_2us | marshal-run | franz-pool | 2.00 (2.00 to 2.00) | 0.50 (0.50 to 0.50) |\n"+
		"| run_2us | marshal-beside | franz-pool | 0.50 (0.50 to 0.50) | 2.00 (2.00 to 2.00) |\n")
	assert.NotContains(t, overheadTable(all, false), besideMode)
}

func TestBenchmarksPageHasAMarkerForEveryGeneratedTable(t *testing.T) {
	page, err := os.ReadFile("../docs/contributing/benchmarks.md")
	require.NoError(t, err)
	for _, name := range []string{"machine", "tables", "live", "run", "batch", "once", "emit", "control", "micro", "overhead", "copied", "copied-3"} {
		_, err := between(string(page), name, "")
		assert.NoError(t, err)
	}
}

func TestOptionsTablePutsBothHandlersInOneRow(t *testing.T) {
	topic := func(c content, cpu map[string]float64) readings {
		c.Name, c.Modes = optionsPrefix+c.Name, slices.Sorted(maps.Keys(cpu))
		return readings{c, []map[string]result{round(cpu)}}
	}
	rows := strings.Split(optionsTable([]readings{
		topic(content{Name: "run"}, map[string]float64{"Run": 2, "Run + Key": 5}),
		topic(content{Name: "run_10ms", Delay: 1}, map[string]float64{"Run": 10, "Run + Key": 11}),
		topic(content{Name: "headers", Headers: 10}, map[string]float64{"Run": 4}),
	}), "\n")
	assert.Equal(t, []string{
		"| Run | 2.0 |  | 0.0 | 10.0 |  | 0.0 |",
		"| Run + Key | 5.0 | 2.50 | 0.0 | 11.0 | 1.10 | 0.0 |",
		"| Run, 10 headers | 4.0 |  | 0.0 | | | |",
		"",
	}, rows[2:])
}
