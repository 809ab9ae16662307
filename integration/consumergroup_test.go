//go:build integration

package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// eachGroupProtocol runs a test for both values of Kafka's group.protocol; "consumer" is KIP-848.
func eachGroupProtocol(t *testing.T, test func(t *testing.T, protocol string)) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	for _, protocol := range []string{"classic", "consumer"} {
		t.Run(protocol, func(t *testing.T) { test(t, protocol) })
	}
}

// kafkaOffset returns the group's committed offset in Kafka, or -1 if it cannot be read.
func (s *fixture) kafkaOffset(topic string, partition int32) int64 {
	cs := []kafka.Committed{{Topic: topic, Partition: partition}}
	if err := s.client.FetchOffsets(s.within(patience), s.group, cs); err != nil {
		s.t.Logf("reading the committed offset of %s/%d: %v", topic, partition, err)
		return -1
	}
	return cs[0].Offset
}

func TestConsoleConsumerInTheGroupCausesNoMessageLoss(t *testing.T) {
	eachGroupProtocol(t, func(t *testing.T, protocol string) {
		const total, processed = 5000, 539
		s := newFixture(t)
		topic := s.topic("t", 1, nil)
		s.fill(topic, 1, total)
		m := s.marshaler("a")
		defer m.Terminate()
		c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{})
		require.NoError(t, err)
		ctx := s.within(patience)
		for range processed {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
		}
		require.NoError(t, c.Flush(ctx))

		// The partition's owner checks periodically for other consumers in the group, and can miss one
		// that leaves quickly. So the console consumer waits for one more message, which is written
		// only after the owner has logged its warning.
		const unprocessed = total - processed + 1
		wait := startKafkaScript(t, "tool", "kafka-console-consumer", "--topic", topic, "--group", s.group,
			"--command-property", "group.protocol="+protocol,
			"--max-messages", fmt.Sprint(unprocessed), "--timeout-ms", fmt.Sprint(patience.Milliseconds()))
		s.wait("the owner to warn about the other consumer", func() bool { return s.countLogged("give it another group id") > 0 })
		s.fill(topic, 1, 1)
		require.Contains(t, wait(), fmt.Sprintf("a total of %d messages", unprocessed))
		m.Terminate()

		s.start(s.worker("a2", []string{topic}, withClientID("a")))
		s.awaitCommitted()
		s.finish()
		got, _ := s.delivered(testutil.Place{Topic: topic}, 0)
		require.Equal(t, unprocessed, len(got), "messages delivered after the restart")
		assert.EqualValues(t, processed, got[0])
	})
}

func TestOffsetResetOnARunningGroupIsOverwritten(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	const total = 200
	s := newFixture(t)
	topic := s.topic("t", 1, nil)
	s.fill(topic, 1, total)
	// A new owner repeats its commit for two intervals, which would overwrite the reset unseen.
	a := s.start(s.worker("a", []string{topic}, func(w *workers.Worker) { w.Options.CommitInterval = 10 * time.Millisecond }))
	s.wait("the commit", func() bool { return s.kafkaOffset(topic, 0) == total })

	kafkaScript(t, "reset-offsets", s.group, "--topic", topic, "--to-offset", "50")
	reset := time.Now()
	s.poll(200*time.Millisecond, "a warning and the restored offset", func() bool {
		return s.countLogged("marshal seek") > 0 && s.kafkaOffset(topic, 0) == total
	})
	figure(t, "the reset was overwritten after %v", time.Since(reset).Round(time.Millisecond))
	assert.Less(t, time.Since(reset), 30*time.Second)

	s.kill(a)
	s.fill(topic, 1, 10)
	s.start(s.worker("b", []string{topic}))
	s.awaitCommitted()
	s.finish()
	assert.Zero(t, s.checkDeliveries().Duplicates, "a later crash does not apply the reset")
}

func TestMigrationFromAConsumerGroupLosesAndRepeatsNothing(t *testing.T) {
	eachGroupProtocol(t, func(t *testing.T, protocol string) {
		const partitions = 4
		s := newFixture(t)
		topic := s.topic("t", partitions, nil)
		s.load(topic, partitions, loadInterval)
		var options []kgo.Opt
		if protocol == "consumer" {
			options = append(options, kgo.ServerSideBalancer())
		}
		old := s.franzGroup(s.group, topic)
		old.start("a", s.addrs, workers.Connection{}, options...)
		old.start("b", s.addrs, workers.Connection{}, options...)
		s.wait("the consumer group to read", func() bool { return old.reads("a", 0) > 0 && old.reads("b", 0) > 0 })
		require.Contains(t, kafkaScript(t, "tool", "kafka-consumer-groups", "--list", "--type", protocol), s.group)

		a := s.join(s.worker("a", []string{topic}))
		old.stop("a")
		since := testutil.Now()
		s.wait("the consumer group to rebalance", func() bool { return old.reads("b", since) == partitions })
		b := s.join(s.worker("b", []string{topic}))
		s.sleep(2 * marshal.HeartbeatInterval) // long enough for the workers to claim, if they were going to
		require.Zero(t, a.Handed()+b.Handed(), "messages delivered beside the consumer group")
		assert.NoError(t, a.Marshaler.Healthy(), "a worker on standby must not block the deploy")

		old.stop("b")
		left := time.Now()
		s.wait("the workers to resume", func() bool { return s.reads("a", 0)+s.reads("b", 0) >= partitions })
		figure(t, "every partition resumed %v after the consumer group left", time.Since(left).Round(time.Millisecond))
		s.finish()

		// The checker expects exactly the messages that the consumer group did not receive.
		for p := range s.produced {
			s.produced[p] = []testutil.Span{{From: old.offset(p.Partition), To: s.end(p)}}
		}
		assert.Zero(t, s.checkDeliveries().Duplicates)
	})
}
