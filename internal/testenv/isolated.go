package testenv

import (
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// IsolatedBroker is a broker that has lost its controller. Its partitions have new leaders, but it goes on
// answering with the metadata and the records that it had. Writes to it get no response.
//
// Unlike a real one, it still works as a coordinator, and still knows who the other coordinators are.
type IsolatedBroker struct {
	t       testing.TB
	cluster *testutil.Cluster
	node    int32
	client  *kgo.Client

	metadata *kmsg.MetadataResponse
	logs     []*frozenLog

	writes   *testutil.ActiveFault
	fenced   atomic.Bool
	repaired atomic.Bool
}

// frozenLog is a partition that the isolated broker led.
type frozenLog struct {
	topic   string
	topicID [16]byte
	epoch   int32
	kmsg.FetchResponseTopicPartition
}

// Isolate cuts a broker off from its controller, until Repair or the end of the test. It needs the fake clock,
// and takes two seconds. The other brokers still list the broker until Fence. node must not be the last, which is
// the embedded controller.
func Isolate(t testing.TB, cluster *testutil.Cluster, node int32) *IsolatedBroker {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.Addrs()...), kgo.Dialer(cluster.DialContext), kgo.ClientID(memnet.HarnessClientID))
	require.NoError(t, err)
	b := &IsolatedBroker{t: t, cluster: cluster, node: node, client: client}
	t.Cleanup(func() {
		b.Repair()
		synctest.Wait() // kfake deadlocks if it is closed while two requests are still in SleepControl
	})

	b.writes = cluster.Faults().Add(testutil.Fault{Nodes: []int32{node}, Keys: testutil.Writes, Do: testutil.DelayRequests})
	time.Sleep(time.Second) // for the writes that it has already received
	b.freeze()
	k := cluster.Kfake()
	for _, key := range []kmsg.Key{kmsg.Metadata, kmsg.Fetch, kmsg.ListOffsets, kmsg.OffsetForLeaderEpoch} {
		k.ControlKey(int16(key), func(r kmsg.Request) (kmsg.Response, error, bool) {
			if b.repaired.Load() || k.CurrentNode() != node {
				return nil, nil, false
			}
			k.KeepControl()
			return b.respond(r), nil, true
		})
	}
	cluster.OnResponse(b.correctBrokers)
	time.Sleep(time.Second) // for the fetches that are waiting, which would learn of the new leaders
	b.MoveLeaders()
	return b
}

// Fence removes the broker from the other brokers' metadata.
func (b *IsolatedBroker) Fence() { b.fenced.Store(true) }

// Repair brings the broker up to date.
func (b *IsolatedBroker) Repair() {
	if !b.repaired.Swap(true) {
		b.writes.Remove()
		b.client.Close()
	}
}

// MoveLeaders moves every partition off the broker. The embedded cluster does not know of the fault, so
// call it again after creating partitions or shuffling leaders.
func (b *IsolatedBroker) MoveLeaders() {
	b.t.Helper()
	other := (b.node + 1) % int32(len(b.cluster.Addrs()))
	for _, t := range b.requestMetadata(other).Topics {
		for _, p := range t.Partitions {
			if p.Leader == b.node {
				require.NoError(b.t, b.cluster.Kfake().MoveTopicPartition(*t.Topic, p.Partition, other))
			}
		}
	}
}

func (b *IsolatedBroker) requestMetadata(node int32) *kmsg.MetadataResponse {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(Within(b.t, Patience), b.client.SeedBrokers()[node])
	require.NoError(b.t, err)
	return resp
}

