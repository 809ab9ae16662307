//go:build integration

package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
)

// rejectAll produces records with franz-go, and starts a consumer that turns each of them into a dead
// letter, but accepts it in a replay. The consumer runs until the test ends.
func (s *fixture) rejectAll(deadLetterTopic string, records []*kgo.Record) *marshal.Consumer {
	t, source := s.t, s.topic("source", 1, nil)
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.DefaultProduceTopic(source),
		kgo.ProducerBatchMaxBytes(2<<20), kgo.ProducerBatchCompression(kgo.GzipCompression()))
	require.NoError(t, err)
	defer producer.Close()
	require.NoError(t, producer.ProduceSync(s.within(patience), records...).FirstErr())

	m := s.marshaler("worker")
	t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{source}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	reject := func(ctx context.Context, m *marshal.Message) error {
		if !marshal.IsReplay(ctx) {
			return marshal.Permanent(errors.New("rejected"))
		}
		r := records[m.Offset]
		assert.Equal(t, [][]byte{r.Key, r.Value}, [][]byte{m.Key, m.Value})
		assert.Equal(t, r.Timestamp.UnixMilli(), m.Timestamp.UnixMilli())
		return nil
	}
	var running sync.WaitGroup
	running.Go(func() {
		assert.NoError(t, c.Run(t.Context(), reject, marshal.RunOptions{DeadLetterTopic: deadLetterTopic}))
	})
	t.Cleanup(running.Wait)
	return c
}

// The source topic and the dead-letter topic have the default size limit. The last message is within
// that limit only when compressed.
func TestDeadLettersAreReadableByFranzGo(t *testing.T) {
	runInParallel(t)
	s := newFixture(t)
	const partitions = 7
	dead := s.topic("dead", partitions, nil)
	own := []kgo.RecordHeader{{Key: "trace", Value: []byte("7")}, {Key: "null"}}
	var records []*kgo.Record
	for i := range 100 {
		records = append(records, &kgo.Record{Key: fmt.Appendf(nil, "%0*d", i%9, i), Value: []byte("v"), Headers: own})
	}
	records[0].Key, records[1].Value = nil, nil
	records[99].Value = bytes.Repeat([]byte("a line of text\n"), 100_000)
	s.rejectAll(dead, records)

	reader, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.ConsumeTopics(dead))
	require.NoError(t, err)
	defer reader.Close()
	java := kgo.StickyKeyPartitioner(nil).ForTopic(dead)
	for ctx, seen := s.within(patience), map[int]bool{}; len(seen) < len(records); {
		fetches := reader.PollFetches(ctx)
		require.NoError(t, fetches.Err(), "after %d dead letters", len(seen))
		for _, letter := range fetches.Records() {
			require.Len(t, letter.Headers, len(own)+8)
			assert.Equal(t, own, letter.Headers[:len(own)])
			headers := map[string]string{}
			for _, h := range letter.Headers[len(own):] {
				headers[h.Key] = string(h.Value)
			}
			offset, err := strconv.Atoi(headers["marshal-offset"])
			require.NoError(t, err)
			source := records[offset]
			seen[offset] = true
			assert.Equal(t, map[string]string{
				"marshal-topic": source.Topic, "marshal-partition": "0", "marshal-offset": strconv.Itoa(offset),
				"marshal-timestamp": fmt.Sprint(source.Timestamp.UnixMilli()), "marshal-group": s.group,
				"marshal-attempts": "1", "marshal-error": "rejected", "marshal-partitions": "1",
			}, headers)
			assert.Equal(t, source.Key, letter.Key)
			assert.True(t, bytes.Equal(source.Value, letter.Value) && (source.Value == nil) == (letter.Value == nil), "value at offset %d", offset)
			assert.Equal(t, offset == 99, letter.Attrs.CompressionType() != 0, "compression at offset %d", offset)
			if letter.Key != nil {
				assert.EqualValues(t, java.Partition(letter, partitions), letter.Partition, "key %s", letter.Key)
			}
		}
	}
}

func TestExpiredMessagesAreReplayedFromTheirDeadLetters(t *testing.T) {
	runInParallel(t)
	s := newFixture(t)
	records := []*kgo.Record{{}, {Key: []byte{}, Value: []byte{}}}
	for i := range 100 {
		records = append(records, kgo.KeyStringRecord(strconv.Itoa(i), "v"))
	}
	dead := s.topic("dead", 3, map[string]string{"retention.ms": "3600000"})
	c := s.rejectAll(dead, records)
	s.wait("the dead letters", func() bool { return c.Stats().DeadLettered == int64(len(records)) })
	require.NoError(t, s.admin.DeleteRecords(records[0].Topic, map[int32]int64{0: 50}))

	operator := s.marshaler("operator")
	defer operator.Terminate()
	result, err := operator.Admin().Replay(s.within(patience), s.group, marshal.DeadLetterFilter{DeadLetterTopic: dead}, marshal.ReplayOptions{})
	require.NoError(t, err)
	assert.Equal(t, len(records), result.Handled)
	retention, err := operator.Admin().Retention(s.within(patience), dead)
	require.NoError(t, err)
	assert.Equal(t, marshal.Retention{Time: time.Hour, Bytes: -1}, retention)
}

func TestCompactedDeadLetterTopicBlocksOnlyNullKeys(t *testing.T) {
	requireBrokers(t, oneBroker) // the embedded broker accepts null keys in a compacted topic
	t.Parallel()
	s := newFixture(t)
	records := make([]*kgo.Record, 50)
	for i := range records {
		if records[i] = kgo.StringRecord("v"); i%10 != 3 {
			records[i].Key = fmt.Append(nil, i)
		}
	}
	c := s.rejectAll(s.topic("dead", 1, map[string]string{"cleanup.policy": "compact", "max.message.bytes": "1000"}), records)
	s.wait("the dead letters with a key", func() bool { return c.Stats().DeadLettered == 45 && c.Healthy() != nil })
	assert.ErrorContains(t, c.Healthy(), "Compacted topic cannot accept message without key")
}
