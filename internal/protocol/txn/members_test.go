package txn

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// group is the state that a group's records in the coordination topic produce.
type group struct {
	world *lease.World
	ext   *extension.State
	seq   map[lease.InstanceID]uint64
}

func newGroup() *group {
	return &group{lease.NewWorld(lease.TopicID{}), new(extension.State), map[lease.InstanceID]uint64{}}
}

func (g *group) write(author lease.InstanceID, r lease.Record) {
	g.seq[author]++
	r.Instance, r.Seq, r.Offset = author, g.seq[author], g.world.Last()+1
	g.ext.Apply(g.world, &r, g.world.Apply(&r, nil))
}

func (g *group) join(id lease.InstanceID, interests ...lease.Interest) {
	g.write(id, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: id.String(), MaxVersion: extension.Level, Interests: interests}})
}

func subscription(topic string, options lease.Options) lease.Interest {
	return lease.Interest{Topics: []lease.TopicInterest{{Topic: topic, Partitions: 1}}, Options: options}
}

func TestExactlyOnceIsAnOptionOfEachConsumer(t *testing.T) {
	g, mixed := newGroup(), lease.InstanceID{2}
	g.join(lease.InstanceID{1}, subscription("once", lease.ExactlyOnce))
	g.join(mixed, subscription("once", lease.ExactlyOnce), subscription("plain", 0))
	assert.Equal(t, map[string]bool{"once": true}, Topics(g.world, g.ext))

	member, topic := PlainMember(g.world, g.ext, func(topic string) bool { return topic == "once" })
	assert.Nil(t, member)
	assert.Empty(t, topic)

	member, topic = PlainMember(g.world, g.ext, func(topic string) bool { return topic == "plain" })
	require.NotNil(t, member)
	assert.Equal(t, mixed, member.ID)
	assert.Equal(t, "plain", topic)
}
