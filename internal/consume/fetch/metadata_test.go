package fetch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

func TestTopicDeletionIsAcceptedOnlyIfItLasts(t *testing.T) {
	present := kafka.Topic{ID: [16]byte{1}, Partitions: make([]kafka.Partition, 2)}
	missing := kafka.Topic{Err: kafka.ErrUnknownTopic}
	shrunk := shrunkTopics{}
	accepted := func(topic kafka.Topic, second int64) bool {
		topics := map[string]kafka.Topic{"t": topic}
		shrunk.withhold(topics, map[string]kafka.Topic{"t": present}, time.Unix(second, 0))
		return len(topics) == 1
	}
	assert.False(t, accepted(missing, 0))
	assert.True(t, accepted(present, 1))
	assert.False(t, accepted(missing, 2))
	assert.False(t, accepted(missing, 3))
	assert.True(t, accepted(missing, 4))
	assert.True(t, accepted(kafka.Topic{ID: [16]byte{2}, Partitions: make([]kafka.Partition, 1)}, 5))
}
