package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxTxnCommitBytes limits the offsets in one request. The coordinator writes them as one batch, which
// must fit the max.message.bytes of its own topic.
const maxTxnCommitBytes = 256 << 10

// CommitOffsets adds a group's offsets to the open transaction, or opens one. The commit is made
// without group membership.
//
// If it fails, Err is set only on the entries that are to blame: their metadata is too large or not
// UTF-8, or their topic is missing or lacks an ACL.
func (t *Transactor) CommitOffsets(ctx context.Context, group string, cs []Committed) error {
	return t.step(ctx, "commit offsets in transaction", func(ctx context.Context) error {
		var invalid error
		for i := range cs {
			if cs[i].Err = nil; !utf8.ValidString(cs[i].Metadata) { // the broker would silently replace bytes
				cs[i].Err = offsetError(cs[i].Topic, cs[i].Partition, errors.New("metadata is not valid UTF-8"))
				invalid = cs[i].Err
			}
		}
		if invalid != nil || len(cs) == 0 {
			return invalid
		}
		err := t.addGroup(ctx, group)
		for rest := cs; err == nil && len(rest) > 0; {
			n := fitOneCommit(group, rest)
			err, rest = t.commitOffsets(ctx, group, rest[:n]), rest[n:]
		}
		return err
	})
}

// fitOneCommit returns how many entries go into the next request.
func fitOneCommit(group string, cs []Committed) int {
	const overhead = 64 // of a record in the coordinator's topic
	size := 0
	for i, c := range cs {
		if size += overhead + len(group) + len(c.Topic) + len(c.Metadata); size > maxTxnCommitBytes && i > 0 {
			return i
		}
	}
	return len(cs)
}

// addGroup tells the coordinator about a group, unless the transaction includes it already.
func (t *Transactor) addGroup(ctx context.Context, group string) error {
	if t.groups[group] {
		return nil
	}
	t.groups[group] = true
	req := kmsg.NewPtrAddOffsetsToTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group = t.id, t.producer().id, t.producer().epoch, group
	return t.send(ctx, t.coordinator(), &request{msg: req, hi: maxTxnVersion}, busyOrMoved, func(resp kmsg.Response) error {
		return withACLHint(brokerError(resp.(*kmsg.AddOffsetsToTxnResponse).ErrorCode, nil), "Read", "group", group)
	})
}

func (t *Transactor) commitOffsets(ctx context.Context, group string, cs []Committed) error {
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch = t.id, t.producer().id, t.producer().epoch
	req.Group, req.Generation = group, -1
	for i := range cs {
		p := kmsg.NewTxnOffsetCommitRequestTopicPartition()
		p.Partition, p.Offset, p.LeaderEpoch, p.Metadata = cs[i].Partition, cs[i].Offset, cs[i].Reached-1, &cs[i].Metadata
		at := slices.IndexFunc(req.Topics, func(t kmsg.TxnOffsetCommitRequestTopic) bool { return t.Topic == cs[i].Topic })
		if at < 0 {
			at, req.Topics = len(req.Topics), append(req.Topics, kmsg.TxnOffsetCommitRequestTopic{Topic: cs[i].Topic})
		}
		req.Topics[at].Partitions = append(req.Topics[at].Partitions, p)
	}
	// COORDINATOR_NOT_AVAILABLE is also the code for a write that has timed out and is still under way.
	// For NETWORK_EXCEPTION, see mayProduceAgain.
	retry := func(err error) bool {
		return busy(err) || errors.Is(err, sarama.ErrNotCoordinatorForConsumer) || errors.Is(err, sarama.ErrNetworkException)
	}
	const firstWithLeaderEpoch = 2
	r := &request{msg: req, lo: firstWithLeaderEpoch, hi: maxTxnVersion}
	return t.send(ctx, coordinatorKey{name: group}, r, retry, func(resp kmsg.Response) error {
		codes := partitionCodes{}
		for _, topic := range resp.(*kmsg.TxnOffsetCommitResponse).Topics {
			for _, p := range topic.Partitions {
				codes[topicPartition{topic.Topic, p.Partition}] = p.ErrorCode
			}
		}
		var lasting, passing error
		for i := range cs {
			c := &cs[i]
			err := codes.err(topicPartition{c.Topic, c.Partition})
			if c.Err = blameOffset(*c, err); retry(err) {
				passing = err
			} else {
				lasting = cmp.Or(c.Err, lasting, withACLHint(err, "Read", "group", group))
			}
		}
		return cmp.Or(lasting, passing)
	})
}

// blameOffset describes err if the entry is its cause, and otherwise returns nil.
func blameOffset(c Committed, err error) error {
	switch {
	case errors.Is(err, sarama.ErrOffsetMetadataTooLarge):
		err = fmt.Errorf("%w: raise the brokers' offset.metadata.max.bytes to at least %d", err, len(c.Metadata))
	case errors.Is(err, ErrTopicAuthorization), errors.Is(err, ErrUnknownTopic):
		err = withACLHint(err, "Read", "topic", c.Topic)
	default:
		return nil
	}
	return offsetError(c.Topic, c.Partition, err)
}
