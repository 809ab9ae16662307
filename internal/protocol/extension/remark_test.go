package extension

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestRemarksSurviveAFullReportAndAreNoConditions(t *testing.T) {
	since := time.UnixMilli(1e12)
	remarks := []Remark{
		{Kind: LastTaken, Key: key, Offset: 14, Last: 18, Uncommitted: 500_000, Since: since},
		{Kind: Hung, Key: lease.Key{Topic: "z", Partition: 3}, Offset: 7, Last: 7, Since: since},
	}
	g := newGroup()
	g.reportConditions(1, remarks[0].Condition(), remarks[1].Condition())
	assert.Empty(t, g.conditionsOf(1))

	var all []Condition
	for p := range int32(2000) {
		all = append(all, Condition{Key: lease.Key{Topic: "t", Partition: p}, Kind: ConditionFailed, Since: 1e12})
	}
	g.reportConditions(1, append(all, remarks[0].Condition(), remarks[1].Condition())...)
	assert.Equal(t, remarks, g.Remarks(lease.InstanceID{1}))
}
