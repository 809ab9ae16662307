package marshal

import (
	"context"
	"errors"
	"fmt"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// Peek returns the message at an offset, without affecting any group. It needs Read on the topic.
// It returns a [*NotFoundError] for an unknown topic or partition, and for an offset that holds no
// message. It also returns messages of open and aborted transactions, unless the configuration in
// [WithSaramaConfig] has sarama.ReadCommitted, as from a properties file with isolation.level=read_committed.
func (a *Admin) Peek(ctx context.Context, topic string, partition int32, offset int64) (found *sarama.ConsumerMessage, err error) {
	err = a.call(ctx, func(ctx context.Context) error {
		ctx, release := a.cluster.client.HoldMerged(ctx)
		defer release()
		span, err := a.findPartition(ctx, topic, partition)
		if err != nil {
			return err
		}
		if offset < span.From || offset >= span.To {
			return offsetOutside(span, offset)
		}
		span.From, span.To = offset, offset+1
		err = reader.Scan(ctx, a.cluster.client, span, func(m *sarama.ConsumerMessage) bool {
			found = new(*m)
			return false
		})
		if err == nil && found == nil {
			return notFound("offset", fmt.Sprint(offset), span.String()+": it was compacted or aborted, or is a transaction marker", nil)
		}
		return prefixed(err)
	})
	return found, err
}

// findTopic returns the metadata of a topic, or a *NotFoundError.
func (a *Admin) findTopic(ctx context.Context, topic string) (t kafka.Topic, err error) {
	err = kafka.ErrUnknownTopic
	if checkTopicName(topic) == nil {
		t, err = reader.Describe(ctx, a.cluster.client, topic)
	}
	if errors.Is(err, kafka.ErrUnknownTopic) {
		names, _ := a.cluster.client.TopicNames(ctx) // only for suggestions
		return t, notFound("topic", topic, "the cluster", names)
	}
	return t, prefixed(err)
}

// findPartition returns the offsets that a partition has, or a *NotFoundError.
func (a *Admin) findPartition(ctx context.Context, topic string, partition int32) (reader.Span, error) {
	t, err := a.findTopic(ctx, topic)
	if err != nil {
		return reader.Span{}, err
	}
	if partition < 0 || int(partition) >= len(t.Partitions) {
		return reader.Span{}, notFound("partition", fmt.Sprint(partition), fmt.Sprintf("%s, which has partitions 0 to %d", topic, len(t.Partitions)-1), nil)
	}
	spans := []reader.Span{reader.SpanOf(t, partition, a.cluster.settings.readCommitted)}
	err = reader.Measure(ctx, a.cluster.client, spans)
	return spans[0], prefixed(err)
}

func offsetOutside(s reader.Span, offset int64) error {
	if s.From >= s.To {
		return notFound("offset", fmt.Sprint(offset), s.String()+", which is empty", nil)
	}
	return notFound("offset", fmt.Sprint(offset), fmt.Sprintf("%v, which has offsets %d to %d", s, s.From, s.To-1), nil)
}

// prefixed names the library in an internal package's error. It returns nil for nil.
func prefixed(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("marshal: %w", err)
}
