package progress

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestCheckpointIsObsoleteAfterALaterSeekOrTopicRecreation(t *testing.T) {
	id := lease.TopicID{1}
	mark := Mark{TokenBase: 1000, Offset: 50}
	sought, lost := func(at int64) SeekMark { return SeekMark{Offset: at, Exact: true} }, func(at int64) SeekMark { return SeekMark{Offset: at} }
	for name, test := range map[string]struct {
		facts Facts
		want  Verdict
	}{
		"no Seek":                               {Facts{id, 1000, lost(0), 0}, Use},
		"Seek before the checkpoint":            {Facts{id, 1000, sought(50), 0}, Use},
		"Seek after the checkpoint":             {Facts{id, 1000, sought(51), 0}, Obsolete},
		"seek marks lost before the checkpoint": {Facts{id, 1000, lost(50), 0}, Use},
		"seek marks lost after the checkpoint":  {Facts{id, 1000, lost(51), 0}, Unproven},
		"re-created topic":                      {Facts{lease.TopicID{2}, 1000, lost(0), 0}, Obsolete},
		"new history":                           {Facts{id, 2000, lost(0), 1050}, Use},
		"new history without Kafka's offset":    {Facts{id, 2000, lost(0), 0}, Use},
		"new history after a later commit":      {Facts{id, 2000, lost(0), 1051}, Unproven},
		"new history with a Seek":               {Facts{id, 2000, sought(3), 1050}, Obsolete},
		"new history with a slow clock":         {Facts{id, 500, sought(3), 1050}, Obsolete},
		"new history with lost marks":           {Facts{id, 2000, lost(3), 1050}, Unproven},
	} {
		assert.Equal(t, test.want, Judge(id, mark, test.facts), name)
	}
}
