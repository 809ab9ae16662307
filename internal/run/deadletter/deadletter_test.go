package deadletter

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// message returns a message at t/1 with headers in the form "name=value".
func message(offset int64, headers ...string) *sarama.ConsumerMessage {
	m := &sarama.ConsumerMessage{Topic: "t", Partition: 1, Offset: offset, Timestamp: time.UnixMilli(1000 + offset)}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, "=")
		m.Headers = append(m.Headers, &sarama.RecordHeader{Key: []byte(name), Value: []byte(value)})
	}
	return m
}

// deadLetterHeaders returns the headers of a message's dead letter.
func deadLetterHeaders(offset int64, headers []string) (result []string) {
	for _, h := range Headers(message(offset, headers...), Failure{"g", 2, fmt.Sprint("error ", offset), 0}) {
		result = append(result, fmt.Sprintf("%s=%s", h.Key, h.Value))
	}
	return result
}

// releasedHeaders is deadLetterHeaders as the release at commit 291f842 writes them.
func releasedHeaders(offset int64, headers []string) []string {
	return append(headers, "marshal-topic=t", "marshal-partition=1", fmt.Sprint("marshal-offset=", offset),
		fmt.Sprint("marshal-timestamp=", 1000+offset), "marshal-group=g", "marshal-attempts=2", fmt.Sprint("marshal-error=error ", offset))
}

func TestFirstDeadLetterOfAMessageHasTheSameHeadersAsInAnOlderRelease(t *testing.T) {
	own := []string{"trace=1", "trace=2", "marshal-custom=x"}
	assert.Equal(t, releasedHeaders(5, own), deadLetterHeaders(5, own))
	_, ok := Parse(message(0, own...).Headers)
	assert.False(t, ok)
}

// Each time that a message becomes a dead letter again counts as another round.
func TestRepeatedDeadLettersOfAMessageAreCountedAcrossReleases(t *testing.T) {
	for releases := range 1 << 3 {
		headers := []string{"trace=1"}
		for round := range int64(3) {
			if releases>>round&1 == 1 {
				headers = releasedHeaders(10+round, headers)
			} else {
				headers = deadLetterHeaders(10+round, headers)
			}
		}
		info, ok := Parse(message(0, headers...).Headers)
		require.True(t, ok)
		assert.Equal(t, Info{Failure{"g", 2, "error 12", 0}, Origin{"t", 1, 12, 1012}, Origin{"t", 1, 10, 1010}, 3}, info, headers)
		assert.Equal(t, append(releasedHeaders(13, []string{"trace=1"}), "marshal-round=4", "marshal-first-topic=t",
			"marshal-first-partition=1", "marshal-first-offset=10", "marshal-first-timestamp=1010"), deadLetterHeaders(13, headers))
	}
}

func TestEighthDeadLetterOfAMessageIsRefusedAsALoop(t *testing.T) {
	for _, write := range []func(int64, []string) []string{deadLetterHeaders, releasedHeaders} {
		var headers []string
		for round := range int64(7) {
			require.NoError(t, CheckLoop(message(round, headers...)))
			headers = write(round, headers)
		}
		assert.ErrorIs(t, CheckLoop(message(7, headers...)), ErrLoop)
	}
}

func TestRepeatedDeadLettersOfAMessageAreCountedDespiteMalformedHeaders(t *testing.T) {
	for _, round := range []string{"", "x", "-5", "0", "99999999999999999999"} {
		headers := deadLetterHeaders(1, []string{"marshal-topic=u", "marshal-offset=x", "marshal-round=" + round})
		assert.Subset(t, headers, []string{"marshal-round=2", "marshal-first-topic=u", "marshal-first-offset=-1"})
	}
	assert.ErrorIs(t, CheckLoop(message(0, "marshal-topic=u", "marshal-topic=u", "marshal-round=2147483647")), ErrLoop)
}

func newTopic(t *testing.T, name string, existing ...string) (*Topic, *kfake.Cluster) {
	k, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, existing...))
	require.NoError(t, err)
	t.Cleanup(k.Close)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client, err := kafka.Dial(ctx, "test", k.ListenAddrs(), nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return NewTopic(client, name, []string{"orders"}), k
}

func TestMissingDeadLetterTopicErrorSuggestsASimilarTopic(t *testing.T) {
	topic, k := newTopic(t, "ordersq", "orders", "orders.dlq", "payments")
	var listings atomic.Int32
	k.ControlKey(int16(kmsg.Metadata), func(r kmsg.Request) (kmsg.Response, error, bool) {
		if r.(*kmsg.MetadataRequest).Topics == nil {
			listings.Add(1)
		}
		return nil, nil, false
	})
	errs := append(topic.Write(t.Context(), []Letter{{Message: message(0)}, {Message: message(1)}}), topic.Check(t.Context()))
	for _, err := range errs {
		assert.ErrorIs(t, err, kafka.ErrUnknownTopic)
		assert.Regexp(t, `^topic ordersq is missing .*; did you mean "orders.dlq"\?$`, err.Error())
		assert.Equal(t, `dead-letter topic ordersq is missing; did you mean "orders.dlq"?`, Reason(err, 100))
		assert.Equal(t, `the dead-letter topic is missing; did you mean "orders.dlq"?`, Reason(err, 60))
	}
	assert.EqualValues(t, 1, listings.Load())
}

func TestDeadLetterTopicThatRefusesWritesIsNotReportedAsMissing(t *testing.T) {
	for refusal, want := range map[*kerr.Error]string{
		kerr.UnknownTopicOrPartition:  "broker error 3",
		kerr.TopicAuthorizationFailed: "lacks the Write ACL",
		kerr.MessageTooLarge:          "max.message.bytes",
		kerr.InvalidRecord:            "a compacted topic needs a key",
		kerr.NotEnoughReplicas:        "in-sync replicas",
	} {
		topic, k := newTopic(t, "dead", "dead")
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: refusal, Count: -1})
		err := topic.Write(t.Context(), []Letter{{Message: message(0)}})[0]
		assert.Contains(t, Reason(err, 100), want)
		assert.NotContains(t, Reason(err, 100), "missing")
		_, shared := topic.RetryIn(err)
		assert.Equal(t, refusal != kerr.MessageTooLarge && refusal != kerr.InvalidRecord, shared)
	}
}

func TestHintForAMissingTopicNamesItsRetention(t *testing.T) {
	err := &MissingError{Topic: "dlq", Err: kafka.ErrUnknownTopic}
	assert.ErrorContains(t, err, "create it with retention.ms=-1, which keeps every dead letter on disk")
	assert.Equal(t, "dead-letter topic dlq is missing; create it with retention.ms=-1", Reason(err, 100))
}

func TestPartitionCountOfAnEarlierRoundIsIgnored(t *testing.T) {
	headers := releasedHeaders(10, nil)
	info, _ := Parse(message(0, append(headers, "marshal-partitions=6")...).Headers)
	assert.EqualValues(t, 6, info.Partitions)
	info, _ = Parse(message(0, releasedHeaders(11, append(headers, "marshal-partitions=6"))...).Headers)
	assert.Zero(t, info.Partitions)
}
