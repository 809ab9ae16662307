// Package groupoffsets copies a group's offsets to Kafka's own offset store, and watches for other
// clients that use the group ID.
//
// The coordination topic holds the offsets that count. The copy is for lag monitors, and for a group
// that stays down longer than that topic's retention.
//
// A [Store] reads and writes the offsets in Kafka, and records stray clients in the coordination
// topic. A [Committer] uses it to commit the offsets of one consumer, and [Received] those that a member
// was handed for partitions that it has not started. Read committer.go first.
package groupoffsets

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Client is the part of kafka.Client that talks to the group's coordinator.
type Client interface {
	ClusterID() string
	RequestTimeout() time.Duration
	CheckTopicID(ctx context.Context, topic string, id [16]byte) error
	CommitOffsets(ctx context.Context, group string, cs []kafka.Committed) error
	FetchOffsets(ctx context.Context, group string, cs []kafka.Committed) error
	FetchStableOffsetsIfSupported(ctx context.Context, group string, cs []kafka.Committed) error
	GroupMembers(ctx context.Context, group string) ([]kafka.GroupMember, error)
}

// Group is the member's access to the coordination topic.
type Group interface {
	// Update calls f under the group lock, and publishes the directives that f returns before it
	// unlocks. f must not modify the state, which is outdated unless live is true.
	Update(f func(w *lease.World, ext *extension.State, live bool) []lease.Directive)
	// LeaseValid reports whether the member's claims are certainly still its own.
	LeaseValid() bool
}

// Store is a group's offsets in Kafka. It is safe for concurrent use.
type Store struct {
	Client            Client
	Group             Group
	Reporter          event.Reporter
	GroupID, ClientID string
	// ExactlyOnce reports whether the member uses transactions. It is called under the group lock, and may be nil.
	ExactlyOnce func() bool

	notices problems.Limiter // rate limits for warnings that Healthy does not report
}

// Offset is an offset to be committed to Kafka.
type Offset struct {
	kafka.Committed
	Stray *extension.Stray // what was just seen of another client

	topicID lease.TopicID
	from    *Partition // nil if this process does not own the partition
	due     bool       // Kafka may have another offset
	last    int64      // what the partition's Committer last committed, or -1
	change  change     // see checkStrays
}

// settled reports whether an attempt has committed the offset, or its topic refuses it for good.
func (o *Offset) settled() bool {
	return o.Err == nil || errors.Is(o.Err, kafka.ErrUnknownTopic) || errors.Is(o.Err, kafka.ErrTopicAuthorization)
}

func offsetsOfCommits(commits []Offset) []kafka.Committed {
	all := make([]kafka.Committed, len(commits))
	for i := range commits {
		all[i] = commits[i].Committed
	}
	return all
}

// Metadata returns the text to commit with an offset.
func (s *Store) Metadata(topicID lease.TopicID, token int64) string {
	return offsetrules.Metadata(topicID, token, s.ClientID, s.Client.ClusterID())
}

// OriginOf says who committed an offset, given the current ID of its topic.
func (s *Store) OriginOf(o *kafka.Committed, topicID lease.TopicID) offsetrules.Origin {
	return offsetrules.OriginOf(o.Offset, o.Metadata, topicID, s.Client.ClusterID())
}

// Fetch fills in the committed offsets of the given partitions. It does not see unfinished transactions.
func (s *Store) Fetch(ctx context.Context, partitions []kafka.Committed) error {
	return s.Client.FetchOffsets(ctx, s.GroupID, partitions)
}

// Commit commits offsets, sets each Err, and records the strays that remain.
func (s *Store) Commit(ctx context.Context, commits []Offset) error {
	if len(commits) == 0 {
		return nil
	}
	results := offsetsOfCommits(commits)
	s.addSeekBounds(results)
	err := s.Client.CommitOffsets(ctx, s.GroupID, results)
	var failed problems.PartitionErrors
	for i, result := range results {
		commits[i].Err = result.Err
		failed.Add(result.Topic, result.Partition, result.Err)
	}
	s.recordStrays(commits)
	return cmp.Or(err, failed.Err())
}

// addSeekBounds adds each partition's seek mark to its metadata. If the group's history is lost, that shows
// whether a transaction checkpoint still applies, even if later owners have written none.
func (s *Store) addSeekBounds(commits []kafka.Committed) {
	s.Group.Update(func(w *lease.World, ext *extension.State, live bool) []lease.Directive {
		if !live || s.ExactlyOnce == nil || !s.ExactlyOnce() {
			return nil
		}
		for i, c := range commits {
			mark := ext.SeekMark(lease.Key{Topic: c.Topic, Partition: c.Partition})
			commits[i].Metadata = offsetrules.WithSeekBound(c.Metadata, w.TokenBase()+mark.Offset)
		}
		return nil
	})
}

// Seek is a Seek record that has taken effect.
type Seek struct {
	Key     lease.Key
	TopicID lease.TopicID
	Next    int64
	Token   int64 // the fencing token of the record
	Unowned bool

	Settled bool // set by CommitSeeks if it has committed the offset, or need not
}

// CommitSeeks commits the sought offsets of unowned partitions; an owner commits its own. It also
// replaces other clients' commits, which the next owner would take for newer than the Seek.
func (s *Store) CommitSeeks(ctx context.Context, seeks []Seek) error {
	if len(seeks) == 0 {
		return nil
	}
	commits := make([]Offset, len(seeks))
	for i, seek := range seeks {
		commits[i] = Offset{topicID: seek.TopicID, due: seek.Unowned, Committed: kafka.Committed{
			Topic: seek.Key.Topic, Partition: seek.Key.Partition, Offset: seek.Next, Metadata: s.Metadata(seek.TopicID, seek.Token),
		}}
	}
	stored := offsetsOfCommits(commits)
	if err := s.Fetch(ctx, stored); err != nil {
		return err
	}
	checked := map[string]bool{}
	for i, seek := range seeks {
		origin := s.OriginOf(&stored[i], seek.TopicID)
		commits[i].Stray = StrayOf(&stored[i], origin, offsetrules.NoMembers)
		// It may be the seek that is for a deleted topic. Kafka's offset is then all that is left of the live one's.
		if topic := seek.Key.Topic; origin == offsetrules.DeletedTopic && seek.Unowned && !checked[topic] {
			if err := s.Client.CheckTopicID(ctx, topic, seek.TopicID); err != nil {
				return err
			}
			checked[topic] = true
		}
	}
	commits = slices.DeleteFunc(commits, func(c Offset) bool { return !c.due && c.Stray == nil })
	err := s.Commit(ctx, commits)
	failed := map[lease.Key]bool{}
	for _, c := range commits {
		failed[lease.Key{Topic: c.Topic, Partition: c.Partition}] = c.Err != nil
	}
	for i := range seeks {
		seeks[i].Settled = !failed[seeks[i].Key]
	}
	return err
}
