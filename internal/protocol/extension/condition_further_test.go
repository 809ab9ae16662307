package extension

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A partition can have several conditions. The additional ones (Condition.Further) must come last,
// because earlier releases show the first entry of each partition.
func TestAdditionalConditionsAreEncodedLast(t *testing.T) {
	key := lease.Key{Topic: "t"}
	first := Condition{Key: key, Kind: ConditionDeadLettering, Offset: -1, PerHour: 5, Detail: DetailPermanent}
	further := Condition{Key: key, Kind: ConditionRetrying, Failing: 9, Count: 4, Letters: 1 << 30, Successes: SuccessesAgain, Detail: DetailQueued}
	written := further
	written.Further = true
	got, omitted := DecodeConditions(NewConditionReport([]Condition{written, first}).body)
	assert.Equal(t, []Condition{first, further}, got)
	assert.Zero(t, omitted)
}

func TestFullConditionReportDropsAdditionalConditionsFirst(t *testing.T) {
	var all []Condition
	for p := range int32(2000) {
		key := lease.Key{Topic: "t", Partition: p}
		all = append(all, Condition{Key: key, Kind: ConditionBlocked, Since: 1 << 40, Further: true}, Condition{Key: key, Kind: ConditionStalled, Since: 1 << 40})
	}
	got, omitted := DecodeConditions(NewConditionReport(all).body)
	require.NotEmpty(t, got)
	assert.Equal(t, 2000, len(got)+omitted)
	assert.Equal(t, ConditionStalled, got[len(got)-1].Kind)
}

// A worker publishes its report of partition problems immediately if the report's outline changes. The
// outline is the report without its counters. The outline must also change when the number of failing
// messages reaches ManyMessages, because the operator then gets different advice.
func TestConditionReportBecomesUrgentOnceManyMessagesFail(t *testing.T) {
	outline := func(n int) string {
		return NewConditionReport([]Condition{{Kind: ConditionRetrying, Failing: n}}).outline
	}
	assert.NotEqual(t, outline(ManyMessages-1), outline(ManyMessages))
	assert.Equal(t, outline(ManyMessages), outline(1000))
}
