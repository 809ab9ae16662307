package inspection

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestCacheIsDroppedIfTheCoordinationTopicIsTruncatedOrReplaced(t *testing.T) {
	log := logID{"A", lease.TopicID{1}}
	for name, c := range map[string]struct {
		log  logID
		end  int64
		kept bool
	}{
		"grown":           {log, 11, true},
		"truncated":       {log, 9, false},
		"re-created":      {logID{"A", lease.TopicID{2}}, 11, false},
		"another cluster": {logID{"B", log.topic}, 11, false},
	} {
		var in Inspector
		first := in.cacheOf(0, log, 0, 10)
		assert.Equal(t, c.kept, first == in.cacheOf(0, c.log, in.endOf(0), c.end), name)
	}
}

func TestInspectorCacheHoldsABoundedNumberOfGroupsAndOffsetRanges(t *testing.T) {
	c, h := new(Inspector).cacheOf(0, logID{}, 0, 0), holes{}
	for i := range int64(maxCached + 10) {
		c.keep(&group{name: fmt.Sprint(i)})
		h = h.with(2*i*minHole, (2*i+1)*minHole)
	}
	assert.Len(t, c.groups, maxCached)
	assert.Len(t, h, maxHoles)
}

// A hole is a range of offsets that is known to hold no record of the group, so a read can skip it.
func TestRangesWithoutRecordsOfAGroupAreMergedAndSkipped(t *testing.T) {
	h := holes{}.with(2000, 4000).with(6000, 8000).with(4000, 6000).with(8500, 8600).with(10_000, 20_000)
	assert.Equal(t, lease.Span{From: 0, To: 2000}, h.next(0, 30_000))
	assert.Equal(t, lease.Span{From: 8000, To: 10_000}, h.next(2000, 30_000))
	assert.Equal(t, lease.Span{From: 15_000, To: 15_000}, h.next(10_000, 15_000))
}
