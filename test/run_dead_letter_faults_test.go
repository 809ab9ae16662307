package test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func rejectAll(_ context.Context, m *marshal.Message) error {
	return marshal.Permanent(fmt.Errorf("rejected offset %d", m.Offset))
}

// runUntilCleanup runs a consumer whose handler rejects every message.
func runUntilCleanup(t *testing.T, c *marshal.Consumer, options marshal.RunOptions) {
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, c.Run(t.Context(), rejectAll, options)) })
	t.Cleanup(running.Wait)
}

func TestDeadLetterWriteFailsOverFromAnUnresponsiveLeader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic("t", 1), testutil.WithTopic("dead", 1))
		config := b.Config("a")
		config.Net.ReadTimeout = time.Hour // only failover can end the write
		c := b.consumer(b.marshaler("a", marshal.WithSaramaConfig(config)), quickCommits, "t")
		silent, written := b.Kfake().LeaderFor("dead", 0), make(chan struct{}, 100)
		b.onDeadLetterWrite(func(*kmsg.ProduceRequest) bool {
			written <- struct{}{}
			return b.Kfake().CurrentNode() == silent
		})
		b.produceKeys(0, "k")
		runUntilCleanup(t, c, toDeadTopic)
		eventually(t, "the first write", func() bool { return len(written) > 0 })
		require.NoError(t, b.Kfake().MoveTopicPartition("dead", 0, 1-silent))
		eventually(t, "the dead letter", func() bool { return c.Stats().DeadLettered == 1 })
	})
}

// countingDialer counts the connections that one client opens.
type countingDialer struct {
	network *memnet.Network
	dials   atomic.Int32
}

func (d *countingDialer) Dial(network, addr string) (net.Conn, error) {
	d.dials.Add(1)
	return d.network.Dial(network, addr)
}

func TestRefusedDeadLettersKeepTheirConnectionAndShareABackoff(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, cycleKeys(200, 200)...)
		require.NoError(t, b.CreateTopic("dead", 1, nil))
		var writes atomic.Int32
		b.onDeadLetterWrite(func(*kmsg.ProduceRequest) bool { writes.Add(1); return false })
		fault := b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "dead", Err: kerr.TopicAuthorizationFailed, Count: -1})
		config, dialer := b.Config("a"), &countingDialer{network: memnet.Of(t)}
		config.Net.Proxy.Dialer = dialer
		m := b.marshaler("a", unhurried, marshal.WithSaramaConfig(config))
		c := b.consumer(m, quickCommits, "t")
		began := time.Now()
		runUntilCleanup(t, c, marshal.RunOptions{DeadLetterTopic: "dead", RetryBackoffMin: time.Millisecond, RetryBackoffMax: time.Millisecond})
		eventually(t, "refused writes", func() bool { return writes.Load() >= 9 })
		assert.Greater(t, time.Since(began), 2*time.Second)
		assert.Less(t, dialer.dials.Load(), int32(12))
		assert.Contains(t, awaitCondition(t, m.State, 0, marshal.ConditionBlocked).Reason, "lacks the Write ACL")
		fault.Remove()
		eventually(t, "the dead letters", func() bool { return c.Stats().DeadLettered == 200 })
	})
}

func TestADeadLetterThatOnlyFitsCompressedIsWritten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 1), testutil.WithTopic("dead", 1))
		producer := b.Kgo(kgo.ProducerBatchMaxBytes(2<<20), kgo.ProducerBatchCompression(kgo.GzipCompression()))
		defer producer.Close()
		value := bytes.Repeat([]byte("a line of text\n"), 100_000)
		require.NoError(t, producer.ProduceSync(within(t, patience), &kgo.Record{Topic: "t", Value: value}).FirstErr())
		w := b.runWorker("a", quickCommits, toDeadTopic, rejectAll)
		w.awaitPosition(1)
		deadLetter := testenv.FetchUncommitted(t, b.consumer(w.m, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "dead"), 1)[0]
		assert.True(t, bytes.Equal(value, deadLetter.Value))
	})
}

func TestAMisspelledDeadLetterTopicIsReportedWithTheNearestName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "k")
		require.NoError(t, b.CreateTopic("t.dead", 1, nil))
		// The consumed topic's name is as close to the misspelling as the right one, but it cannot be
		// the dead-letter topic.
		w := b.runWorker("a", quickCommits, marshal.RunOptions{DeadLetterTopic: "t.d"}, rejectAll)
		assert.Equal(t, `dead-letter topic t.d is missing; did you mean "t.dead"?; the handler failed with an error`,
			awaitCondition(t, w.m.State, 0, marshal.ConditionBlocked).Reason)
		assert.ErrorContains(t, w.Healthy(), `did you mean "t.dead"?`)
		assert.True(t, w.logs.WaitFor("warning", `will block their keys: topic t.d is missing (unknown topic or partition): create it with retention.ms=-1, `+
			`which keeps every dead letter on disk until you delete it, or correct DeadLetterTopic; did you mean "t.dead"?`))
	})
}