// freeze copies the metadata, and the logs of the partitions that the broker leads.
func (b *IsolatedBroker) freeze() {
	b.metadata = b.requestMetadata(b.node)
	for _, t := range b.metadata.Topics {
		for _, p := range t.Partitions {
			if p.Leader != b.node {
				continue
			}
			start, _, err := b.cluster.Offsets(*t.Topic, p.Partition)
			require.NoError(b.t, err)
			asked := kmsg.NewFetchRequestTopicPartition()
			asked.Partition, asked.FetchOffset, asked.PartitionMaxBytes = p.Partition, start, math.MaxInt32
			req := kmsg.NewPtrFetchRequest()
			req.IsolationLevel = 1 // for the list of aborted transactions
			req.Topics = []kmsg.FetchRequestTopic{{Topic: *t.Topic, TopicID: t.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{asked}}}
			resp, err := req.RequestWith(Within(b.t, Patience), b.client.SeedBrokers()[b.node])
			require.NoError(b.t, err)
			require.Zero(b.t, resp.Topics[0].Partitions[0].ErrorCode)
			b.logs = append(b.logs, &frozenLog{*t.Topic, t.TopicID, p.LeaderEpoch, resp.Topics[0].Partitions[0]})
		}
	}
}

// correctBrokers removes a fenced broker from the other brokers' lists. OnResponse does not say who sent a
// response, so the isolated broker marks its own by listing itself twice.
func (b *IsolatedBroker) correctBrokers(r kmsg.Response) {
	resp, ok := r.(*kmsg.MetadataResponse)
	if !ok {
		return
	}
	others := slices.DeleteFunc(slices.Clone(resp.Brokers), b.isSelf)
	if len(resp.Brokers)-len(others) == 2 {
		i := slices.IndexFunc(resp.Brokers, b.isSelf)
		resp.Brokers = slices.Delete(resp.Brokers, i, i+1)
	} else if b.fenced.Load() && !b.repaired.Load() {
		resp.Brokers = others
	}
}

func (b *IsolatedBroker) isSelf(broker kmsg.MetadataResponseBroker) bool {
	return broker.NodeID == b.node
}

func (b *IsolatedBroker) respond(r kmsg.Request) kmsg.Response {
	switch req := r.(type) {
	case *kmsg.MetadataRequest:
		return b.serveMetadata(req)
	case *kmsg.FetchRequest:
		return b.serveFetch(req)
	case *kmsg.ListOffsetsRequest:
		return b.serveOffsets(req)
	}
	return b.serveEpochEnds(r.(*kmsg.OffsetForLeaderEpochRequest))
}

func (b *IsolatedBroker) serveMetadata(req *kmsg.MetadataRequest) kmsg.Response {
	resp := *b.metadata
	resp.Version = req.Version
	resp.Brokers = append(slices.Clone(resp.Brokers), resp.Brokers[slices.IndexFunc(resp.Brokers, b.isSelf)])
	if req.Topics != nil {
		resp.Topics = nil
	}
	for _, asked := range req.Topics {
		t := kmsg.MetadataResponseTopic{Topic: asked.Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}
		for _, known := range b.metadata.Topics {
			if asked.Topic != nil && *known.Topic == *asked.Topic {
				t = known
			}
		}
		resp.Topics = append(resp.Topics, t)
	}
	return &resp
}

// logOf returns a partition's log, or the error code for a request that names the given leader epoch.
func (b *IsolatedBroker) logOf(topic string, id [16]byte, partition, leaderEpoch int32) (*frozenLog, int16) {
	i := slices.IndexFunc(b.logs, func(l *frozenLog) bool {
		return l.Partition == partition && (l.topic == topic || topic == "" && l.topicID == id)
	})
	switch {
	case i < 0:
		return nil, kerr.NotLeaderForPartition.Code
	case leaderEpoch > b.logs[i].epoch:
		return nil, kerr.UnknownLeaderEpoch.Code
	}
	return b.logs[i], 0
}

