//go:build integration

package integration

import (
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// deleteCoordinationRecords deletes every record of the fixture's own coordination topic.
func (s *fixture) deleteCoordinationRecords() {
	s.t.Helper()
	require.NoError(s.t, s.admin.DeleteRecords(s.coordination, s.logEnds()))
}

// logEnds returns the end offsets of the coordination topic's partitions that have been written to.
func (s *fixture) logEnds() map[int32]int64 {
	s.t.Helper()
	topics, err := s.client.Topics(s.within(patience), s.coordination)
	require.NoError(s.t, err)
	var queries []kafka.OffsetQuery
	for p := range topics[s.coordination].Partitions {
		queries = append(queries, kafka.OffsetQuery{Topic: s.coordination, Partition: int32(p), At: sarama.OffsetNewest})
	}
	ends := map[int32]int64{}
	for i, a := range s.client.Offsets(s.within(patience), queries) {
		require.NoError(s.t, a.Err)
		if a.Offset > 0 {
			ends[int32(i)] = a.Offset
		}
	}
	require.NotEmpty(s.t, ends)
	return ends
}

// The oldest records of the coordination topic are deleted while members are running. The members keep
// their partitions, and a new worker joins from their snapshot.
func TestRetentionOfCoordinationTopicMovesNoPartition(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second), ownCoordinationTopic)
	const partitions = 6
	topic := s.topic("t", partitions, nil)
	s.load(topic, partitions, loadInterval)
	s.start(s.worker("a", []string{topic}))
	s.start(s.worker("b", []string{topic}))
	s.awaitBalanced(2, partitions)
	for _, name := range []string{"c", "d"} {
		// Like retention, spare the newest records. A member that has yet to read them would rightly give up its claims.
		ends := s.logEnds()
		s.sleep(time.Second)
		before := s.groupView()
		require.NoError(t, s.admin.DeleteRecords(s.coordination, ends))
		s.sleep(time.Second)
		assert.Zero(t, moved(before, s.groupView()), "no partition should move")
		begun := time.Now()
		s.start(s.worker(name, []string{topic}))
		s.awaitBalanced(len(before.holds)+1, partitions)
		figure(t, "after the oldest coordination records were deleted, a new worker has its partitions %v after its start", time.Since(begun).Round(time.Millisecond))
	}
	s.finish()
	v := s.checkDeliveries()
	assert.Zero(t, v.Duplicates)
	assert.Zero(t, s.countLogged(evictedText))
}

// All records of the coordination topic are deleted while the group is stopped. The group resumes at
// its committed offsets in Kafka.
func TestEmptyCoordinationTopicResumesAtKafkaOffsets(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(2*time.Second), ownCoordinationTopic)
	const partitions = 4
	topic := s.topic("t", partitions, nil)
	s.load(topic, partitions, loadInterval)
	a := s.start(s.worker("a", []string{topic}))
	b := s.start(s.worker("b", []string{topic}))
	s.awaitBalanced(2, partitions)
	s.sleep(time.Second)
	s.term(a)
	s.term(b)
	s.watcher.Terminate()
	s.deleteCoordinationRecords()
	begun := time.Now()
	s.watcher = s.marshaler("watcher")
	figure(t, "a group whose coordination records are gone starts again after %v (it waits for the largest lease once)", time.Since(begun).Round(time.Millisecond))
	s.start(s.worker("a2", []string{topic}, withClientID("a")))
	s.start(s.worker("c", []string{topic}))
	s.awaitBalanced(2, partitions)
	s.finish()
	v := s.checkDeliveries()
	assert.Zero(t, v.Duplicates)
}