func TestAMissingDeadLetterTopicIsReportedWithoutUnlikeTopicsOrInputs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "k")
		require.NoError(t, b.CreateTopic("payments", 1, nil))
		require.NoError(t, b.CreateTopic("t.e", 1, nil))
		o := quickCommits
		o.TopicPattern = regexp.MustCompile(`^t\.e$`)
		w := b.runWorker("a", o, marshal.RunOptions{DeadLetterTopic: "t.d"}, rejectAll)
		require.True(t, w.logs.WaitFor("warning", "topic t.d is missing"))
		assert.False(t, w.logs.Has("warning", "did you mean"), w.logs.Lines())
	})
}

func TestAMisspelledDeadLetterTopicIsReportedUnderExactlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t)
		require.NoError(t, b.CreateTopic("t.dead", 1, nil))
		w := b.runWorker("a", once, marshal.RunOptions{DeadLetterTopic: "t.d"}, rejectAll)
		require.True(t, w.logs.WaitFor("warning", `did you mean "t.dead"?`))
		b.produceKeys(0, "k")
		assert.Equal(t, `dead-letter topic t.d is missing; did you mean "t.dead"?`, awaitCondition(t, w.m.State, 0, marshal.ConditionBlocked).Reason)
		assert.ErrorContains(t, w.Healthy(), `did you mean "t.dead"?`)
	})
}

func TestMessageThatIsDeadLetteredAgainHasNoDuplicateHeaders(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "k")
		require.NoError(t, b.CreateTopic("dead", 1, nil))
		w := b.runWorker("a", quickCommits, toDeadTopic, rejectAll)
		deadLetters := b.consumer(w.m, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "dead")
		deadLetter := testenv.FetchUncommitted(t, deadLetters, 1)[0]
		for range 3 {
			copied := testutil.Message{Key: deadLetter.Key, Value: deadLetter.Value}
			for _, h := range deadLetter.Headers {
				copied.Headers = append(copied.Headers, kmsg.Header{Key: string(h.Key), Value: h.Value})
			}
			_, err := b.Produce("t", 0, copied)
			require.NoError(t, err)
			deadLetter = testenv.FetchUncommitted(t, deadLetters, 1)[0]
		}
		var got []string
		for _, h := range deadLetter.Headers {
			if !strings.HasSuffix(string(h.Key), "-timestamp") {
				got = append(got, fmt.Sprintf("%s=%s", h.Key, h.Value))
			}
		}
		assert.Equal(t, []string{
			"marshal-topic=t", "marshal-partition=0", "marshal-offset=3", "marshal-group=g", "marshal-attempts=1", "marshal-error=rejected offset 3",
			"marshal-partitions=1", "marshal-round=4", "marshal-first-topic=t", "marshal-first-partition=0", "marshal-first-offset=0",
		}, got)
	})
}

func TestDeadLetterLoopBetweenTwoGroupsIsStoppedAfterSevenRounds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("orders.eu", 1), testutil.WithTopic("orders.a.dlq", 1), testutil.WithTopic("orders.b.dlq", 1))
		var members []*marshal.Marshaler
		var consumers []*marshal.Consumer
		for _, group := range []string{"a", "b"} {
			m, err := marshal.NewMarshaler("worker", group, b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			t.Cleanup(m.Terminate)
			c := b.consumer(m, marshal.ConsumerOptions{TopicPattern: regexp.MustCompile(`^orders\.`)})
			runUntilCleanup(t, c, marshal.RunOptions{DeadLetterTopic: "orders." + group + ".dlq"})
			eventually(t, "the pattern to leave out the group's own topic", func() bool { return len(c.Topics()) == 2 })
			members, consumers = append(members, m), append(consumers, c)
		}
		_, err := b.Produce("orders.eu", 0, testutil.Text("poison"))
		require.NoError(t, err)
		for i, c := range consumers {
			eventually(t, "the loop to end", func() bool { return c.Healthy() != nil || c.Stats().DeadLettered > 7 })
			require.ErrorContains(t, c.Healthy(), "dead letters are looping: the message has been a dead letter 7 times")
			assert.Contains(t, awaitCondition(t, members[i].State, 0, marshal.ConditionBlocked).Reason, "set ExcludePattern")
		}
		for _, topic := range []string{"orders.a.dlq", "orders.b.dlq"} {
			_, next, err := b.Offsets(topic, 0)
			require.NoError(t, err)
			assert.EqualValues(t, 7, next)
		}
	})
}
