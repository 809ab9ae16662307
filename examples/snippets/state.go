package snippets

import (
	"context"
	"sync"

	"github.com/kafka-marshal/marshal"
)

// cache holds the prices for each partition that this worker owns. Handlers read it while hooks change it.
type cache struct {
	mu     sync.RWMutex
	prices map[int32]map[string]int
}

// subscribeWithCache returns a consumer of "orders", and a cache that follows the consumer's partitions.
func subscribeWithCache(m *marshal.Marshaler, load func(context.Context, int32) (map[string]int, error)) (*marshal.Consumer, *cache, error) {
	c := &cache{prices: map[int32]map[string]int{}}
	drop := func(claim *marshal.Claim) {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.prices, claim.Partition)
	}
	consumer, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{Hooks: &marshal.ClaimHooks{
		OnAssigned: func(ctx context.Context, claim *marshal.Claim) error {
			prices, err := load(ctx, claim.Partition)
			if err != nil {
				return err // the hook is retried, and the partition's messages wait
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			c.prices[claim.Partition] = prices
			return nil
		},
		OnRevoked: func(_ context.Context, claim *marshal.Claim) error {
			drop(claim)
			return nil
		},
		OnLost: drop,
	}})
	return consumer, c, err
}
