package fetch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestRedirectToAFollowerExpires(t *testing.T) {
	cluster := testenv.NewBroker(t)
	require.NoError(t, cluster.CreateTopic("topic", 1, nil))
	follower := newTestBroker(1)
	f, p := follower.f, follower.partitions[0]
	f.config.Client = cluster.Client()
	topics, err := f.config.Client.Topics(t.Context(), "topic")
	require.NoError(t, err)
	leader := &broker{f: f, id: topics["topic"].Partitions[0].Leader}
	f.brokers[leader.id], follower.id = leader, leader.id+1

	p.route.following = following{replica: follower.id, until: followFor}
	r, _ := follower.pick(longPoll, nil)
	require.NotNil(t, r)
	follower.release(longPoll, r, nil)

	p.route.following.until = 1
	r, _ = follower.pick(longPoll, nil)
	assert.Nil(t, r)
	r, _ = leader.pick(longPoll, nil)
	require.NotNil(t, r)
	assert.Equal(t, kafka.Leader, r.wire[0].Replica, "the leader may redirect again")
}
