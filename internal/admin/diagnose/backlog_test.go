package diagnose

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func TestBacklogsShareTheirWordsOnlyIfOneAdviceFits(t *testing.T) {
	two, third := []lease.Key{first, second}, []lease.Key{{Topic: "orders", Partition: 2}}
	other := []lease.Key{{Topic: "other"}, {Topic: "other", Partition: 1}}
	greedy := func(topic string) lease.Interest {
		return lease.Interest{Greedy: true, Topics: []lease.TopicInterest{{Topic: topic, Partitions: 2}}}
	}
	for name, c := range map[string]struct {
		a, b         lease.Interest
		aOwns, bOwns []lease.Key // in the order of their lag, the lowest first
		newOwner     bool        // of the first partition
		want         string      // a line for each distinct problem
	}{
		"an owner of one partition":    {aOwns: two, bOwns: third, want: "^in 3 .*orders/2 has the highest .*add workers.*$"},
		"only owners of one partition": {aOwns: two[:1], bOwns: third, want: "^in 2 .*More workers cannot help.*$"},
		"a new owner":                  {aOwns: two, newOwner: true, want: "^in 2 .*The owner of orders/0 is new, .*add workers.*$"},
		"a greedy owner":               {aOwns: two, b: greedy("other"), bOwns: other, want: "^in 2 .*add workers.*\nin 2 .*GreedyClaims.*$"},
		"forwarders":                   {a: asForwarder, aOwns: two, b: asForwarder, bOwns: third, want: "^in 3 .*add forwarders.*$"},
		"a forwarder and a worker":     {a: asForwarder, aOwns: two, bOwns: third, want: "^in 2 .*add forwarders.*\nlag is .*More workers cannot help.*$"},
		"a forwarder's greedy peer":    {a: asForwarder, aOwns: two, b: greedy("orders"), want: "^in 2 .*add forwarders.*$"},
	} {
		s := newForwarderGroup()
		s.join("a", c.a, c.aOwns...)
		s.join("b", c.b, c.bOwns...)
		var partitions []Partition
		for i, k := range slices.Concat(c.aOwns, c.bOwns) {
			partitions = append(partitions, Partition{Key: k, End: int64(100 + i), Late: true, NewOwner: c.newOwner && i == 0})
		}
		s.Conditions = map[lease.Key]Condition{}
		s.AddConditions(s.w, &s.ext)
		g := NewGroup("g", s.w, s.Reports, new(policy.Planner).PlanWith(s.w, &s.ext), s.now)
		var lines []string
		for _, p := range g.ForForwarders(g.Partitions(partitions)) {
			lines = append(lines, p.Text+". "+p.Advice)
		}
		assert.Len(t, lines, len(partitions), name)
		assert.Regexp(t, c.want, strings.Join(slices.Compact(lines), "\n"), name)
	}
}
