package reader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

func (r *Reader[M]) loadTopic(ctx context.Context) error {
	topics, err := r.client.Topics(ctx, r.config.Topic)
	if err != nil {
		return err
	}
	r.topic = topics[r.config.Topic]
	return r.checkTopic(r.topic)
}

// checkTopic returns an error unless the metadata includes the Reader's partition.
func (r *Reader[M]) checkTopic(t kafka.Topic) error {
	if t.Err == nil && int(r.id) >= len(t.Partitions) {
		return fmt.Errorf("%w: the topic's partition count is %d", kafka.ErrUnknownTopic, len(t.Partitions))
	}
	return t.Err
}

func (r *Reader[M]) topicsToRefresh() ([]string, map[string]kafka.Topic) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return []string{r.config.Topic}, map[string]kafka.Topic{r.config.Topic: r.topic}
}

// applyMetadata handles a topic that is deleted, forbidden or re-created, and reports whether it is
// readable. No writer of r.topic or r.moved runs beside it, so it may read those without the lock.
func (r *Reader[M]) applyMetadata(topics map[string]kafka.Topic) bool {
	topic, ok := topics[r.config.Topic]
	if !ok {
		return false
	}
	err := r.checkTopic(topic)
	missing, noID := errors.Is(err, kafka.ErrUnknownTopic), topic.ID == [16]byte{}
	// Without topic IDs, the only sign of re-creation is a deletion seen earlier.
	recreated := err == nil && !r.moved && (fetch.Recreated(r.topic, topic) || noID && r.checkTopic(r.topic) != nil)
	if recreated && !noID && !r.leaderServes(topic) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stream == nil {
		return true
	}
	if missing || noID {
		topic.ID = r.topic.ID
	}
	if err == nil || missing {
		r.topic = topic
	}
	if recreated {
		r.startOver("topic " + r.config.Topic + " was re-created")
	}
	if err == nil && r.moved {
		r.moved = false
		r.stream.Ready()
	}
	if err == nil && r.stream.state == streamHalted {
		err = fmt.Errorf("%w: %s; call SetOffset to continue", kafka.ErrOutOfRange, r.stream.haltedBy)
	}
	if err == nil {
		r.health.Clear("topic")
		return true
	}
	if missing || !kafka.Retriable(err) {
		r.stream.fail(max(r.stream.position(), -1), err)
	}
	r.report(fetch.Problem{Key: "topic", Period: r.config.Fetch.RetryBackoffMax, Began: time.Now(), What: "cannot read topic " + r.config.Topic, Err: err})
	return false
}

// leaderServes confirms a new topic ID with the leader, because stale metadata can show an old one.
func (r *Reader[M]) leaderServes(t kafka.Topic) bool {
	ctx, cancel := context.WithTimeout(r.ctx, r.client.RequestTimeout())
	defer cancel()
	serves, err := r.client.Serves(ctx, t.Partitions[r.id].Leader, r.config.Topic, t.ID, r.id)
	return serves || errors.Is(err, kafka.ErrUnsupportedVersion)
}

// forgetCluster abandons the offset while the client moves to another cluster, where it means another message.
func (r *Reader[M]) forgetCluster(notice string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stream != nil {
		r.topic, r.moved = kafka.Topic{}, true
		r.startOver(notice)
		r.fetcher.RefreshMetadata()
	}
}

// startOver abandons an offset that has lost its meaning. The caller holds r.mu.
func (r *Reader[M]) startOver(reason string) {
	offset := r.offset
	r.moveTo(FirstOffset, fetch.ResetToEarliest)
	if r.config.OnOutOfRange == fetch.FailOutOfRange && offset != FirstOffset {
		r.stream.state, r.stream.haltedBy, r.offset = streamHalted, reason, offset
		return
	}
	r.warn(reason + "; reading the partition from the start")
}