// serveFetch has no fetch sessions, and ignores the limits on size.
func (b *IsolatedBroker) serveFetch(req *kmsg.FetchRequest) kmsg.Response {
	resp := req.ResponseKind().(*kmsg.FetchResponse)
	if req.SessionEpoch > 0 {
		resp.ErrorCode = kerr.FetchSessionIDNotFound.Code
		return resp
	}
	idle := true
	for _, t := range req.Topics {
		topic := kmsg.FetchResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, asked := range t.Partitions {
			p := kmsg.NewFetchResponseTopicPartition()
			switch l, code := b.logOf(t.Topic, t.TopicID, asked.Partition, asked.CurrentLeaderEpoch); {
			case l == nil:
				p.Partition, p.ErrorCode = asked.Partition, code
			case asked.FetchOffset < l.LogStartOffset || asked.FetchOffset > l.HighWatermark || asked.LastFetchedEpoch > l.epoch:
				p.Partition, p.ErrorCode = asked.Partition, kerr.OffsetOutOfRange.Code
			default:
				p = l.FetchResponseTopicPartition
				_, p.RecordBatches = l.find(func(batch *kmsg.RecordBatch) bool {
					return batch.FirstOffset+int64(batch.LastOffsetDelta) >= asked.FetchOffset
				})
			}
			idle = idle && p.ErrorCode == 0 && len(p.RecordBatches) == 0
			topic.Partitions = append(topic.Partitions, p)
		}
		resp.Topics = append(resp.Topics, topic)
	}
	if idle {
		b.cluster.Kfake().SleepControl(func() {
			clock.Sleep(b.t.Context(), time.Duration(req.MaxWaitMillis)*time.Millisecond)
		})
	}
	return resp
}

// find returns the offset of the first batch that matches, and the log from there on. The offset is -1 if none does.
func (l *frozenLog) find(match func(*kmsg.RecordBatch) bool) (offset int64, rest []byte) {
	const offsetAndLength = 12 // bytes that a batch's length does not count
	var batch kmsg.RecordBatch
	for rest = l.RecordBatches; batch.ReadFrom(rest) == nil; rest = rest[offsetAndLength+batch.Length:] {
		if match(&batch) {
			return batch.FirstOffset, rest
		}
	}
	return -1, nil
}

func (b *IsolatedBroker) serveOffsets(req *kmsg.ListOffsetsRequest) kmsg.Response {
	const latest, earliest = -1, -2
	resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
	for _, t := range req.Topics {
		topic := kmsg.ListOffsetsResponseTopic{Topic: t.Topic}
		for _, asked := range t.Partitions {
			l, code := b.logOf(t.Topic, [16]byte{}, asked.Partition, asked.CurrentLeaderEpoch)
			p := kmsg.ListOffsetsResponseTopicPartition{Partition: asked.Partition, ErrorCode: code, Offset: -1, LeaderEpoch: -1}
			switch {
			case l == nil:
			case asked.Timestamp == latest:
				p.Offset = l.HighWatermark
			case asked.Timestamp == earliest:
				p.Offset = l.LogStartOffset
			default:
				p.Offset, _ = l.find(func(batch *kmsg.RecordBatch) bool { return batch.MaxTimestamp >= asked.Timestamp })
			}
			topic.Partitions = append(topic.Partitions, p)
		}
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
}

// serveEpochEnds lets every epoch that the broker knows end with its log.
func (b *IsolatedBroker) serveEpochEnds(req *kmsg.OffsetForLeaderEpochRequest) kmsg.Response {
	resp := req.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
	for _, t := range req.Topics {
		topic := kmsg.OffsetForLeaderEpochResponseTopic{Topic: t.Topic}
		for _, asked := range t.Partitions {
			l, code := b.logOf(t.Topic, [16]byte{}, asked.Partition, asked.CurrentLeaderEpoch)
			p := kmsg.OffsetForLeaderEpochResponseTopicPartition{Partition: asked.Partition, ErrorCode: code, LeaderEpoch: -1, EndOffset: -1}
			if l != nil && asked.LeaderEpoch <= l.epoch {
				p.LeaderEpoch, p.EndOffset = asked.LeaderEpoch, l.HighWatermark
			}
			topic.Partitions = append(topic.Partitions, p)
		}
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
}
