// Package seeks follows the seeks that callers wait for. [Locate] checks their offsets, and [Pending] matches
// them with the member's records. [Chain] remembers those of OnAssigned. Read seeks.go first.
package seeks

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// Target is where a caller has asked to go.
type Target struct {
	Value  int64 // an offset, sarama.OffsetOldest or sarama.OffsetNewest; with ByTime, Unix milliseconds
	ByTime bool
}

// Seek is the seek of one partition. The group lock guards it while it is pending.
type Seek struct {
	Key      lease.Key
	Target   Target
	TopicID  lease.TopicID
	Next     int64 // before Locate, it can be sarama.OffsetOldest or sarama.OffsetNewest
	Restores bool  // it comes from the partition's OnAssigned
	Err      error // why it was not submitted, or was refused

	by      lease.InstanceID // the instance it was submitted to; a new one must submit it again
	seq     uint64           // its first record, or the one that superseded it; 0 until written
	applied bool
	token   int64 // the fencing token of its record
	free    bool  // the partition had no owner
	newest  bool  // no later seek superseded it
	copied  bool  // Kafka's offset needs no further update
}

// New returns a Seek without a topic ID.
func New(topic string, partition int32, next int64) *Seek {
	return &Seek{Key: lease.Key{Topic: topic, Partition: partition}, Target: Target{Value: next}, Next: next}
}

// Over reports whether the seek was applied or has failed.
func (s *Seek) Over() bool { return s.applied || s.Err != nil }

// SubmitTo reports whether an instance has yet to be given the seek. The caller must then do that.
func (s *Seek) SubmitTo(instance lease.InstanceID) bool {
	if s.by == instance {
		return false
	}
	s.by, s.seq = instance, 0
	return true
}

// Outcomes returns the errors of single seeks by partition, given that of their batch. One is an
// *UnconfirmedError if its seek may still take effect, and an *UncommittedError if Kafka's offset may be the old one.
func Outcomes(batch []*Seek, err error) map[int32]error {
	failed := map[int32]error{}
	for _, s := range batch {
		if err := s.outcome(err); err != nil {
			failed[s.Key.Partition] = err
		}
	}
	return failed
}

func (s *Seek) outcome(batch error) error {
	if s.Err != nil {
		return fmt.Errorf("marshal: seek %s: %w", problems.KeyName(s.Key), s.Err)
	}
	unconfirmed, interrupted := errors.AsType[*UnconfirmedError](batch)
	uncommitted, commitFailed := errors.AsType[*UncommittedError](batch)
	switch {
	case s.applied && interrupted:
		return &UncommittedError{unconfirmed.Cause}
	case s.applied && commitFailed && !s.copied:
		return uncommitted
	case s.applied && errors.Is(batch, sentinel.ErrTerminated) && !s.copied:
		return &UncommittedError{batch}
	case s.applied:
		return nil
	case interrupted:
		return &UnconfirmedError{[]*Seek{s}, unconfirmed.Cause}
	}
	return batch
}

// UnconfirmedError means that the caller has stopped waiting for seeks, which may still take effect.
type UnconfirmedError struct {
	Open  []*Seek
	Cause error
}

func (e *UnconfirmedError) Error() string {
	var open problems.PartitionErrors
	cause := fmt.Errorf("not confirmed, but may still take effect: %w", e.Cause)
	for _, s := range e.Open {
		open.Add(s.Key.Topic, s.Key.Partition, cause)
	}
	return open.Wrap("marshal: seek").Error()
}

func (e *UnconfirmedError) Unwrap() error { return e.Cause }

// UncommittedError means that seeks have taken effect, but were not copied to Kafka's offsets.
type UncommittedError struct{ Cause error }

func (e *UncommittedError) Error() string {
	return "marshal: the seek took effect, but committing the offsets to Kafka failed: " + e.Cause.Error()
}

func (e *UncommittedError) Unwrap() error { return e.Cause }

// Failures returns one error for the seeks that have failed, or nil.
func Failures(batch []*Seek) error {
	var failed problems.PartitionErrors
	for _, s := range batch {
		failed.Add(s.Key.Topic, s.Key.Partition, s.Err)
	}
	return failed.Wrap("marshal: seek")
}

// Commit updates Kafka's offsets after seeks were read back.
func Commit(ctx context.Context, store *groupoffsets.Store, batch []*Seek) error {
	batch = slices.DeleteFunc(slices.Clone(batch), func(s *Seek) bool { return !s.applied || !s.newest })
	applied := make([]groupoffsets.Seek, len(batch))
	for i, s := range batch {
		applied[i] = groupoffsets.Seek{Key: s.Key, TopicID: s.TopicID, Next: s.Next, Token: s.token, Unowned: s.free}
	}
	err := store.CommitSeeks(ctx, applied)
	for i, s := range batch {
		s.copied = applied[i].Settled
	}
	if err != nil {
		return &UncommittedError{err}
	}
	return nil
}

// Locate gives each seek the ID of its topic and an offset that its partition has, or else an error. It returns
// the seeks without an error. readCommitted makes sarama.OffsetNewest the last stable offset.
func Locate(ctx context.Context, client *kafka.Client, topic kafka.Topic, batch []*Seek, readCommitted bool) (valid []*Seek) {
	var existing []*Seek
	var queries []kafka.OffsetQuery // the start and the end of each
	endDecides := false
	for _, s := range batch {
		if s.Key.Partition < 0 || int(s.Key.Partition) >= len(topic.Partitions) {
			s.Err = fmt.Errorf("the topic has %d partitions", len(topic.Partitions))
			continue
		}
		toEnd := s.Next == sarama.OffsetNewest
		existing, endDecides = append(existing, s), endDecides || toEnd
		queries = append(queries,
			kafka.OffsetQuery{Topic: topic.Name, Partition: s.Key.Partition, At: sarama.OffsetOldest},
			kafka.OffsetQuery{Topic: topic.Name, Partition: s.Key.Partition, At: sarama.OffsetNewest, ReadCommitted: readCommitted && toEnd})
	}
	var bounds []kafka.OffsetResult
	if !endDecides {
		bounds = client.Offsets(ctx, queries)
		for i, s := range existing {
			end := bounds[2*i+1]
			endDecides = endDecides || end.Err == nil && s.Next > end.Offset
		}
	}
	if endDecides {
		// The owner reads on while the brokers are compared, so an end from before that would rewind it.
		client.ConfirmLeaders(ctx, topic.Name)
		bounds = client.Offsets(ctx, queries)
	}
	for i, s := range existing {
		s.TopicID = topic.ID
		if s.Next, s.Err = within(s.Next, bounds[2*i], bounds[2*i+1]); s.Err == nil {
			valid = append(valid, s)
		}
	}
	return valid
}

// within returns the offset that next stands for in a partition with the given bounds.
func within(next int64, first, end kafka.OffsetResult) (int64, error) {
	switch {
	case first.Err != nil:
		return next, first.Err
	case end.Err != nil:
		return next, end.Err
	case next == sarama.OffsetOldest:
		return first.Offset, nil
	case next == sarama.OffsetNewest:
		return end.Offset, nil
	case next < first.Offset || next > end.Offset:
		return next, fmt.Errorf("valid offsets are %d to %d, not %d: %w", first.Offset, end.Offset, next, kafka.ErrOutOfRange)
	}
	return next, nil
}
