package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestReportTableHasOneColumnPerClient(t *testing.T) {
	var r report
	r.bar("join_900_s", 0.5, "s", 2.5)
	r.peer("bystander_gap_join_900", "ours", 1, "x")
	r.peer("join_900_s", "franz-eager", 3, "s")
	assert.Equal(t, `| figure | Marshal | sarama-eager | sarama-cooperative | kafka-go | franz-eager | franz-cooperative | kip-848 |
|---|---:|---:|---:|---:|---:|---:|---:|
| join_900_s | 0.5 |  |  |  | 3 |  |  |
`, r.table())
}
