//go:build compat

package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

const deadLetterTopic = "orders.dlq" // the topic to which the program in ./reject writes dead letters

// deadLetter is a record of the dead-letter topic.
type deadLetter struct {
	Partition  int32 // -1 if there is no key, because the record can then go to any partition
	Key, Value []byte
	Headers    []header
}

type header struct{ Key, Value string }

// last returns the value of the last header with the given key, which is the one that counts.
func (l deadLetter) last(key string) string {
	for _, h := range slices.Backward(l.Headers) {
		if h.Key == key {
			return h.Value
		}
	}
	return ""
}

// orders returns the messages that the dead-letter fixtures were made from.
func orders() []testutil.Message {
	messages := []testutil.Message{
		{Value: []byte("no key")},
		{Key: []byte("tombstone")},
		{Key: []byte("empty"), Value: []byte{}},
		{Key: []byte{0xff, 0}, Value: []byte{0, 0xff}, Headers: []kmsg.Header{
			{Key: "traceparent", Value: []byte("00-1")}, {Key: "tag", Value: []byte("a")}, {Key: "tag", Value: []byte("b")},
		}},
	}
	for i := range 4 {
		messages = append(messages, testutil.Message{Key: fmt.Append(nil, "customer-", i), Value: []byte("order")})
	}
	for i := range messages {
		messages[i].Time = time.UnixMilli(1_700_000_000_000 + int64(i))
	}
	return messages
}

// deadLetters makes version v reject the messages in one partition, and returns their dead letters in order.
func (v version) deadLetters(t *testing.T, partition int32, messages []testutil.Message) []deadLetter {
	broker := testutil.NewCluster(t, testutil.WithTopic(topic, partitions), testutil.WithTopic(deadLetterTopic, partitions))
	_, err := broker.Produce(topic, partition, messages...)
	require.NoError(t, err)
	v.tool(t, v.binary("reject"), broker.Addrs()[0], fmt.Sprint(len(messages)))

	client, err := kgo.NewClient(kgo.SeedBrokers(broker.Addrs()...), kgo.ConsumeTopics(deadLetterTopic))
	require.NoError(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var letters []deadLetter
	for len(letters) < len(messages) {
		fetches := client.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		for _, r := range fetches.Records() {
			l := deadLetter{Partition: r.Partition, Key: r.Key, Value: r.Value}
			if r.Key == nil {
				l.Partition = -1
			}
			for _, h := range r.Headers {
				l.Headers = append(l.Headers, header{h.Key, string(h.Value)})
			}
			letters = append(letters, l)
		}
	}
	slices.SortFunc(letters, func(a, b deadLetter) int { return strings.Compare(a.last("marshal-offset"), b.last("marshal-offset")) })
	return letters
}

// assertSameDeadLetters checks that got has the records of want. It may have additional headers.
func assertSameDeadLetters(t *testing.T, want, got []deadLetter) {
	t.Helper()
	require.Len(t, got, len(want))
	for i, l := range got {
		l.Headers = slices.DeleteFunc(l.Headers, func(h header) bool { return want[i].last(h.Key) == "" })
		assert.Equal(t, want[i], l)
	}
}

func TestDeadLettersKeepTheirPartitionAndHeaders(t *testing.T) {
	forEachReleaseInParallel(t, laterReleases, func(t *testing.T, release version) {
		var want []deadLetter
		readFixture(t, deadLetterFixtures, release, &want)
		assertSameDeadLetters(t, want, current.deadLetters(t, 1, orders()))
	})
}

// An operator copies one version's dead letters back to the source topic, and they fail again under the
// other version.
func TestDeadLetterThatFailsAgainGetsHeadersForTheNewFailure(t *testing.T) {
	forEachReleaseInParallel(t, laterReleases, func(t *testing.T, release version) {
		var released []deadLetter
		readFixture(t, deadLetterFixtures, release, &released)
		lettersFor := map[version][]deadLetter{current: released}
		if release.isBuilt() {
			lettersFor[release] = current.deadLetters(t, 1, orders())
		}
		for reader, letters := range lettersFor {
			var copies []testutil.Message
			for _, l := range letters {
				m := testutil.Message{Key: l.Key, Value: l.Value}
				for _, h := range l.Headers {
					m.Headers = append(m.Headers, kmsg.Header{Key: h.Key, Value: []byte(h.Value)})
				}
				copies = append(copies, m)
			}
			for i, again := range reader.deadLetters(t, 2, copies) {
				first := letters[i]
				assert.Equal(t, deadLetter{first.Partition, first.Key, first.Value, again.Headers}, again, reader)
				assert.Equal(t, "2", again.last("marshal-partition"), reader)
				for _, key := range []string{"traceparent", "tag", "marshal-topic", "marshal-offset", "marshal-group", "marshal-attempts", "marshal-error"} {
					assert.Equal(t, first.last(key), again.last(key), "%s: %s", reader, key)
				}
			}
		}
	})
}

func TestRecordLetters(t *testing.T) {
	skipUnlessRecording(t)
	writeFixture(t, deadLetterFixtures, lastRelease.deadLetters(t, 1, orders()))
}
