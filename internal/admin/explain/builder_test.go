package explain

import (
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/testenv/grouptest"
)

var (
	first  = grouptest.First // the partition that is diagnosed
	second = grouptest.Second
	whole  = lease.Key{Topic: "orders", Partition: lease.WholeTopic}

	asForwarder = lease.Interest{Options: lease.Forwarder}
)

// groupBuilder builds the state of a group, and holds the offsets of the partition that is diagnosed.
type groupBuilder struct {
	*grouptest.Builder
	diagnose.Partition
}

func newBuilder() *groupBuilder {
	return &groupBuilder{grouptest.New(), diagnose.Partition{Key: first, Next: 5, End: 100}}
}

func subscription(topic string, partitions int32) lease.Interest {
	return lease.Interest{Topics: []lease.TopicInterest{{Topic: topic, Partitions: partitions}}}
}

func (s *groupBuilder) group() *diagnose.Group {
	return diagnose.NewGroup(s.World, &s.Extension, new(policy.Planner).PlanWith(s.World, &s.Extension), s.Now)
}
