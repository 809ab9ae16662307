package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// Neighbours are synthetic groups that share the test group's partition of the coordination topic. The
// audit at the end of the test checks their generated records.
func TestGeneratedNeighbourGroupsHaveValidHistories(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, shard := newEnv(t), lease.ShardOf(testGroup)
		groups := testenv.GroupsInShard(shard, "neighbour", 2)
		neighbours := b.NewNeighbours(10, groups...)
		neighbours.Age(3*time.Hour, 1000)
		require.NoError(t, b.DeleteRecords(testenv.Topic, shard, 100))
		b.MarkAppendTime(shard)
		neighbours.Run(10)

		link, began := b.NewLink(testenv.Gigabit, 2*time.Millisecond), time.Now()
		m := b.marshaler("a", marshal.WithSaramaConfig(link.Config("a")))
		require.Less(t, time.Since(began), 5*time.Second)
		require.Greater(t, link.Downloaded(), b.ShardBytes(shard)/2)
		time.Sleep(3 * time.Second)
		state, err := m.Admin().State(t.Context(), groups[0])
		require.NoError(t, err)
		require.Len(t, state.Instances, 5)
	})
}
