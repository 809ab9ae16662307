//go:build integration && environments

package integration

import (
	"fmt"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// requestor returns a client for raw requests. Unlike the fixture's admin client, it avoids stopped brokers.
func (s *fixture) requestor() kmsg.Requestor {
	s.t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...))
	require.NoError(s.t, err)
	s.t.Cleanup(client.Close)
	return client
}

// coordinationConfig returns a setting of the coordination topic.
func (s *fixture) coordinationConfig(name string) string {
	s.t.Helper()
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: s.coordination, ConfigNames: []string{name}},
	}
	resp, err := req.RequestWith(s.within(patience), s.requestor())
	require.NoError(s.t, err)
	require.Len(s.t, resp.Resources[0].Configs, 1)
	return *resp.Resources[0].Configs[0].Value
}

// assertReplication checks the replication factor and minimum ISR of the coordination topic.
func (s *fixture) assertReplication(replicas, minISR int) {
	s.t.Helper()
	topics, err := s.client.Topics(s.within(patience), s.coordination)
	require.NoError(s.t, err)
	require.NoError(s.t, topics[s.coordination].Err)
	assert.Equal(s.t, replicas, topics[s.coordination].Partitions[s.shard()].Replicas, "replication factor")
	assert.Equal(s.t, fmt.Sprint(minISR), s.coordinationConfig("min.insync.replicas"), "min.insync.replicas")
}

// awaitOffload waits until the records that a partition has now exist only in the remote tier.
func (s *fixture) awaitOffload(topic string, partition int32) {
	s.t.Helper()
	const earliestLocal = -4 // a ListOffsets timestamp
	client := s.requestor()
	offset := func(timestamp int64) int64 {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition, p.Timestamp = partition, timestamp
		req := kmsg.NewPtrListOffsetsRequest()
		req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
		resp, err := req.RequestWith(s.within(patience), client)
		require.NoError(s.t, err)
		require.NoError(s.t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
		return resp.Topics[0].Partitions[0].Offset
	}
	end := offset(sarama.OffsetNewest)
	require.Positive(s.t, end)
	s.poll(trialPoll, topic+" to move to the remote tier", func() bool { return offset(earliestLocal) >= end })
	require.Zero(s.t, offset(sarama.OffsetOldest), "log start offset")
}
