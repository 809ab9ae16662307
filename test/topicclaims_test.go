package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestTopicClaimsIsEmptyWithoutClaimEntireTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "all partitions", func() bool { return claimCount(m) == 4 })
		_, err := c.GetCurrentTopicClaims()
		require.ErrorContains(t, err, "ClaimEntireTopic")
		select {
		case <-c.TopicClaims():
			assert.Fail(t, "TopicClaims must stay empty until it is closed")
		default:
		}
		m.Terminate()
		_, open := <-c.TopicClaims()
		assert.False(t, open)
	})
}
