package kafka

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAnotherBrokersViewSupersedesTheHomesOnlyWithEvidence(t *testing.T) {
	// report returns the view of a broker that lists the given ones. Topic t has one partition, and no ID if id is 0.
	report := func(addr, listed string, id byte, epoch int32) view {
		v := view{addr: addr, brokers: map[int32]string{}, topics: map[string]Topic{"t": {ID: [16]byte{id}, Partitions: []Partition{{LeaderEpoch: epoch}}}}}
		for _, name := range listed {
			v.brokers[name] = string(name)
		}
		return v
	}
	withoutTopic := func(v view) view {
		clear(v.topics)
		return v
	}
	const never, ifConfirmed, always = 0, 1, 2
	for name, c := range map[string]struct {
		home, other view
		want        int
	}{
		"a later election":                          {report("a", "abc", 1, 0), report("b", "abc", 1, 1), always},
		"an earlier election":                       {report("a", "abc", 1, 1), report("b", "bc", 1, 0), never},
		"the home does not know the epoch":          {report("a", "abc", 1, -1), report("b", "abc", 1, 1), ifConfirmed},
		"a higher epoch without topic IDs":          {report("a", "abc", 0, 0), report("b", "abc", 0, 1), ifConfirmed},
		"a lower epoch without topic IDs":           {report("a", "abc", 0, 1), report("b", "abc", 0, 0), never},
		"another topic ID":                          {report("a", "abc", 1, 0), report("b", "abc", 2, 5), never},
		"one topic fewer":                           {report("a", "abc", 1, 0), withoutTopic(report("b", "abc", 1, 0)), never},
		"one topic more":                            {withoutTopic(report("a", "abc", 1, 0)), report("b", "abc", 1, 0), ifConfirmed},
		"the home is fenced, or new":                {report("a", "abc", 0, 5), report("b", "bc", 0, 0), ifConfirmed},
		"the home is fenced, and no third is there": {report("a", "ab", 0, 5), report("b", "b", 0, 0), always},
		"the other is fenced":                       {report("a", "ac", 0, 0), report("b", "abc", 0, 5), never},
	} {
		assert.Equal(t, c.want == always, c.other.supersedes(c.home, false), name)
		assert.Equal(t, c.want != never, c.other.supersedes(c.home, true), name)
	}
}
