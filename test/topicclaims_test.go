package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestTopicClaimsOutsideOfTopicMode(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "held", func() bool { return holds(m) == 4 })
		_, err := c.GetCurrentTopicClaims()
		require.ErrorContains(t, err, "ClaimEntireTopic")
		select {
		case <-c.TopicClaims():
			assert.Fail(t, "it stays empty until it is closed")
		default:
		}
		m.Terminate()
		_, open := <-c.TopicClaims()
		assert.False(t, open)
	})
}
