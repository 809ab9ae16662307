//go:build integration && environments

package integration

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// gapMeter measures the longest time between two messages of one partition.
type gapMeter struct {
	partition int32

	mu      sync.Mutex
	last    time.Time
	longest time.Duration
}

func (g *gapMeter) received(partition int32) {
	if partition != g.partition {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if !g.last.IsZero() {
		g.longest = max(g.longest, now.Sub(g.last))
	}
	g.last = now
}

// OnFetchRecordUnbuffered lets a gapMeter serve as a franz-go hook.
func (g *gapMeter) OnFetchRecordUnbuffered(r *kgo.Record, _ bool) { g.received(r.Partition) }

// take waits for a message that arrives after the given time. It then returns the longest gap between
// messages since the previous call of take.
func (g *gapMeter) take(s *fixture, since time.Time) (longest time.Duration) {
	s.wait("a message", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		if !g.last.After(since) {
			return false
		}
		longest, g.longest = g.longest, 0
		return true
	})
	return longest
}

// A leaseCase is a group's lease duration, and whether the broker that dies leads the group's coordination partition.
type leaseCase struct {
	ttl    time.Duration
	leader bool
}

func (c leaseCase) String() string {
	if c.leader {
		return fmt.Sprintf("lease %v, the leader dies", c.ttl)
	}
	return fmt.Sprintf("lease %v, a follower dies", c.ttl)
}

// brokerDies kills each of three brokers in turn, so one of them is the controller. It measures how long
// delivery pauses on the data partition that has no replica on that broker.
func brokerDies(r *trial) {
	const groupsPerCase = 2
	r.width = 3 // partition N has no replica on broker N+1
	minISR := "1"
	require.NoError(r.t, r.admin.CreateTopic(r.data, &sarama.TopicDetail{
		NumPartitions: -1, ReplicationFactor: -1, ReplicaAssignment: map[int32][]int32{0: {2, 3}, 1: {3, 1}, 2: {1, 2}},
		ConfigEntries: map[string]*string{"min.insync.replicas": &minISR},
	}, false))
	r.marshaler("creator").Terminate()
	r.load(r.data, r.width, 50*time.Millisecond)
	var cases []leaseCase
	for _, ttl := range []time.Duration{10 * time.Second, 20 * time.Second, 30 * time.Second} {
		cases = append(cases, leaseCase{ttl, false}, leaseCase{ttl, true})
	}
	const consumerGroup = "franz-go's consumer group"
	gaps := map[string][]time.Duration{}
	for broker := int32(1); broker <= 3; broker++ {
		r.poll(trialPoll, "all replicas to be in sync", func() bool {
			return !slices.ContainsFunc(r.shards(), func(p *sarama.PartitionMetadata) bool { return len(p.Isr) < 3 })
		})
		meters := map[*gapMeter]string{}
		var members []*marshal.Marshaler
		for _, c := range cases {
			for i := range groupsPerCase {
				meter := &gapMeter{partition: broker - 1}
				meters[meter] = c.String()
				members = append(members, r.readWithLease(r.groupFor(c, broker, i), c.ttl, meter))
			}
		}
		meter, franz := &gapMeter{partition: broker - 1}, r.franzGroup(fmt.Sprint(r.franz.id, broker), r.data)
		meters[meter] = consumerGroup
		franz.start("member", r.brokers, workers.Connection{}, kgo.WithHooks(meter))
		r.sleep(3 * time.Second) // a new member heartbeats more often
		for meter := range meters {
			meter.take(r.fixture, time.Time{})
		}

		killed := time.Now()
		kafkaScript(r.t, "kill", fmt.Sprint(broker))
		r.poll(trialPoll, "Kafka to notice", func() bool {
			return !slices.ContainsFunc(r.shards(), func(p *sarama.PartitionMetadata) bool { return slices.Contains(p.Isr, broker) })
		})
		figure(r.t, "Kafka dropped broker %d from the in-sync replicas after %.1f s", broker, time.Since(killed).Seconds())
		r.sleep(2 * marshal.HeartbeatInterval) // a lease may still expire before its next heartbeat is read back
		recovered := time.Now()
		for meter, name := range meters {
			gaps[name] = append(gaps[name], meter.take(r.fixture, recovered).Round(100*time.Millisecond))
		}
		var leaving sync.WaitGroup
		for _, m := range members {
			leaving.Go(m.Terminate)
		}
		franz.stop("member")
		leaving.Wait()
		if broker < 3 {
			kafkaScript(r.t, "up", fmt.Sprint(broker))
		}
	}
	for _, c := range cases {
		figure(r.t, "%v: longest gaps %v", c, gaps[c.String()])
		if c.ttl == lease.MaxTTL {
			assert.Less(r.t, slices.Max(gaps[c.String()]), marshal.HeartbeatInterval, "%v", c)
		}
	}
	figure(r.t, "%s: longest gaps %v", consumerGroup, gaps[consumerGroup])
}

// shards returns the partitions of the coordination topic.
func (r *trial) shards() (partitions []*sarama.PartitionMetadata) {
	r.poll(trialPoll, "the coordination topic's metadata", func() bool {
		config := sarama.NewConfig() // a new client, because r.admin stays with a dead controller
		config.Metadata.Retry.Max = 0
		for _, addr := range r.brokers {
			broker := sarama.NewBroker(addr)
			require.NoError(r.t, broker.Open(config))
			response, err := broker.GetMetadata(&sarama.MetadataRequest{Version: 1, Topics: []string{r.coordination}})
			_ = broker.Close() // Close fails if the broker is dead
			if err == nil && len(response.Topics) == 1 && len(response.Topics[0].Partitions) == lease.Shards {
				partitions = response.Topics[0].Partitions
				return true
			}
		}
		return false
	})
	return partitions
}

// groupFor returns a new group name. If c.leader is set, the name maps to a coordination partition that
// the given broker leads. Otherwise it maps to one that another broker leads.
func (r *trial) groupFor(c leaseCase, broker int32, index int) string {
	leaders := map[int32]int32{}
	for _, p := range r.shards() {
		leaders[p.ID] = p.Leader
	}
	for n := range 1000 {
		group := fmt.Sprintf("%s-%v-%t-%d-%d-%d", r.group, c.ttl, c.leader, broker, index, n)
		if (leaders[lease.ShardOf(group)] == broker) == c.leader {
			return group
		}
	}
	r.t.Fatalf("no partition of the coordination topic fits: %v, broker %d", c, broker)
	return ""
}

// readWithLease starts the only worker of a group, with default options apart from the lease.
func (r *trial) readWithLease(group string, ttl time.Duration, meter *gapMeter) *marshal.Marshaler {
	m, err := marshal.NewMarshaler("worker", group, r.brokers,
		marshal.WithLease(ttl, 0), marshal.WithTopic(r.coordination), marshal.WithLogger(testutil.Logger(r.t)))
	require.NoError(r.t, err)
	var reading sync.WaitGroup
	r.t.Cleanup(func() {
		m.Terminate()
		reading.Wait()
	})
	c, err := m.NewConsumer([]string{r.data}, marshal.ConsumerOptions{})
	require.NoError(r.t, err)
	reading.Go(func() {
		for msg, err := range c.Messages(context.Background()) {
			if err == nil { // errors are expected while partitions on the killed broker have no leader
				meter.received(msg.Partition)
				_ = msg.Commit() // Commit fails once the worker has terminated
			}
		}
	})
	return m
}
