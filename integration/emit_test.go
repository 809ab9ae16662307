//go:build integration

package integration

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// source creates a topic with one partition and n messages, which cycle through ten keys.
func (s *fixture) source(name string, n int) string {
	topic := s.topic(name, 1, nil)
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.DefaultProduceTopic(topic))
	require.NoError(s.t, err)
	defer producer.Close()
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = kgo.KeyStringRecord(strconv.Itoa(i%10), strconv.Itoa(i))
	}
	require.NoError(s.t, producer.ProduceSync(s.within(patience), records...).FirstErr())
	return topic
}

// runOn runs a handler on a topic until the test ends. The topic's name is also the worker's client ID.
func (s *fixture) runOn(topic string, config *sarama.Config, options marshal.ConsumerOptions, handle func(*marshal.Message) error) *marshal.Consumer {
	m := s.marshaler(topic, marshal.WithSaramaConfig(config))
	s.t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{topic}, options)
	require.NoError(s.t, err)
	var running sync.WaitGroup
	running.Go(func() {
		handler := func(_ context.Context, m *marshal.Message) error { return handle(m) }
		assert.NoError(s.t, c.Run(s.t.Context(), handler, marshal.RunOptions{}))
	})
	s.t.Cleanup(running.Wait)
	return c
}

// committed waits for n committed records of a topic.
func (s *fixture) committed(topic string, n int) (records []*kgo.Record) {
	reader, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	require.NoError(s.t, err)
	defer reader.Close()
	for ctx := s.within(3 * patience); len(records) < n; {
		fetches := reader.PollFetches(ctx)
		require.NoError(s.t, fetches.Err(), "after %d records of %s", len(records), topic)
		records = append(records, fetches.Records()...)
	}
	require.Len(s.t, records, n)
	return records
}

// copyWithEachCodec checks the outputs that Emit writes without ExactlyOnce, with each compression
// codec. The broker decompresses and validates each batch, and refuses some because of the topic's size
// limit.
func (s *fixture) copyWithEachCodec() {
	const n = 5000
	began := time.Now().Truncate(time.Millisecond)
	eventTime := func(offset int) time.Time { return began.Add(-time.Duration(offset) * time.Second) }
	for codec := range sarama.CompressionZSTD + 1 {
		config := sarama.NewConfig()
		config.Producer.Compression = codec
		out := s.topic(fmt.Sprint("out-", codec), 3, map[string]string{"max.message.bytes": "10000"})
		s.runOn(s.source(fmt.Sprint("in-", codec), n), config, marshal.ConsumerOptions{}, func(m *marshal.Message) error {
			o := marshal.Output{Topic: out, Key: m.Key, Value: m.Value}
			if m.Offset%2 == 1 {
				o.Timestamp = eventTime(int(m.Offset))
			}
			return m.Emit(o)
		})
		next := map[string]int{}
		for _, r := range s.committed(out, n) {
			key, _ := strconv.Atoi(string(r.Key))
			offset := 10*next[string(r.Key)] + key
			next[string(r.Key)]++
			require.Equal(s.t, strconv.Itoa(offset), string(r.Value), codec)
			require.EqualValues(s.t, codec, r.Attrs.CompressionType())
			require.GreaterOrEqual(s.t, r.ProducerID, int64(0), codec)
			if offset%2 == 1 {
				require.WithinDuration(s.t, eventTime(offset), r.Timestamp, 0, codec)
			} else {
				require.WithinRange(s.t, r.Timestamp, began, time.Now(), codec)
			}
		}
	}
}

func TestEmitOutputsAreReadableByFranzGo(t *testing.T) {
	runInParallel(t)
	newFixture(t).copyWithEachCodec()
}

// By default, Kafka refuses a timestamp that is more than an hour ahead.
func TestEmitInvalidTimestampBlocksOnlyItsKey(t *testing.T) {
	for _, exactlyOnce := range []bool{false, true} {
		t.Run(fmt.Sprint(exactlyOnce), func(t *testing.T) {
			runInParallel(t)
			s := newFixture(t)
			out := s.topic("out", 1, nil)
			c := s.runOn(s.source("in", 500), nil, marshal.ConsumerOptions{ExactlyOnce: exactlyOnce}, func(m *marshal.Message) error {
				o := marshal.Output{Topic: out, Key: m.Key}
				if m.Offset == 485 {
					o.Timestamp = time.Now().Add(24 * time.Hour)
				}
				return m.Emit(o)
			})
			s.wait("the other outputs", func() bool { return c.Stats().Emitted == 498 && c.Healthy() != nil })
			assert.Regexp(t, "485.*INVALID_TIMESTAMP", c.Healthy())
			s.committed(out, 498)
		})
	}
}

// An output is within the topic's size limit as Marshal compresses it, but exceeds the limit once the
// broker converts it to the topic's compression.type. Outputs of other keys are still written, under a
// new producer epoch. The error from Healthy suggests a new limit, which must be large enough for the
// rejected output.
func TestHealthySuggestsASizeLimitThatFitsRecompressedOutput(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	noise := make([]byte, 700_000)
	_, _ = rand.Read(noise)
	for _, compression := range []string{"uncompressed", "snappy", "lz4"} {
		t.Run(compression, func(t *testing.T) {
			s := newFixture(t)
			out := s.topic("out", 1, map[string]string{"compression.type": compression})
			c := s.runOn(s.source("in", 20), nil, marshal.ConsumerOptions{}, func(m *marshal.Message) error {
				o := marshal.Output{Topic: out, Key: m.Key}
				if m.Offset == 0 {
					o.Value = bytes.Repeat(noise, 2)
				}
				return m.Emit(o)
			})
			s.wait("the other outputs", func() bool { return c.Stats().Emitted == 18 && c.Healthy() != nil })
			advice := regexp.MustCompile(`max.message.bytes above (\d+)`).FindStringSubmatch(c.Healthy().Error())
			require.NotNil(t, advice, c.Healthy())
			require.NoError(t, s.admin.IncrementalAlterConfig(sarama.TopicResource, out, map[string]sarama.IncrementalAlterConfigsEntry{
				"max.message.bytes": {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &advice[1]},
			}, false))
			s.committed(out, 20)
		})
	}
}

// The last transaction of a consumer group is still open when Marshal replaces that group.
func TestNewConsumerWaitsForAPendingTransactionalOffset(t *testing.T) {
	requireBrokers(t, oneBroker) // on the embedded broker, one pending transactional offset blocks reads of all the group's offsets
	t.Parallel()
	s := newFixture(t)
	pending, other := s.source("pending", 11), s.source("other", 5)
	tx, ctx := s.transactor(), s.within(patience)
	require.NoError(t, tx.CommitOffsets(ctx, s.group, []kafka.Committed{{Topic: pending, Offset: 10}}))

	m := s.marshaler("worker")
	defer m.Terminate()
	c, err := m.NewConsumer([]string{pending, other}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	fetch := func() *marshal.Message {
		message, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		require.NoError(t, message.Commit())
		return message
	}
	for range 5 {
		require.Equal(t, other, fetch().Topic)
	}
	s.wait("Healthy to report the pending offset", func() bool { return c.Healthy() != nil })
	require.NoError(t, tx.Commit(ctx))
	assert.EqualValues(t, 10, fetch().Offset)
}
