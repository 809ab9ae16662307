package test

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
)

func TestExcludePatternRemovesMatchesButNotListedTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, options := newEnv(t, "orders.eu", "orders.a.dlq", "orders.listed.dlq"), byPattern(`^orders\.`)
		options.ExcludePattern = regexp.MustCompile(`\.dlq$`)
		c := b.consumer(b.marshaler("a"), options, "orders.listed.dlq")
		assert.Equal(t, []string{"orders.listed.dlq", "orders.eu"}, c.Topics())

		b.CreateFilled("orders.b.dlq", 1)
		b.CreateFilled("orders.us", 1)
		awaitTopics(t, c, "orders.listed.dlq", "orders.eu", "orders.us")
	})
}

func TestExcludePatternRequiresTopicPattern(t *testing.T) {
	options := marshal.ConsumerOptions{ExcludePattern: regexp.MustCompile(`\.dlq$`)}
	assert.ErrorContains(t, options.Validate(), "ExcludePattern requires TopicPattern")
}
