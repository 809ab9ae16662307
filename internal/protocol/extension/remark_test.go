package extension

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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

// These are the bytes that users' coordination topics hold. Add a case for a new kind, and never change one.
func TestStoredRemarksAreWrittenAndReadUnchanged(t *testing.T) {
	const start = "\x00\x06\x04\x00\xff\xff\xff\xff\xff\xff\xff\xff\x7f\x0f\x80\xa0\x94\xa5\x8d\x1d\x00"
	for stored, r := range map[string]Remark{
		"\x05\x01t\x1cthe application took it last":                                               {Kind: LastTaken, Last: 14, Uncommitted: 5},
		"\x05\x01t\x38the application took it last, in a batch up to offset 18":                   {Kind: LastTaken, Last: 18, Uncommitted: 5},
		"\x00\x01t\x20it is the newest overdue message":                                           {Kind: LastOverdue, Last: 14},
		"\x00\x01t\x38it was skipped, and the application has not polled since":                   {Kind: StuckAfterSkip, Last: 14},
		"\x00\x01t\x36it timed out, and the application has not polled since":                     {Kind: Hung, Last: 14},
		"\x00\x01t\x4ait timed out, and the application has not polled since, but may be waiting": {Kind: MayHang, Last: 14},
	} {
		r.Key, r.Offset, r.Since = lease.Key{Topic: "t"}, 14, time.UnixMilli(1e12)
		assert.Equal(t, start+stored, NewConditionReport([]Condition{r.Condition()}).body)
		conditions, _ := DecodeConditions(start + stored)
		require.Len(t, conditions, 1)
		read, known := conditions[0].Remark()
		assert.True(t, known)
		assert.Equal(t, r, read)
	}
}
