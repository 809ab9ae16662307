//go:build integration

package integration

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// shard returns the partition of the coordination topic that holds the group's records. The protocol
// fixes this formula.
func (s *fixture) shard() int32 {
	sum := sha256.Sum256([]byte(s.group))
	return int32(binary.BigEndian.Uint64(sum[:8]) % 32)
}

// leader waits until a partition has a leader, and returns that broker's ID.
func (s *fixture) leader(topic string, partition int32) int32 {
	s.t.Helper()
	var id int32
	s.wait("a leader of "+topic, func() bool {
		topics, err := s.client.Topics(s.within(patience), topic)
		if err != nil || len(topics[topic].Partitions) <= int(partition) {
			return false
		}
		id = topics[topic].Partitions[partition].Leader
		return id > 0
	})
	return id
}

// testBrokerOutage has three workers read a replicated topic while one broker is disrupted. The choose
// function selects the broker, and the act function disrupts it. No partition may move and no worker
// may be evicted. The test measures how long delivery pauses. The topic has a backlog, so that a pause
// in producing does not affect the result.
func testBrokerOutage(t *testing.T, choose func(s *fixture, topic string) int32, act func(s *fixture, broker string)) {
	requireBrokers(t, threeBrokers)
	s := newFixture(t)
	const partitions = 6
	topic := s.topic("t", partitions, nil)
	s.fillInBatches(topic, partitions, 5_000, 40)
	for i := range 3 {
		s.start(s.worker(fmt.Sprint("w", i), []string{topic}, func(w *workers.Worker) {
			w.Readers, w.Pace, w.Options.StrictOrdering, w.Options.MaxBufferedBytes = 4, loadInterval, true, 64<<10
		}))
	}
	s.awaitBalanced(3, partitions)
	s.sleep(3 * time.Second)
	before, begun := s.groupView(), testutil.Now()
	broker := choose(s, topic)
	led := map[int32]bool{}
	for p := range int32(partitions) {
		led[p] = s.leader(topic, p) == broker
	}
	act(s, fmt.Sprint(broker))
	s.wait("delivery to resume", func() bool { return s.flowing(topic, partitions) })
	s.sleep(3 * time.Second)
	s.awaitBalanced(3, partitions)
	assert.Zero(t, moved(before, s.groupView()), "no partition should move")
	s.finish()
	s.checkDeliveries()
	evicted := s.countLogged(evictedText) + s.countLogged(rejoinedText)
	figure(t, "longest delivery pause of each partition: of those that the broker led %s, of the others %s; evictions of live workers: %d",
		summarize(s.pauses(topic, begun, func(p int32) bool { return led[p] })), summarize(s.pauses(topic, begun, func(p int32) bool { return !led[p] })), evicted)
	assert.Zero(t, evicted)
}

// flowing reports whether every partition delivered a message in the last second.
func (s *fixture) flowing(topic string, partitions int) bool {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	fresh := map[int32]bool{}
	for _, l := range logs {
		for _, h := range l.Handouts {
			if h.Topic == topic && h.After > testutil.Now()-time.Second.Nanoseconds() {
				fresh[h.Partition] = true
			}
		}
	}
	return len(fresh) == partitions
}

// pauses returns the longest gap between two deliveries for each partition that passes the given
// filter. It counts only the gaps that ended after the given time.
func (s *fixture) pauses(topic string, since int64, of func(partition int32) bool) []time.Duration {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	at := map[int32][]int64{}
	for _, l := range logs {
		for _, h := range l.Handouts {
			if h.Topic == topic && of(h.Partition) {
				at[h.Partition] = append(at[h.Partition], h.After)
			}
		}
	}
	var took []time.Duration
	for _, times := range at {
		slices.SortFunc(times, cmp.Compare[int64])
		longest := int64(0)
		for i := 1; i < len(times); i++ {
			if times[i] > since {
				longest = max(longest, times[i]-times[i-1])
			}
		}
		took = append(took, time.Duration(longest))
	}
	return took
}

func shardLeader(s *fixture, _ string) int32 { return s.leader(marshal.MarshalTopic, s.shard()) }

// dataLeader returns a broker that leads a partition of the topic, but not the group's partition of the
// coordination topic.
func dataLeader(s *fixture, topic string) int32 {
	shard := shardLeader(s, topic)
	for p := range int32(6) {
		if id := s.leader(topic, p); id != shard {
			return id
		}
	}
	s.t.Fatal("one broker leads all partitions")
	return 0
}

func killBroker(s *fixture, broker string) {
	begun := time.Now()
	kafkaScript(s.t, "kill", broker)
	s.wait("an election", func() bool { return fmt.Sprint(s.leader(marshal.MarshalTopic, s.shard())) != broker })
	figure(s.t, "the group's coordination partition had a new leader %v after the kill", time.Since(begun).Round(time.Millisecond))
	s.wait("delivery to resume", func() bool { return s.flowing(s.topics()[0], 6) })
	kafkaScript(s.t, "up", broker)
}

func TestCoordinationLeaderCrashMovesNoPartition(t *testing.T) {
	testBrokerOutage(t, shardLeader, killBroker)
}

func TestDataLeaderCrashMovesNoPartition(t *testing.T) { testBrokerOutage(t, dataLeader, killBroker) }

func TestCoordinationLeaderFreezeMovesNoPartition(t *testing.T) {
	testBrokerOutage(t, shardLeader, func(s *fixture, broker string) {
		kafkaScript(s.t, "freeze", broker)
		s.sleep(15 * time.Second)
		kafkaScript(s.t, "thaw", broker)
	})
}

func TestRollingBrokerRestartMovesNoPartition(t *testing.T) {
	testBrokerOutage(t, shardLeader, func(s *fixture, _ string) {
		for i := range 3 {
			kafkaScript(s.t, "restart", fmt.Sprint(i+1))
			s.wait("delivery to resume", func() bool { return s.flowing(s.topics()[0], 6) })
			s.sleep(2 * time.Second)
		}
	})
}
