package test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestTopicPatternListsTopicsLessOftenOnALargeCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, options := newEnv(t, "other"), byPattern(`^in\.`)
		options.WatchInterval = 20 * time.Millisecond
		m := b.marshaler("a")
		var listings atomic.Int32
		b.OnResponse(func(r kmsg.Response) {
			response, ok := r.(*kmsg.MetadataResponse)
			if !ok {
				return
			}
			for i := range response.Topics {
				if topic := &response.Topics[i]; topic.Topic != nil && *topic.Topic == "other" && len(response.Topics) > 1 {
					topic.Partitions = slices.Repeat(topic.Partitions[:1], 20_000)
					listings.Add(1)
				}
			}
		})
		began := time.Now()
		c := b.consumer(m, options)
		eventually(t, "four listings", func() bool { return listings.Load() >= 4 })
		assert.GreaterOrEqual(t, time.Since(began), 3*10*options.WatchInterval)

		b.CreateFilled("in.a", 1)
		awaitTopics(t, c, "in.a")
	})
}
