package marshal_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// newProducer returns a producer that connects and compresses like the workers that use shared. The caller
// must close it.
func newProducer(brokers []string, shared *sarama.Config) (sarama.SyncProducer, error) {
	config := *shared // a copy, so that Marshal's stays as it is

	// Emit's default. If you set RunOptions.Partitioner, use the same one here.
	config.Producer.Partitioner = sarama.NewMurmur2Partitioner

	// Wait for all in-sync replicas, and let no retry repeat or reorder a message.
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Net.MaxOpenRequests = 1

	config.Producer.Return.Successes = true
	config.Producer.Return.Errors = true
	return sarama.NewSyncProducer(brokers, &config)
}

func TestSaramaProducerPartitionsKeysLikeEmit(t *testing.T) {
	const keys = 200
	broker := testutil.NewCluster(t, testutil.WithTopic("own", 7), testutil.WithTopic("emitted", 7))
	shared := broker.Config("app")
	shared.Producer.Compression = sarama.CompressionZSTD
	producer, err := newProducer(broker.Addrs(), shared)
	require.NoError(t, err)
	defer producer.Close()
	assert.False(t, shared.Producer.Idempotent, "the shared configuration was changed")

	want := map[string]int32{}
	for i := range keys {
		key := fmt.Sprint("key-", i)
		want[key], _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: "own", Key: sarama.StringEncoder(key)})
		require.NoError(t, err)
	}

	m, err := marshal.NewMarshaler("a", "g", broker.Addrs(), marshal.WithSaramaConfig(shared))
	require.NoError(t, err)
	defer m.Terminate()
	consumer, err := m.NewConsumer([]string{"own", "emitted"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	got := map[string]int32{}
	require.NoError(t, consumer.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
		if msg.Topic == "own" {
			return msg.Emit(marshal.Output{Topic: "emitted", Key: msg.Key})
		}
		if got[string(msg.Key)] = msg.Partition; len(got) == keys {
			cancel()
		}
		return nil
	}, marshal.RunOptions{Concurrency: 1}))
	assert.Equal(t, want, got)
}
