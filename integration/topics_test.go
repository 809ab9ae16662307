//go:build integration

package integration

import (
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// The topic is created while the group waits for it, and later gets more partitions.
func TestNewTopicAndAddedPartitionsAreConsumed(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second))
	name := "later-" + s.run
	s.start(s.worker("a", []string{name}))
	s.start(s.worker("b", []string{name}))
	s.awaitView("both workers to join", func(v view) bool { return v.members == 2 })
	s.create(name, 4, nil)
	begun := time.Now()
	s.awaitBalanced(2, 4)
	figure(t, "a new topic is assigned %v after it had leaders (workers check for it each second)", time.Since(begun).Round(time.Millisecond))
	s.fill(name, 4, 100)
	require.NoError(t, s.admin.CreatePartitions(name, 10, nil, false))
	s.wait("leaders for the new partitions", func() bool { return s.partitions(name) == 10 })
	begun = time.Now()
	s.awaitBalanced(2, 10)
	figure(t, "6 more partitions are assigned after %v", time.Since(begun).Round(time.Millisecond))
	s.fill(name, 10, 50) // new partitions start at offset 0, even if written to before they are claimed
	s.finish()
	v := s.checkDeliveries()
	assert.Zero(t, v.Duplicates)
}

// A topic that is deleted and created again with the same name is a new topic, whose offsets start at 0.
func TestRecreatedTopicIsConsumedFromOffsetZero(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second))
	const partitions, n = 4, 100
	topic := s.topic("t", partitions, nil)
	s.fill(topic, partitions, n)
	s.start(s.worker("a", []string{topic}))
	s.start(s.worker("b", []string{topic}))
	s.awaitBalanced(2, partitions)
	s.awaitCommitted()
	count := func() int {
		logs, err := testutil.ReadHandoutLogs(s.dir)
		require.NoError(t, err)
		n := 0
		for _, l := range logs {
			n += len(l.Handouts)
		}
		return n
	}
	require.Equal(t, partitions*n, count())
	s.recreated = true
	require.NoError(t, s.admin.DeleteTopic(topic))
	s.wait("the topic to disappear", func() bool { return s.partitions(topic) == 0 })
	s.create(topic, partitions, nil)
	begun := time.Now()
	s.produced = map[testutil.Place][]testutil.Span{}
	s.fill(topic, partitions, n/2)
	s.wait("all messages of the re-created topic", func() bool { return count() >= partitions*(n+n/2) })
	figure(t, "all messages of a re-created topic were read %v after it had leaders", time.Since(begun).Round(time.Millisecond))
	s.awaitBalanced(2, partitions)
	s.sleep(time.Second)
	assert.Equal(t, partitions*(n+n/2), count(), "each message of the old and the new topic should be delivered once")
	s.finish()
}

// The coordination topic always uses the broker's timestamps. StartAt works on a data topic that uses them too.
func TestCoordinationTopicAndStartAtWorkWithLogAppendTime(t *testing.T) {
	runInParallel(t)
	s := newFixture(t)
	results, err := s.admin.DescribeConfigs([]*sarama.ConfigResource{{Type: sarama.TopicResource, Name: marshal.MarshalTopic}}, sarama.DescribeConfigsOptions{})
	require.NoError(t, err)
	require.Len(t, results, 1)
	entries := results[0].Configs
	at := slices.IndexFunc(entries, func(e sarama.ConfigEntry) bool { return e.Name == "message.timestamp.type" })
	require.GreaterOrEqual(t, at, 0)
	assert.Equal(t, "LogAppendTime", entries[at].Value)

	topic := s.topic("t", 1, map[string]string{"message.timestamp.type": "LogAppendTime"})
	s.fill(topic, 1, 10)
	s.sleep(100 * time.Millisecond)
	since := time.Now()
	s.sleep(100 * time.Millisecond)
	s.fill(topic, 1, 10)
	m := s.marshaler("reader")
	defer m.Terminate()
	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{StartOffset: marshal.StartAt(since)})
	require.NoError(t, err)
	msg, err := c.FetchMessage(s.within(patience))
	require.NoError(t, err)
	assert.EqualValues(t, 10, msg.Offset, "StartAt should start at the first message appended after its time")
	assert.WithinDuration(t, time.Now(), msg.Timestamp, 30*time.Second)
	assert.False(t, msg.Timestamp.Before(since.Truncate(time.Millisecond)))
	require.NoError(t, msg.Commit())
}

// A new group claims 1,000 partitions, first with one worker and then with ten that start together.
func TestColdStartClaimsAThousandPartitions(t *testing.T) {
	requireBrokers(t, oneBroker|embedded)
	const partitions = 1000
	var topic string
	for _, fleetSize := range []int{1, 10} {
		s := newFixture(t)
		if topic == "" || s.embeddedCluster != nil {
			topic = s.topic("cold", partitions, nil)
		}
		w := func(i int) workers.Worker { return s.worker("w"+string(rune('0'+i)), []string{topic}) }
		begun := time.Now()
		for i := range fleetSize {
			s.start(w(i))
		}
		s.awaitView("the first member", func(v view) bool { return v.members > 0 })
		joined := time.Since(begun)
		s.awaitView("every partition to have an owner", func(v view) bool { return len(v.owner) == partitions && v.free() == 0 })
		held := time.Since(begun)
		s.awaitBalanced(fleetSize, partitions)
		figure(t, "%d process(es): the first has joined after %v, all 1,000 held after %v, balanced after %v",
			fleetSize, joined.Round(time.Millisecond), held.Round(time.Millisecond), time.Since(begun).Round(time.Millisecond))
		for _, p := range s.running() {
			s.term(p)
		}
		if fleetSize == 10 {
			require.NoError(t, s.admin.DeleteTopic(topic)) // so many partitions keep a broker busy
		}
	}
}
