package start

import (
	"context"
	"errors"
	"fmt"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
)

// This file handles partitions for which the coordination topic has another topic ID than the metadata. Either
// can be the outdated one, and the brokers decide.

// ConfirmTopicID returns nil if id is the live ID of a partition's topic. It asks the leader, because metadata
// can be stale. For brokers that do not fetch by topic ID, it requests the metadata again.
func ConfirmTopicID(ctx context.Context, client Client, key lease.Key, id lease.TopicID) error {
	leader, _ := client.Leader(key.Topic, key.Partition)
	live, err := client.Serves(ctx, leader.Leader, key.Topic, id, key.Partition)
	if errors.Is(err, kafka.ErrUnsupportedVersion) {
		var topics map[string]kafka.Topic
		topics, err = client.Topics(ctx, key.Topic)
		live = topics[key.Topic].Err == nil && id.Same(topics[key.Topic].ID)
	}
	if err == nil && !live {
		err = fmt.Errorf("topic %s: %w", key.Topic, kafka.ErrUnknownTopicID)
	}
	return err
}

// HasAliveOwner reports whether a partition has an owner that the world state regards as alive. Correcting the
// topic ID is left to that owner.
func HasAliveOwner(w *lease.World, k lease.Key) bool {
	_, l, owned := w.Owner(k.Topic, k.Partition)
	return owned && w.Instance(l.Instance).Status == lease.Alive
}

// OldTopicError returns the error for a Seek whose topic ID the world state has refused.
func OldTopicError(w *lease.World, k lease.Key) error {
	text := "the topic was re-created, and the group has another ID for it; try again"
	if _, l, _ := w.Owner(k.Topic, k.Partition); HasAliveOwner(w, k) {
		text += "; if that keeps failing, the partition's owner " + w.NameOf(l.Instance) +
			" has died or is too old to correct the topic ID: replace it with an up-to-date worker"
	}
	return errors.New(text)
}

// confirm checks the topic ID in our metadata, before the group drops its offsets for another ID. It asks once
// per topic.
func (c *Starter) confirm(ctx context.Context, s *start, asked map[string]error) error {
	err, done := asked[s.Key.Topic]
	if done {
		return err
	}
	if c.config.Client.CrossCheck(ctx, s.Key.Topic) { // a leader that is cut off still serves a deleted topic
		err = fmt.Errorf("the metadata of topic %s is outdated", s.Key.Topic)
	} else {
		err = ConfirmTopicID(ctx, c.config.Client, s.Key, s.TopicID)
	}
	asked[s.Key.Topic] = err
	return err
}

// reinstate makes the world state accept the confirmed topic IDs of partitions again. They start in the
// resolver's next round. That erases the progress under the other ID, so the leader's word is not enough.
func (c *Starter) reinstate(ctx context.Context, starts []*start) error {
	var partitions []Partition
	var doubts error
	checked := map[string]error{}
	for _, s := range starts {
		topic := s.Key.Topic
		if _, done := checked[topic]; !done {
			checked[topic] = c.config.Client.CheckTopicID(ctx, topic, s.TopicID)
			doubts = errors.Join(doubts, checked[topic])
		}
		if checked[topic] == nil {
			partitions = append(partitions, s.Partition)
		}
	}
	if doubts != nil {
		c.config.Host.RefreshMetadata()
	}
	if len(partitions) == 0 {
		return doubts
	}
	if err := c.config.Host.Reinstate(ctx, partitions); err != nil {
		return fmt.Errorf("correcting the topic ID in the coordination topic: %w", err)
	}
	clock.Notify(c.resolves)
	return doubts
}

// startTime is Host.StartTime, except that a partition whose progress is for another topic ID starts at its
// oldest record. The end, or a time, can lie beyond messages that the group has not read.
func (c *Starter) startTime(s *start) int64 {
	if s.recreated {
		return sarama.OffsetOldest
	}
	return c.config.Host.StartTime(s.Key)
}

// hidesSeek reports whether the Seek that displaced the partition's progress may have followed a valid one.
// Kafka's offset and the checkpoint may then be ahead of where the partition should be.
func (s *start) hidesSeek() bool { return s.displaced && s.SoughtRepeatedly && !s.carried }

// seekMark returns the mark by which a checkpoint is judged. If the last Seek was for another topic ID, its mark
// says nothing. The last claim that is known to have run then bounds the Seeks that the checkpoint must follow.
// If the late Seek wrote Kafka's offset, the bound is its own and no checkpoint passes. That is intended, because
// the Seek may have erased every trace of a valid one.
func (s *start) seekMark(f progress.Facts) progress.SeekMark {
	switch {
	case s.recreated && s.carried:
		f.Token = s.carriedToken
	case !s.displaced || s.hidesSeek():
		return f.Seek
	}
	return progress.SeekMark{Offset: min(f.Seek.Offset, max(f.Token-f.TokenBase, 0)), Exact: true}
}

// originOf classifies Kafka's offset for a start. It disregards Marshal's own if a Seek may have outdated it.
func (c *Starter) originOf(s *start, stored *kafka.Committed) offsetrules.Origin {
	origin := c.config.Store.OriginOf(stored, s.TopicID)
	if origin == offsetrules.Own && s.hidesSeek() {
		return offsetrules.None
	}
	return origin
}
