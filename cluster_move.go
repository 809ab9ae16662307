package marshal

import (
	"context"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/consume/topics"
)

// This file makes the members start over when the Kafka client moves to another cluster. The client has then
// stopped all work on the old one; see kafka.Client.OnMove.

// forgetCluster ends every instance and claim, and drops the offsets that outlast a claim.
func (c *KafkaCluster) forgetCluster(notice string) {
	notice += "; all claims are lost, and each group starts again from the offsets that it has there"
	c.logger.Warn(nil, "marshal: "+notice)
	c.follower.ForgetCluster()
	c.mu.Lock()
	members := slices.Collect(maps.Keys(c.marshalers))
	c.mu.Unlock()
	for _, m := range members {
		m.forgetCluster(notice)
	}
}

func (m *Marshaler) forgetCluster(notice string) {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	m.publish(Event{Kind: HistoryDiffers, Text: notice})
	clear(m.ended)
	clear(m.movedAt)
	m.received.ForgetCluster()
	m.transactions.ForgetCluster()
	for _, c := range m.consumers {
		c.kept, c.orphans = nil, offsetrules.Orphans{}
		c.committer.ForgetCluster()
		c.topicSet.ForgetCluster()
	}
}

// background runs work until the Marshaler is closed, and starts it again on each new cluster.
func (m *Marshaler) background(work func(context.Context)) {
	m.wg.Go(func() { m.cluster.client.OnEachCluster(m.ctx, work) })
}

// background runs work until the Consumer is closed, and starts it again on each new cluster.
func (c *Consumer) background(work func(context.Context)) {
	c.wg.Go(func() { c.m.cluster.client.OnEachCluster(c.ctx, work) })
}

// watchTopics follows TopicPattern. After a move, it first loads the topics as NewConsumer does.
func (c *Consumer) watchTopics(ctx context.Context) {
	if c.topicSet.Outdated() && c.m.group.EnsureLive(ctx) == nil {
		c.topicSet.Reload(ctx, func(ctx context.Context, set *topics.Set) error {
			if err := set.Load(ctx); err != nil || !c.readsNewFromStart() {
				return err
			}
			return set.CountInitialPartitions(ctx, c.store)
		})
	}
	c.topicSet.WatchPattern(ctx)
}
