package topics

import (
	"context"
	"fmt"

	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// InitialPartitions returns how many partitions a topic had when the group first ran. It is 0 for a
// topic that was created or re-created since, and without CountInitialPartitions.
func (c *Set) InitialPartitions(topic string) int32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.initialPartitions[topic]
}

// Interests returns the subscribed topics for a Join record. With initial, they include
// InitialPartitions, so that later members agree on it.
func (c *Set) Interests(initial bool) (interests []lease.TopicInterest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range c.Names() {
		t := lease.TopicInterest{Topic: name, Partitions: int32(len(c.metadata[name].Partitions))}
		if initial {
			t.New = c.initialPartitions[name] + 1
		}
		interests = append(interests, t)
	}
	return interests
}

// CountInitialPartitions finds how many partitions each topic had when the group first ran. It uses
// the members' subscriptions, then the group's offsets, then the current count. It must be called
// after Load, and before the Set is shared.
func (c *Set) CountInitialPartitions(ctx context.Context, store *groupoffsets.Store) error {
	counts := c.initialPartitions
	c.config.Host.Update(func(g Group) { c.countsOfTheGroup(g, counts) })
	var committed []kafka.Committed
	for _, name := range c.Names() {
		if _, told := counts[name]; !told {
			for id := range int32(len(c.metadata[name].Partitions)) {
				committed = append(committed, kafka.Committed{Topic: name, Partition: id})
			}
		}
	}
	if len(committed) == 0 {
		return nil
	}
	if err := store.Fetch(ctx, committed); err != nil {
		return fmt.Errorf("marshal: cannot get the group's committed offsets: %w", err)
	}
	origins := map[string][]offsetrules.Origin{}
	for i := range committed {
		name := committed[i].Topic
		origins[name] = append(origins[name], store.OriginOf(&committed[i], c.metadata[name].ID))
	}
	for name := range origins {
		counts[name] = offsetrules.InitialPartitions(origins[name])
	}
	return nil
}

// countsOfTheGroup fills in the counts that the coordination topic knows.
func (c *Set) countsOfTheGroup(g Group, counts map[string]int32) {
	w, self := g.World()
	if w == nil {
		return
	}
	told := map[string]bool{}
	for in := range w.Instances() {
		for i := range in.Interests {
			for _, t := range in.Interests[i].Topics {
				if t.New > 0 && c.Subscribes(t.Topic) {
					n := t.New - 1
					if told[t.Topic] {
						n = min(n, counts[t.Topic])
					}
					counts[t.Topic], told[t.Topic] = n, true
				}
			}
		}
	}
	owned := map[string]bool{}
	for key, p := range w.AllProgress() {
		owned[key.Topic] = owned[key.Topic] || p.Client != ""
		switch {
		case !c.Subscribes(key.Topic):
		case !p.TopicID.Same(c.metadata[key.Topic].ID): // it was re-created, which a crashed member does not know
			counts[key.Topic], told[key.Topic] = 0, true
		case !told[key.Topic]:
			counts[key.Topic] = max(counts[key.Topic], key.Partition+1)
		}
	}
	for topic := range counts {
		if !told[topic] && !owned[topic] { // only a Seek has set its offsets: the group has not run yet
			counts[topic] = int32(len(c.metadata[topic].Partitions))
		}
	}
	if c.pattern != nil && c.pattern.ranBefore(w, self) {
		for _, topic := range c.matched() {
			if !told[topic] && !owned[topic] {
				counts[topic] = 0
			}
		}
	}
}
