package testenv

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// CommittedSum returns the sum of the group's committed offsets in Kafka, over the first partitions of a topic.
func (b *Broker) CommittedSum(topic string, partitions int32) (sum int64) {
	b.t.Helper()
	for p := range partitions {
		at, _, err := b.Committed(Group, topic, p)
		require.NoError(b.t, err)
		sum += max(at, 0)
	}
	return sum
}

// WaitCommitted waits until the group's committed offset in Kafka equals at, and has Marshal's metadata.
func (b *Broker) WaitCommitted(topic string, partition int32, at int64) {
	b.t.Helper()
	var offset int64
	var metadata string
	Eventually(b.t, fmt.Sprintf("Kafka's offset of %s/%d at %d", topic, partition, at), func() bool {
		var err error
		offset, metadata, err = b.Committed(Group, topic, partition)
		ours := strings.HasPrefix(metadata, "marshal ")
		return err == nil && offset == at && ours
	})
}

// WatchCommits records the offsets in every OffsetCommit request for a topic. The returned function
// returns those seen so far, by partition.
func (b *Broker) WatchCommits(topic string) func() map[int32][]int64 {
	var mu sync.Mutex
	stored := map[int32][]int64{}
	h := b.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Observe: true, Count: -1, When: func(r kmsg.Request) bool {
		mu.Lock()
		defer mu.Unlock()
		for _, t := range r.(*kmsg.OffsetCommitRequest).Topics {
			for _, p := range t.Partitions {
				if t.Topic == topic {
					stored[p.Partition] = append(stored[p.Partition], p.Offset)
				}
			}
		}
		return true
	}})
	b.t.Cleanup(h.Remove)
	return func() map[int32][]int64 {
		mu.Lock()
		defer mu.Unlock()
		all := map[int32][]int64{}
		for p, offsets := range stored {
			all[p] = slices.Clone(offsets)
		}
		return all
	}
}

// DeleteGroup deletes the consumer group and its committed offsets from Kafka.
func (b *Broker) DeleteGroup() {
	b.t.Helper()
	admin := b.admin()
	defer admin.Close()
	require.NoError(b.t, admin.DeleteConsumerGroup(Group))
	offset, _, err := b.Committed(Group, "t", 0)
	require.NoError(b.t, err)
	require.EqualValues(b.t, -1, offset)
}

// SetOffset commits an offset as an external tool would.
func (b *Broker) SetOffset(topic string, partition int32, offset int64) {
	b.t.Helper()
	set := []kafka.Committed{{Topic: topic, Partition: partition, Offset: offset}}
	require.NoError(b.t, b.Client().CommitOffsets(Within(b.t, Patience), Group, set))
	require.NoError(b.t, set[0].Err)
}
