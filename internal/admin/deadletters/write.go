package deadletters

import (
	"cmp"
	"context"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// findLimit is how long Find reads. A second dead letter is better than a key that stays blocked.
const findLimit = 5 * time.Second

// Find looks for the waiting dead letters of a message that is about to be skipped. m is nil if Kafka no longer
// has that. Find reports whether one of them outlasts the skip, which ends those that are being replayed. It
// also returns m, or else the message as one of the latter has it.
func (b *Backlog) Find(ctx context.Context, key lease.Key, offset int64, m *sarama.ConsumerMessage) (_ *sarama.ConsumerMessage, outlasts bool, err error) {
	search, cancel := context.WithTimeout(ctx, findLimit)
	defer cancel()
	err = b.Read(search, func(w Waiting) bool {
		if w.Source.Topic != key.Topic || w.Source.Partition != key.Partition || w.Source.Offset != offset {
			return true
		}
		if b.Requested.Pending(w.Letter) {
			m = cmp.Or(m, w.Original(w.Record))
		} else {
			outlasts = m != nil && fingerprintOf(m) == extension.Fingerprint(w.Source.Timestamp, w.Record.Key, w.Record.Value)
		}
		return !outlasts
	})
	if search.Err() != nil {
		err = ctx.Err()
	}
	return m, outlasts, err
}

// Write writes the dead letter of m, and retries temporary failures until ctx ends.
func Write(ctx context.Context, client *kafka.Client, name string, m *sarama.ConsumerMessage, f deadletter.Failure) error {
	topic := deadletter.NewTopic(client, name, nil)
	letters := []deadletter.Letter{{Message: m, Failure: f, Delivery: topic.NewDelivery(ctx)}}
	return reader.Persist(ctx, func() error { return topic.Write(ctx, letters)[0] })
}
