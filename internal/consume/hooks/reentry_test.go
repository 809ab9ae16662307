package hooks

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/sentinel"
)

func TestSeekInAHookOutlivesTheClaimButObeysTheCallersContext(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		s := c.begin("t", 0)
		load := s.expect(onAssigned)
		limited, cancel := context.WithTimeout(load.ctx, time.Second)
		defer cancel()
		cancelled, cancel := context.WithCancel(load.ctx)
		var seeks []context.Context
		for _, ctx := range []context.Context{limited, cancelled, load.ctx} {
			seek, stop := OutliveClaim(ctx)
			defer stop()
			seeks = append(seeks, seek)
		}
		cancel()
		synctest.Sleep(time.Second)
		s.End(sentinel.ErrClaimLost, nil)
		synctest.Sleep(seekGrace - time.Millisecond)
		assert.Equal(t, []error{context.DeadlineExceeded, context.Canceled, nil}, []error{seeks[0].Err(), seeks[1].Err(), seeks[2].Err()})
		synctest.Sleep(time.Millisecond)
		assert.Error(t, seeks[2].Err())
	})
}

func TestReadWithoutADeadlineIsRefusedOnlyInTheConsumersOwnHook(t *testing.T) {
	withConsumer(t, func(t *testing.T, c *consumer) {
		other := newConsumer(t, c.registry, false)
		load := c.begin("t", 0).expect(onAssigned)
		assert.False(t, c.BlocksDelivery(t.Context()))
		load.finishWith(func() error {
			limited, cancel := context.WithTimeout(load.ctx, time.Second)
			defer cancel()
			assert.True(t, c.BlocksDelivery(load.ctx))
			assert.False(t, c.BlocksDelivery(limited))
			assert.False(t, other.BlocksDelivery(load.ctx))
			assert.False(t, c.registry.Detach(load.ctx, nil, nil))
			return nil
		})
		assert.Zero(t, c.registry.running.Load())
	})
}
