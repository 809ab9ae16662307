package offsetrules

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestCommittedOffsetZeroCountsAsACommit(t *testing.T) {
	assert.Equal(t, Foreign, OriginOf(0, "", lease.TopicID{1}, "east"))
}

func TestPartitionCountsAsOrphanedOnlyIfItsOwnerWasSeenAliveAndThenEvicted(t *testing.T) {
	key := lease.Key{Topic: "t"}
	event := func(kind lease.EventKind, member byte) lease.Event {
		return lease.Event{Kind: kind, Instance: lease.InstanceID{member}, Key: key}
	}
	renewed, released := event(lease.Renewed, 1), event(lease.Released, 1)
	for name, c := range map[string]struct {
		records [][]lease.Event
		want    bool
	}{
		"evicted":                  {[][]lease.Event{{renewed}, {event(lease.Evicted, 1), released}}, true},
		"never seen alive":         {[][]lease.Event{{event(lease.Evicted, 1), released}}, false},
		"left":                     {[][]lease.Event{{renewed}, {event(lease.Left, 1), released}}, false},
		"released":                 {[][]lease.Event{{renewed, released}}, false},
		"another member's release": {[][]lease.Event{{renewed}, {event(lease.Evicted, 1), event(lease.Released, 2)}}, false},
	} {
		var o Orphans
		for _, events := range c.records {
			o.Observe(events)
		}
		assert.Equal(t, c.want, o.Has(key), name)
	}

	var o Orphans
	o.Observe([]lease.Event{renewed, event(lease.Left, 1)})
	assert.Empty(t, o.alive, "a member that has gone is forgotten")
}
