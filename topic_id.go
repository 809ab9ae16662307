package marshal

import (
	"context"
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/consume/seeks"
	"github.com/kafka-marshal/marshal/internal/consume/start"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
)

// This file connects claims and seeks to the correction of a world state that regards a topic's live ID as
// replaced; see progress.Rejects.

// recorded returns a partition's progress, which is zero while the world state is outdated. The caller holds the
// group's lock.
func (m *Marshaler) recorded(k lease.Key) (p lease.Progress) {
	if m.group.Live() {
		p, _ = m.group.Log().World().Progress(k.Topic, k.Partition)
	}
	return p
}

// Reinstate implements start.Host.
func (h *startHost) Reinstate(ctx context.Context, partitions []start.Partition) error {
	m := h.c.m
	return m.flushUntil(ctx, func() (bool, error) {
		var rejected []member.Position
		for _, p := range partitions {
			if cl := p.Claim.(startingClaim).claim; m.claims[cl.key] == cl && progress.Rejects(m.recorded(p.Key), p.TopicID) {
				rejected = append(rejected, member.Position{Key: p.Key, Epoch: cl.epoch})
			}
		}
		if len(rejected) == 0 || m.member == nil {
			return true, nil
		}
		m.handle(m.member.ReportPlaceholders(rejected, m.cluster.clock.Now()))
		return false, nil
	})
}

// restartRejected restarts the claims whose records were skipped for their topic ID. The start then finds out
// whether the metadata or the world state is wrong. The caller holds the group's lock.
func (m *Marshaler) restartRejected(events []lease.Event) {
	for i := range events {
		e := &events[i]
		if e.Reason != lease.OldTopic || e.Author != m.instance {
			continue
		}
		cl := covering(m.claims, e.Key)
		if p := cl.partition(e.Key.Partition); p != nil && progress.Rejects(m.recorded(e.Key), p.topicID) {
			cl.sought, cl.carried = false, cl.resumeOffsets()
			if cl.restart(fmt.Errorf("%w: topic %s was re-created", ErrClaimLost, p.topic)) {
				cl.consumer.drop(cl.key)
			}
			cl.consumer.starter.Wake()
		}
	}
}

// reinstateUnowned makes the world state accept the live topic ID of a seek, if no owner is there to do that.
func (m *Marshaler) reinstateUnowned(ctx context.Context, s *seeks.Seek) error {
	for first := true; ; first = false {
		m.group.mu.Lock()
		recorded := m.recorded(s.Key)
		needed := progress.Rejects(recorded, s.TopicID) && !start.HasAliveOwner(m.group.Log().World(), s.Key)
		m.group.mu.Unlock()
		if !needed || start.ConfirmTopicID(ctx, m.cluster.client, s.Key, s.TopicID) != nil ||
			first && m.cluster.client.CheckTopicID(ctx, s.Key.Topic, s.TopicID) != nil {
			return nil
		}
		step := &seeks.Seek{Key: s.Key, TopicID: progress.NextPlaceholder(recorded), Next: s.Next}
		if err := m.writeSeeks(ctx, []*seeks.Seek{step}); err != nil || step.Err != nil {
			return err
		}
	}
}

// outlivedTopic reports whether the seeks of one topic were applied after its re-creation, and have replaced
// offsets of the new topic. Kafka's copy of those is then all that is left.
func (m *Marshaler) outlivedTopic(ctx context.Context, batch []*seeks.Seek) bool {
	m.group.mu.Lock()
	i := slices.IndexFunc(batch, func(s *seeks.Seek) bool { return len(m.recorded(s.Key).Replaced) > 0 })
	m.group.mu.Unlock()
	if i < 0 {
		return false
	}
	now, err := m.seekMetadata(ctx, batch[i].Key.Topic)
	return err == nil && !batch[i].TopicID.Same(now.ID)
}
