package test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// newSinglePartition starts a cluster whose topic "t" has one partition with 100 messages.
func newSinglePartition(t *testing.T, options ...testutil.Option) *testEnv {
	b := newEnvWith(t, append(options, testutil.WithTopic("t", 1))...)
	b.ProduceNumbered("t", 1, 0, 100)
	return b
}

// respondToFetch responds at once to Fetch requests for t/0, unless respond returns false.
func (b *testEnv) respondToFetch(respond func(*kmsg.FetchResponse, *kmsg.FetchResponseTopicPartition) bool) {
	id := b.Kfake().TopicInfo("t").TopicID
	b.Kfake().ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		resp, p := req.ResponseKind().(*kmsg.FetchResponse), kmsg.NewFetchResponseTopicPartition()
		if topics := req.(*kmsg.FetchRequest).Topics; len(topics) != 1 || topics[0].TopicID != id || !respond(resp, &p) {
			return nil, nil, false
		}
		resp.Topics = []kmsg.FetchResponseTopic{{TopicID: id, Partitions: []kmsg.FetchResponseTopicPartition{p}}}
		return resp, nil, true
	})
}

func TestLastingFetchFailuresAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		code, topLevel int16
		records        []byte
		want           string
	}{
		"not leader":    {code: 6, want: "broker error 6 "},
		"storage error": {code: 56, want: "broker error 56 "},
		"top level":     {topLevel: 100, want: "broker error 100 "},
		"out of range":  {code: 1, want: "out of range"},
		"empty":         {want: "no records"},
		"partial batch": {records: make([]byte, 10), want: "no records"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newSinglePartition(t)
			var repaired atomic.Bool
			b.respondToFetch(func(r *kmsg.FetchResponse, p *kmsg.FetchResponseTopicPartition) bool {
				r.ErrorCode, p.ErrorCode, p.RecordBatches, p.HighWatermark = c.topLevel, c.code, c.records, 100
				return !repaired.Load()
			})
			log, seen := testenv.CaptureLogs(t)
			consumer := b.consumer(b.marshaler("a", marshal.WithLogger(log)), marshal.ConsumerOptions{}, "t")
			k := collect(t, consumer)
			eventually(t, "a warning", func() bool { return seen.Has("warning", c.want) })
			require.ErrorContains(t, consumer.Healthy(), c.want)
			require.Less(t, consumer.Stats().Fetches, int64(60))

			repaired.Store(true)
			eventually(t, "recovery", func() bool { return k.Count() >= 100 && consumer.Healthy() == nil })
			require.Equal(t, upTo(100), k.Offsets("t", 0))
		})
	}
}

func TestBriefFetchErrorDoesNotReachTheReader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSinglePartition(t)
		var failed atomic.Bool
		b.respondToFetch(func(_ *kmsg.FetchResponse, p *kmsg.FetchResponseTopicPartition) bool {
			p.ErrorCode = int16(sarama.ErrRequestTimedOut)
			return !failed.Swap(true)
		})
		m, err := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, m.Commit())
	})
}

func TestBrokerThatIgnoresMaxWaitIsNotFlooded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSinglePartition(t)
		b.respondToFetch(func(*kmsg.FetchResponse, *kmsg.FetchResponseTopicPartition) bool { return true })
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		eventually(t, "a fetch", func() bool { return c.Stats().Fetches > 0 })
		require.Never(t, func() bool { return c.Stats().Fetches > 50 }, time.Second, 20*time.Millisecond)
	})
}

func TestBriefOutOfRangeDoesNotResetTheOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSinglePartition(t)
		k := collect(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxWait: 50 * time.Millisecond}, "t"))
		eventually(t, "the backlog", func() bool { return k.Count() == 100 })
		var fetches atomic.Int32
		b.Kfake().ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
			b.Kfake().KeepControl()
			topic := req.(*kmsg.ListOffsetsRequest).Topics[0]
			resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
			resp.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: 99}}}}
			return resp, nil, topic.Topic == "t" && topic.Partitions[0].Timestamp == sarama.OffsetNewest && fetches.Load() <= 2
		})
		b.respondToFetch(func(_ *kmsg.FetchResponse, p *kmsg.FetchResponseTopicPartition) bool {
			p.ErrorCode = int16(sarama.ErrOffsetOutOfRange)
			return fetches.Add(1) <= 2
		})
		eventually(t, "the errors to end", func() bool { return fetches.Load() > 3 })
		b.ProduceNumbered("t", 1, 100, 1)
		eventually(t, "the next message", func() bool { return k.Count() > 100 })
		require.Equal(t, upTo(101), k.Offsets("t", 0))
	})
}

// The timers outlast the test, so it passes only if nothing waits for them.
func TestLeaderChangeDoesNotWaitForTimers(t *testing.T) {
	for name, options := range map[string]marshal.ConsumerOptions{
		"backoff":   {RetryBackoffMin: time.Minute, RetryBackoffMax: time.Minute, MaxWait: 20 * time.Millisecond, WatchInterval: time.Minute},
		"long poll": {MaxWait: time.Minute},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newSinglePartition(t, testutil.WithBrokers(9))
			k := collect(t, b.consumer(b.marshaler("a"), options, "t"))
			for i := range 12 {
				eventually(t, "a message from the new leader", func() bool { return k.Count() == 100+i })
				require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, int32(i%9)))
				b.ProduceNumbered("t", 1, 100+i, 1)
			}
			require.Equal(t, upTo(111), k.Offsets("t", 0)[:111])
		})
	}
}

// This test measures the heap, so it is not parallel. It uses real sockets, whose buffers are not on the heap.
func TestRetainedMessagesDoNotKeepWholeFetchResponsesInMemory(t *testing.T) {
	const rounds = 40
	b := newEnvWith(t, testutil.WithTopic("t", 1))
	for range rounds {
		b.ProduceNumbered("t", 1, 0, 1)
		_, err := b.Fill("t", 0, 1, 500_000)
		require.NoError(t, err)
	}
	m := b.marshaler("a", unhurried)
	before := testenv.LiveHeap()
	c := b.consumer(m, marshal.ConsumerOptions{}, "t")
	var small [][]byte
	for range 2 * rounds {
		m, err := c.FetchMessage(within(t, patience))
		require.NoError(t, errors.Join(err, m.Commit()))
		if len(m.Value) == 1 {
			small = append(small, m.Value)
		}
	}
	c.Terminate(true)
	// The broker is in this process too, and frees its copies of the responses a little later.
	eventually(t, "less than 8 of the 20 MB fetched to remain", func() bool { return testenv.LiveHeap()-before < 8<<20 })
	require.Len(t, small, rounds)
}

func TestSlowDialOpensNoSpareConnections(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSinglePartition(t)
		b.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.ApiVersions}, Do: testutil.DelayAnswers, Delay: 600 * time.Millisecond, Count: 1})
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "the backlog", func() bool { return k.Count() == 100 })
		require.EqualValues(t, 1, c.Stats().Dials)
	})
}
