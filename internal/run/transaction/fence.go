package transaction

import (
	"context"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

const concurrentFences = 16

// Observe takes the events of the coordination topic, so that the member fences evicted instances. It
// does not block, and does nothing on a nil Committer.
func (c *Committer) Observe(events []lease.Event, self lease.InstanceID) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.targets = append(c.targets, c.fences.Observe(events, self)...); len(c.targets) > 0 {
		clock.Notify(c.fencesDue)
	}
}

// runFences sends the fences until ctx ends.
func (c *Committer) runFences(ctx context.Context) {
	var fences sync.WaitGroup
	defer fences.Wait()
	slots := make(chan struct{}, concurrentFences)
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.fencesDue:
		}
		c.mu.Lock()
		targets := c.targets
		c.targets = nil
		c.mu.Unlock()
		for _, target := range targets {
			slots <- struct{}{}
			fences.Go(func() {
				defer func() { <-slots }()
				c.fence(ctx, target)
			})
		}
	}
}

// fence aborts the open transaction of an instance. Unlike other requests it may be repeated, and it often
// must be, because the first use of a broken connection fails. It gives up after the transaction's timeout,
// which has the same effect.
func (c *Committer) fence(ctx context.Context, target lease.InstanceID) {
	ctx, cancel := context.WithTimeout(ctx, txn.Timeout)
	defer cancel()
	backoff := kafka.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	for kafka.Retriable(c.config.Client.Fence(ctx, txn.ID(c.config.Group, target), txn.Timeout)) {
		if backoff.Wait(ctx) != nil {
			return
		}
	}
}
