package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// loseZooKeeper holds the requests that wait for ZooKeeper, until the fault is removed. On a real broker, each
// of its hits would hold a request thread.
func (b *testEnv) loseZooKeeper() *testutil.ActiveFault {
	keys := []kmsg.Key{kmsg.DescribeConfigs, kmsg.CreateTopics, kmsg.CreatePartitions, kmsg.DeleteTopics}
	return b.Faults().Add(testutil.Fault{Client: "a", Keys: keys, Do: testutil.DelayRequests})
}

func TestWorkerStartsWithOneRequestWhileZooKeeperIsDown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3), testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
		b.CreateFilled("t", 10)
		held, began := b.loseZooKeeper(), time.Now()
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", unhurried, marshal.WithLogger(log))
		assert.InDelta(t, 5, time.Since(began).Seconds(), 0.5)
		assert.True(t, seen.WaitFor("warning", "its settings could not be checked"))

		k := collect(t, b.consumer(m, marshal.ConsumerOptions{WatchInterval: time.Minute}, "t"))
		time.Sleep(time.Minute)
		assert.Equal(t, upTo(10), k.Offsets("t", 0))
		assert.NoError(t, m.Healthy())
		assert.Equal(t, 1, held.Hits())
	})
}

func TestDialAsksOnceToCreateTheTopicWhileZooKeeperIsDown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3))
		held := b.loseZooKeeper()
		_, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
		assert.ErrorContains(t, err, "ZooKeeper")
		assert.Equal(t, 1, held.Hits())
	})
}

func TestWorkerThatLacksItsShardDoesNotPileUpRequestsWhileZooKeeperIsDown(t *testing.T) {
	for name, c := range map[string]struct {
		options []marshal.Option
		held    int
		says    string
	}{
		"with topic creation":    {held: 1, says: "ZooKeeper"}, // it does not grow a topic whose settings it has not seen
		"without topic creation": {options: []marshal.Option{marshal.WithoutTopicCreation()}, says: "it has 1 partitions and needs 32"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithBrokers(3), testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
			m := b.marshaler("a", append(c.options, unhurried)...)
			held := b.loseZooKeeper()
			require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 1, nil))
			time.Sleep(2 * time.Minute)
			assert.Equal(t, c.held, held.Hits())
			assert.ErrorContains(t, m.Healthy(), c.says)

			held.Remove()
			if c.held == 0 {
				b.AddPartitions(marshal.MarshalTopic, lease.Shards)
			}
			healthy(t, m)
		})
	}
}

func TestWorkerHoldsOneRequestThreadAlthoughItAsksASecondBrokerForMetadata(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3), testutil.WithTopic(marshal.MarshalTopic, lease.Shards), testutil.WithTopic("t", 3))
		b.SkipAudit = "the coordination topic stays too small"
		m := b.marshaler("a", unhurried)
		b.consumer(m, marshal.ConsumerOptions{WatchInterval: time.Second}, "t")
		held := b.loseZooKeeper()
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 1, nil))
		time.Sleep(time.Minute)
		assert.Equal(t, 1, held.Hits())
	})
}

func TestUnsafeTopicIsRefusedDespiteSlowOrClosedConnections(t *testing.T) {
	describe := []kmsg.Key{kmsg.DescribeConfigs}
	for name, fault := range map[string]testutil.Fault{
		"the settings take 4 s":    {Keys: describe, Do: testutil.DelayAnswers, Delay: 4 * time.Second},
		"every response takes 8 s": {Keys: []kmsg.Key{kmsg.Metadata, kmsg.DescribeConfigs}, Do: testutil.DelayAnswers, Delay: 8 * time.Second},
		"two connections close":    {Keys: describe, Do: testutil.Cut, Count: 2},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithBrokers(3))
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, map[string]string{"cleanup.policy": "compact"}))
			b.SkipAudit = "no client may use the topic"
			b.Faults().Add(fault)
			c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			if err == nil {
				c.Terminate()
			}
			assert.ErrorContains(t, err, "cleanup.policy is compact")
		})
	}
}

func TestTopicIsCreatedDespiteSlowOrLostResponses(t *testing.T) {
	create := []kmsg.Key{kmsg.CreateTopics}
	for name, c := range map[string]struct {
		brokers int
		fault   testutil.Fault
	}{
		"the refusal of three replicas takes 12 s": {1, testutil.Fault{Keys: create, Do: testutil.DelayAnswers, Delay: 12 * time.Second}},
		"the response is lost":                     {3, testutil.Fault{Keys: create, Do: testutil.LoseAnswers}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithBrokers(c.brokers))
			b.Faults().Add(c.fault)
			healthy(t, b.marshaler("a"))
		})
	}
}
