//go:build integration

package integration

import (
	"cmp"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// elect starts a leader election for the first n partitions of a topic.
func elect(admin sarama.ClusterAdmin, how sarama.ElectionType, topic string, n int) error {
	partitions := make([]int32, n)
	for p := range partitions {
		partitions[p] = int32(p)
	}
	results, err := admin.ElectLeaders(how, map[string][]int32{topic: partitions})
	for _, of := range results {
		for _, r := range of {
			if err == nil && r.ErrorCode != sarama.ErrNoError && r.ErrorCode != sarama.ErrElectionNotNeeded {
				err = r.ErrorCode
			}
		}
	}
	return err
}

var errNotYet = errors.New("not yet")

// inSync returns nil if exactly these brokers are the in-sync replicas of every partition of a topic.
// If several brokers are given, they must also be the only replicas.
func inSync(admin sarama.ClusterAdmin, topic string, brokers ...int32) error {
	topics, err := admin.DescribeTopics([]string{topic})
	if err != nil {
		return err
	}
	if len(topics[0].Partitions) == 0 {
		return errNotYet
	}
	slices.Sort(brokers)
	for _, p := range topics[0].Partitions {
		slices.Sort(p.Isr)
		slices.Sort(p.Replicas)
		if !slices.Equal(p.Isr, brokers) || len(brokers) > 1 && !slices.Equal(p.Replicas, brokers) {
			return errNotYet
		}
	}
	return nil
}

// retryAdmin retries an admin operation until it succeeds, because the brokers may still be recovering
// from a fault. Each attempt uses a new client, so that its metadata is current.
func (s *fixture) retryAdmin(what string, try func(sarama.Client, sarama.ClusterAdmin) error) {
	s.t.Helper()
	once := func() error {
		client, err := sarama.NewClient(s.addrs, sarama.NewConfig())
		if err != nil {
			return err
		}
		admin, err := sarama.NewClusterAdminFromClient(client)
		if err != nil {
			return errors.Join(err, client.Close())
		}
		defer admin.Close()
		return try(client, admin)
	}
	s.poll(200*time.Millisecond, what, func() bool {
		err := once()
		if err != nil && !errors.Is(err, errNotYet) {
			s.t.Logf("%s: %v", what, err)
		}
		return err == nil
	})
}

// rotateLeaders gives every partition of the topics another leader. It keeps their replicas.
func (s *fixture) rotateLeaders(topics ...string) {
	for _, topic := range topics {
		var assignment [][]int32
		s.retryAdmin("the reassignment of "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
			described, err := admin.DescribeTopics([]string{topic})
			if err != nil || len(described[0].Partitions) == 0 {
				return cmp.Or(err, errNotYet)
			}
			assignment = make([][]int32, len(described[0].Partitions))
			for _, p := range described[0].Partitions {
				next := slices.Index(p.Replicas, p.Leader) + 1
				assignment[p.ID] = slices.Concat(p.Replicas[next:], p.Replicas[:next])
			}
			return admin.AlterPartitionReassignments(topic, assignment)
		})
		s.retryAdmin("the election of leaders for "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
			return elect(admin, sarama.PreferredElection, topic, len(assignment))
		})
	}
}

// moveLeaders reorders the replicas of a topic's n partitions, and makes the first of them the leader.
func (s *fixture) moveLeaders(topic string, n int, replicas ...int32) {
	s.retryAdmin("the reassignment of "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return admin.AlterPartitionReassignments(topic, slices.Repeat([][]int32{replicas}, n))
	})
	s.electBroker(sarama.PreferredElection, topic, n, replicas[0])
}

// electUnclean makes an out-of-sync broker the leader of a topic's n partitions. It retries, because
// Kafka responds that no election is needed until it notices that the in-sync replicas are down.
func (s *fixture) electUnclean(topic string, n int, broker int32) {
	s.electBroker(sarama.UncleanElection, topic, n, broker)
}

// electBroker starts elections until a broker leads all n partitions of a topic.
func (s *fixture) electBroker(how sarama.ElectionType, topic string, n int, broker int32) {
	s.retryAdmin("the election of leaders for "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		if err := elect(admin, how, topic, n); err != nil {
			return err
		}
		topics, err := admin.DescribeTopics([]string{topic})
		if err != nil {
			return err
		}
		for _, p := range topics[0].Partitions {
			if p.Leader != broker {
				return errNotYet
			}
		}
		return nil
	})
}

// awaitInSync waits until inSync accepts the topic.
func (s *fixture) awaitInSync(topic string, brokers ...int32) {
	s.retryAdmin("the in-sync replicas of "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error { return inSync(admin, topic, brokers...) })
}

// createOn creates a topic whose partitions all have these brokers as replicas, and the first as their leader.
// It accepts writes with one in-sync replica.
func (s *fixture) createOn(topic string, partitions int32, brokers ...int32) {
	one, assignment := "1", map[int32][]int32{}
	for p := range partitions {
		assignment[p] = brokers
	}
	s.wait("the topic", func() bool {
		err := s.admin.CreateTopic(topic, &sarama.TopicDetail{
			NumPartitions: -1, ReplicationFactor: -1, ReplicaAssignment: assignment, ConfigEntries: map[string]*string{"min.insync.replicas": &one},
		}, false)
		return err == nil || s.partitions(topic) == int(partitions)
	})
	s.awaitInSync(topic, brokers...)
}

// While the group is stopped, an unclean election truncates records that the group has read (KIP-320).
// New records reuse their offsets, so the next worker must resume at the truncation point.
func TestUncleanElectionRewindsAStoppedGroup(t *testing.T) {
	requireBrokers(t, threeBrokers)
	s := newFixture(t, ttl(2*time.Second))
	const kept, lost, others = 100, 50, 80
	topic := "t-" + s.run
	s.createOn(topic, 1, 1, 2)
	s.fill(topic, 1, kept)
	kafkaScript(t, "kill", "2")
	s.awaitInSync(topic, 1)
	s.fill(topic, 1, lost)
	s.start(s.worker("a", []string{topic}))
	s.awaitBalanced(1, 1)
	s.finish()
	place := testutil.Place{Topic: topic}
	got, token := s.delivered(place, 0)
	require.Equal(t, offsetRange(0, kept+lost), got)

	kafkaScript(t, "kill", "1")
	kafkaScript(t, "up", "2")
	s.electUnclean(topic, 1, 2)
	s.fill(topic, 1, others)
	require.EqualValues(t, kept+others, s.end(place))
	kafkaScript(t, "up", "1")

	s.start(s.worker("b", []string{topic}))
	s.wait("the records that replaced the lost ones", func() bool { got, _ = s.delivered(place, token); return len(got) >= others })
	assert.Equal(t, offsetRange(kept, kept+others), got)
	s.finish()
}
