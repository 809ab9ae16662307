package sim

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestTraceNamesTheKindOfADirective(t *testing.T) {
	key := lease.Key{Topic: "t", Partition: 1}
	for want, d := range map[string]lease.Directive{
		" seek t/1 to 5 e7":           {Kind: lease.Seek, Key: key, Next: 5, Epoch: 7},
		" restoring seek t/1 to 5 e7": {Kind: lease.Seek, Key: key, Next: 5, Epoch: 7, Body: extension.RestoringSeek},
		" reports conditions":         {Kind: extension.ReportConditions},
		" reports a replay t/1":       {Kind: extension.ReportReplay, Key: key},
		" kind 200 t/1":               {Kind: 200, Key: key},
	} {
		assert.Equal(t, want, recordDetail(&lease.Record{Kind: lease.KindDirective, Directive: d}))
	}
}
