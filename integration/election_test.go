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

// elect has the partitions of a topic elect their leaders anew.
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

// inSync is nil once exactly these brokers have all that was written to a topic; where they are several, no other is to have it.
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

// manage does what an administrator does, until it works: brokers may have been disturbed a moment ago. Each try has a new client,
// which knows how things are now.
func (s *stage) manage(what string, try func(sarama.Client, sarama.ClusterAdmin) error) {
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
func (s *stage) rotateLeaders(topics ...string) {
	for _, topic := range topics {
		var assignment [][]int32
		s.manage("reassigning "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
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
		s.manage("electing leaders of "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
			return elect(admin, sarama.PreferredElection, topic, len(assignment))
		})
	}
}

// electUnclean has a broker lead a topic of n partitions though others were in sync. As long as Kafka has not missed those, it says
// that no election is needed.
func (s *stage) electUnclean(topic string, n int, broker int32) {
	s.manage("electing without those in sync", func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		if err := elect(admin, sarama.UncleanElection, topic, n); err != nil {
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

// An administrator has a broker lead that lacks records which a group has read, while the group is away (KIP-320). What is written in
// their place has their offsets.
func TestLogCutByAnElectionWhileNobodyReadsIt(t *testing.T) {
	on(t, threeBrokers)
	s := open(t, ttl(2*time.Second))
	const kept, lost, others = 100, 50, 80
	topic := "t-" + s.run
	one := "1"
	s.wait("the topic", func() bool {
		err := s.admin.CreateTopic(topic, &sarama.TopicDetail{
			NumPartitions: -1, ReplicationFactor: -1, ReplicaAssignment: map[int32][]int32{0: {1, 2}}, ConfigEntries: map[string]*string{"min.insync.replicas": &one},
		}, false)
		return err == nil || s.partitions(topic) == 1
	})
	s.manage("both replicas", func(_ sarama.Client, admin sarama.ClusterAdmin) error { return inSync(admin, topic, 1, 2) })
	s.fill(topic, 1, kept)
	kafkaScript(t, "kill", "2")
	s.manage("one that goes on alone", func(_ sarama.Client, admin sarama.ClusterAdmin) error { return inSync(admin, topic, 1) })
	s.fill(topic, 1, lost)
	s.start(s.worker("a", []string{topic}))
	s.balanced(1, 1)
	s.finish()
	place := testutil.Place{Topic: topic}
	got, token := s.handed(place, 0)
	require.Equal(t, from(0, kept+lost), got)

	kafkaScript(t, "kill", "1")
	kafkaScript(t, "up", "2")
	s.electUnclean(topic, 1, 2)
	s.fill(topic, 1, others)
	require.EqualValues(t, kept+others, s.end(place))
	kafkaScript(t, "up", "1")

	s.start(s.worker("b", []string{topic}))
	s.wait("those in their place", func() bool { got, _ = s.handed(place, token); return len(got) >= others })
	assert.Equal(t, from(kept, kept+others), got)
	s.finish()
}
