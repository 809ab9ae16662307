package marshal

import (
	"slices"
	"sync"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// localPauses holds what the application has paused. Its lock is taken after the group's and before
// that of the topic set.
type localPauses struct {
	mu      sync.Mutex
	byTopic map[string]*pauses
}

// set is like pauses.set. It calls changed under the lock, which keeps events in order.
func (l *localPauses) set(paused bool, topic string, partitions []int32, changed func([]int32)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byTopic[topic] == nil {
		l.byTopic[topic] = &pauses{except: map[int32]bool{}}
	}
	changed(l.byTopic[topic].set(paused, partitions))
}

func (l *localPauses) has(p *partition) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byTopic[p.topic].has(p.id)
}

// apply applies the latest local and group-wide pauses to a partition, and reports whether that
// resumed it.
func (l *localPauses) apply(p *partition) (resumed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	paused := l.byTopic[p.topic].has(p.id) || p.groupPaused.Load()
	return p.paused.Swap(paused) && !paused
}

// admit applies the pauses to a new partition and adds it to its claim, with no change in between.
func (l *localPauses) admit(p *partition, add func() bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.paused.Store(l.byTopic[p.topic].has(p.id) || p.groupPaused.Load())
	return add()
}

// pauses is the set of paused partitions of a topic: those listed, or all but those. A nil set is
// empty.
type pauses struct {
	all    bool
	except map[int32]bool
}

func (ps *pauses) has(partition int32) bool { return ps != nil && ps.all != ps.except[partition] }

// set pauses or resumes partitions, or the whole topic if none are given. It returns those that
// changed, with lease.WholeTopic for the topic.
func (ps *pauses) set(paused bool, partitions []int32) (changed []int32) {
	if len(partitions) == 0 {
		if paused != ps.all || len(ps.except) > 0 {
			changed = []int32{lease.WholeTopic}
		}
		ps.all, ps.except = paused, map[int32]bool{}
	}
	for _, id := range partitions {
		if ps.has(id) == paused {
			continue
		}
		changed = append(changed, id)
		if paused == ps.all {
			delete(ps.except, id)
		} else {
			ps.except[id] = true
		}
	}
	return changed
}

// Pause stops delivering and fetching the given partitions of a topic. With none, or with
// [AllPartitions], it pauses all its present and future partitions. A message that is being received
// at that moment may still arrive. Messages in flight can be committed, and buffered ones are kept.
//
// Pause is local: the consumer keeps its claims, and a partition that moves is read by its new
// owner. [Admin.Pause] pauses the whole group. Pause lasts until Resume, even if a partition leaves
// this consumer and comes back. It does not block. It does nothing for a topic that the consumer
// does not subscribe to, or after Terminate.
func (c *Consumer) Pause(topic string, partitions ...int32) {
	c.mustBeReal()
	c.setPaused(true, topic, partitions)
	c.dispatcher.retract()
}

// Resume undoes Pause for the given partitions. With none, or with [AllPartitions], it resumes the whole
// topic. It does not end an operator's group-wide pause, and does nothing after Terminate.
func (c *Consumer) Resume(topic string, partitions ...int32) {
	c.mustBeReal()
	c.setPaused(false, topic, partitions)
}

func (c *Consumer) setPaused(paused bool, topic string, partitions []int32) {
	if c.Terminated() || !c.topicSet.MayInclude(topic) {
		return
	}
	if slices.Contains(partitions, AllPartitions) {
		partitions = nil
	}
	c.pauses.set(paused, topic, partitions, func(changed []int32) { c.emitPaused(paused, topic, changed) })
	if len(partitions) == 0 {
		for _, p := range c.startedPartitionsOf(topic) {
			c.applyPause(p)
		}
	}
	for _, id := range partitions {
		if p := c.startedPartition(topic, id); p != nil {
			c.applyPause(p)
		}
	}
}

// emitPaused emits an event for each paused or resumed partition.
func (c *Consumer) emitPaused(paused bool, topic string, partitions []int32) {
	kind, what := PartitionResumed, " is resumed by the application"
	if paused {
		kind, what = PartitionPaused, " is paused by the application; this process delivers none of its messages until Resume"
	}
	for _, id := range partitions {
		c.m.emit(logrus.InfoLevel, Event{Kind: kind, Topic: topic, Partition: id, Text: problems.KeyName(lease.Key{Topic: topic, Partition: id}) + what})
	}
}

// applyPause applies the latest local and group-wide pauses to a partition.
func (c *Consumer) applyPause(p *partition) {
	if c.pauses.apply(p) {
		p.resume()
	}
}
