package test

import (
	"encoding/binary"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// A broker that creates topics on demand can replace a deleted coordination topic before a worker does.
func TestRunningWorkerGrowsACoordinationTopicThatWasRecreatedTooSmall(t *testing.T) {
	for name, options := range map[string][]testutil.Option{"with topic IDs": nil, "without topic IDs": {testutil.WithKafkaVersion("2.7")}} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, options...)
			b.CreateFilled("t", 5)
			m := b.marshaler("a")
			k := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
			b.WaitCommitted("t", 0, 5)

			require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 1, nil))
			eventually(t, "the partitions to be added", func() bool { return len(b.Kfake().PartitionInfos(marshal.MarshalTopic)) == lease.Shards })
			healthy(t, m)
			b.ProduceNumbered("t", 1, 5, 5)
			b.WaitCommitted("t", 0, 10)
			assert.Equal(t, upTo(10), k.Offsets("t", 0))
		})
	}
}

func TestHealthyExplainsASmallCoordinationTopicThatTheWorkerMayNotUse(t *testing.T) {
	for name, c := range map[string]struct {
		options  []marshal.Option
		settings map[string]string
		says     string
	}{
		"without topic creation": {
			options: []marshal.Option{marshal.WithoutTopicCreation()},
			says:    "it has 1 partitions and needs 32; add them with: kafka-topics.sh --alter --topic __marshal --partitions 32",
		},
		"unsafe settings": {
			settings: map[string]string{"unclean.leader.election.enable": "true"},
			says:     "unclean.leader.election.enable is true",
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
			b.SkipAudit = "the coordination topic stays unusable"
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", append(c.options, marshal.WithLogger(log))...)
			require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 1, c.settings))
			time.Sleep(10 * time.Second)
			assert.ErrorContains(t, m.Healthy(), c.says)
			assert.Len(t, b.Kfake().PartitionInfos(marshal.MarshalTopic), 1)
			assert.Equal(t, 1, seen.Count("warning", "replication factor 1"), "retries must not repeat the warnings of the start")
		})
	}
}

// raiseCoordinationEpoch makes the leader epoch of the coordination topic appear to be 4. After restore, clients see
// the real and lower one. As in Kafka, a fetch whose last epoch is above the leader's is then out of range.
func (b *testEnv) raiseCoordinationEpoch() (restore func()) {
	const raised = 4
	var restored atomic.Bool
	k, shard := b.Kfake(), lease.ShardOf(testGroup)
	id := k.TopicInfo(marshal.MarshalTopic).TopicID
	stopMetadata := b.OnResponse(func(r kmsg.Response) {
		if resp, ok := r.(*kmsg.MetadataResponse); ok {
			for _, topic := range resp.Topics {
				if topic.TopicID == id {
					for i := range topic.Partitions {
						topic.Partitions[i].LeaderEpoch = raised
					}
				}
			}
		}
	})
	stopBatches := b.OnBatch(marshal.MarshalTopic, shard, func(batch []byte) []byte {
		binary.BigEndian.PutUint32(batch[12:], raised) // the checksum does not cover the epoch
		return batch
	})
	k.ControlKey(int16(kmsg.ListOffsets), func(r kmsg.Request) (kmsg.Response, error, bool) {
		if topic := r.(*kmsg.ListOffsetsRequest).Topics[0]; topic.Topic == marshal.MarshalTopic && !restored.Load() {
			topic.Partitions[0].CurrentLeaderEpoch = -1
		}
		return nil, nil, false
	})
	k.ControlKey(int16(kmsg.Fetch), func(r kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		req := r.(*kmsg.FetchRequest)
		if len(req.Topics) != 1 || req.Topics[0].TopicID != id {
			return nil, nil, false
		}
		switch asked := &req.Topics[0].Partitions[0]; {
		case !restored.Load():
			asked.CurrentLeaderEpoch, asked.LastFetchedEpoch = -1, -1
		case asked.LastFetchedEpoch == raised && asked.CurrentLeaderEpoch != raised:
			p := kmsg.NewFetchResponseTopicPartition()
			p.Partition, p.ErrorCode = shard, kerr.OffsetOutOfRange.Code
			topic := kmsg.FetchResponseTopic{TopicID: id, Partitions: []kmsg.FetchResponseTopicPartition{p}}
			return &kmsg.FetchResponse{Version: req.Version, Topics: []kmsg.FetchResponseTopic{topic}}, nil, true
		}
		return nil, nil, false
	})
	return func() {
		restored.Store(true)
		stopMetadata()
		stopBatches()
	}
}

func TestRunningWorkerResumesAfterARestoreLowersTheCoordinationEpoch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
		b.CreateFilled("t", 5)
		restore := b.raiseCoordinationEpoch()
		m := b.marshaler("a", unhurried)
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{WatchInterval: time.Minute}, "t"))
		b.WaitCommitted("t", 0, 5)

		restore()
		time.Sleep(55 * time.Second)
		require.ErrorIs(t, m.Healthy(), marshal.ErrSuspended, "the lower epoch counts as stale metadata for a minute")
		b.ProduceNumbered("t", 1, 5, 5)
		time.Sleep(20 * time.Second) // the rest of that minute, and the lease of its earlier instance
		assert.Equal(t, upTo(10), k.Offsets("t", 0))
		assert.NoError(t, m.Healthy())
	})
}

// A broker that lags behind can list too few partitions, but the topic ID shows that the topic is the same.
func TestStaleMetadataWithTooFewShardsCostsNoClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 5)
		m := b.marshaler("a", unhurried)
		heard := listen(t, m)
		collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
		b.WaitCommitted("t", 0, 5)

		catchUp := b.OnResponse(func(r kmsg.Response) {
			if resp, ok := r.(*kmsg.MetadataResponse); ok {
				for i, topic := range resp.Topics {
					resp.Topics[i].Partitions = slices.DeleteFunc(topic.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Partition > 0 })
				}
			}
		})
		outage := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.Cut}) // so the leader cannot contradict it
		time.Sleep(4 * time.Second)
		outage.Remove()
		catchUp()
		time.Sleep(2 * time.Second)
		assert.NoError(t, m.Healthy())
		assert.Empty(t, heard.Of(marshal.ClaimLost))
	})
}
