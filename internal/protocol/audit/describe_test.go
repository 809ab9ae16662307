package audit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestRemarksAreDescribedWithoutTheirWireValues(t *testing.T) {
	since := time.UnixMilli(1e12)
	for kind, want := range map[extension.RemarkKind]string{
		extension.LastTaken:    ` reports "the application last took offset 7 of t/1, 30s ago, and has 5 uncommitted messages"`,
		"from a later release": " reports an unknown remark about t/1 offset 7",
	} {
		remark := extension.Remark{Kind: kind, Key: lease.Key{Topic: "t", Partition: 1}, Offset: 7, Uncommitted: 5, Since: since}
		report := extension.NewConditionReport([]extension.Condition{remark.Condition()})
		d, due := new(extension.ConditionPublisher).Next(new(extension.State), lease.InstanceID{1}, report, time.Hour)
		require.True(t, due)
		assert.Equal(t, want, describeConditions(d.Body, since.Add(30*time.Second)))
	}
}
