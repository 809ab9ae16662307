package extension

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestSubscriptionOptionsComeFromJoinsAndStayOutOfTheWorldState(t *testing.T) {
	join := func(options lease.Options) lease.Record {
		return lease.Record{Kind: lease.KindJoin, Join: lease.Join{Interests: []lease.Interest{{}, {Options: options}}}}
	}
	id := lease.InstanceID{1}
	for name, end := range map[string]lease.Record{
		"join": join(0), "leave": {Kind: lease.KindLeave}, "park": {Kind: lease.KindLeave, Leave: lease.Leave{Keep: true}},
	} {
		g, plain := newGroup(), newGroup()
		g.write(1, join(lease.CoPartition))
		plain.write(1, join(0))
		assert.Equal(t, plain.world.Instance(id), g.world.Instance(id))
		assert.Equal(t, plain.world.Digest(), g.world.Digest())
		assert.NotEqual(t, plain.Version(), g.Version())

		version, copies := g.Version(), []State{g.Clone(), Restore(g.world, g.Checkpoint())}
		g.write(1, end)
		assert.Zero(t, g.OptionsVersion(), name)
		for _, s := range copies {
			assert.Equal(t, []lease.Options{0, lease.CoPartition, 0}, []lease.Options{s.Options(id, 0), s.Options(id, 1), s.Options(id, 2)})
			assert.Equal(t, version, s.Version())
		}
	}
}
