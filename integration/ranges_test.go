//go:build integration

package integration

import (
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The next owner must ask the new leader whether the finished messages were truncated. After a
// clean election they were not.
func TestFinishedRangesSurviveALeaderChange(t *testing.T) {
	requireBrokers(t, threeBrokers)
	s := newFixture(t)
	const messages = 100
	topic := s.topic("t", 1, nil)
	// read returns the offsets of a new owner's first n messages, and commits all but offset 0.
	read := func(client string, n int) (offsets []int64) {
		m := s.marshaler(client)
		defer m.Terminate()
		options := s.worker(client, nil).Options
		options.FinishedRanges = true
		c, err := m.NewConsumer([]string{topic}, options)
		require.NoError(t, err)
		for range n {
			msg, err := c.FetchMessage(s.within(patience))
			require.NoError(t, err)
			offsets = append(offsets, msg.Offset)
			if msg.Offset > 0 {
				require.NoError(t, msg.Commit())
			}
		}
		return offsets
	}
	s.fill(topic, 1, messages)
	read("first", messages)

	old := s.leader(topic, 0)
	replicas := []int32{old%3 + 1, (old+1)%3 + 1, old}
	s.retryAdmin("the reassignment", func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return admin.AlterPartitionReassignments(topic, [][]int32{replicas})
	})
	s.retryAdmin("the election", func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return elect(admin, sarama.PreferredElection, topic, 1)
	})
	s.wait("the new leader", func() bool { return s.leader(topic, 0) == replicas[0] })
	s.fill(topic, 1, 1)

	assert.Equal(t, []int64{0, messages}, read("second", 2))
}
