package kafka

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMostCurrentViewNeedsEvidence(t *testing.T) {
	// report returns the view of a broker that lists the given ones. Topic t has one partition, and no ID if id is 0.
	report := func(addr, listed string, id byte, epoch int32) view {
		v := view{addr: addr, brokers: map[int32]string{}, topics: map[string]Topic{"t": {ID: [16]byte{id}, Partitions: []Partition{{LeaderEpoch: epoch}}}}}
		for _, name := range listed {
			v.brokers[name] = string(name)
		}
		return v
	}
	for name, c := range map[string]struct {
		views []view
		want  []string // any of these brokers; none if nothing can be decided
	}{
		"one view":                         {[]view{report("a", "abc", 1, 0)}, nil},
		"two agree":                        {[]view{report("a", "abc", 1, 0), report("b", "abc", 1, 0)}, []string{"a", "b"}},
		"a newer epoch":                    {[]view{report("a", "abc", 1, 0), report("b", "abc", 1, 1)}, []string{"b"}},
		"an unknown epoch is not older":    {[]view{report("a", "abc", 1, -1), report("b", "abc", 1, 1)}, nil},
		"epochs of different topics":       {[]view{report("a", "abc", 1, 5), report("b", "abc", 2, 0)}, nil},
		"epochs without topic IDs":         {[]view{report("a", "abc", 0, 5), report("b", "abc", 0, 0)}, nil},
		"a fenced broker":                  {[]view{report("a", "abc", 0, 5), report("b", "bc", 0, 0)}, []string{"b"}},
		"an old view lacks a new broker":   {[]view{report("a", "abc", 1, 0), report("d", "abcd", 1, 1)}, []string{"d"}},
		"neither lists the other":          {[]view{report("a", "abc", 0, 0), report("d", "bcd", 0, 0)}, nil},
		"a third broker decides":           {[]view{report("a", "abc", 0, 5), report("b", "abc", 0, 0), report("c", "abc", 0, 0)}, []string{"b", "c"}},
		"three brokers have three stories": {[]view{report("a", "abc", 0, 0), report("b", "abc", 0, 1), report("c", "abc", 0, 2)}, nil},
	} {
		for range 2 {
			current, decided := mostCurrent(c.views)
			if assert.Equal(t, c.want != nil, decided, name) && decided {
				assert.Contains(t, c.want, current.addr, name)
			}
			slices.Reverse(c.views)
		}
	}
}
