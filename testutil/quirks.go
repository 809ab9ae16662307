package testutil

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// quirk is one way to make a response unusual.
type quirk struct {
	name  string
	apply func(*rand.Rand, kmsg.Response)
}

func newQuirk[R kmsg.Response](name string, apply func(*rand.Rand, R)) quirk {
	return quirk{name, func(r *rand.Rand, resp kmsg.Response) { apply(r, resp.(R)) }}
}

// throttle sets a random throttle time in a response. It applies to every kind of response.
var throttle = quirk{"throttled", func(r *rand.Rand, resp kmsg.Response) {
	if t, ok := resp.(kmsg.SetThrottleResponse); ok {
		t.SetThrottle(1 + r.Int32N(200))
	}
}}

var quirks = map[kmsg.Key][]quirk{
	kmsg.Fetch:    fetchQuirks,
	kmsg.Metadata: metadataQuirks,
	kmsg.ListOffsets: {
		offsetQuirk("low offset", func(r *rand.Rand, p *kmsg.ListOffsetsResponseTopicPartition) {
			if p.Offset > 0 {
				p.Offset = max(0, p.Offset-1-r.Int64N(5))
			}
		}),
		offsetQuirk("no leader epoch", func(_ *rand.Rand, p *kmsg.ListOffsetsResponseTopicPartition) { p.LeaderEpoch = -1 }),
		offsetQuirk("leader error", func(r *rand.Rand, p *kmsg.ListOffsetsResponseTopicPartition) {
			p.ErrorCode, p.Offset = leaderError(r), -1
		}),
	},
	kmsg.Produce: {newQuirk("error after the append", func(r *rand.Rand, resp *kmsg.ProduceResponse) {
		for _, t := range resp.Topics {
			forSome(r, t.Partitions, func(r *rand.Rand, p *kmsg.ProduceResponseTopicPartition) {
				p.BaseOffset = -1
				p.ErrorCode = oneOf(r, kerr.RequestTimedOut, kerr.NotEnoughReplicasAfterAppend,
					kerr.NotLeaderForPartition, kerr.KafkaStorageError, kerr.UnknownServerError)
			})
		}
	})},
	kmsg.FindCoordinator: {newQuirk("no coordinator", func(_ *rand.Rand, resp *kmsg.FindCoordinatorResponse) {
		resp.ErrorCode, resp.NodeID, resp.Host, resp.Port = kerr.CoordinatorNotAvailable.Code, -1, "", -1
		for i, c := range resp.Coordinators {
			resp.Coordinators[i] = kmsg.FindCoordinatorResponseCoordinator{Key: c.Key, ErrorCode: resp.ErrorCode, NodeID: -1, Port: -1}
		}
	})},
	kmsg.OffsetCommit: {newQuirk("error after the commit", func(r *rand.Rand, resp *kmsg.OffsetCommitResponse) {
		for _, t := range resp.Topics {
			forSome(r, t.Partitions, func(r *rand.Rand, p *kmsg.OffsetCommitResponseTopicPartition) {
				p.ErrorCode = oneOf(r, kerr.RequestTimedOut, kerr.NotCoordinator, kerr.CoordinatorNotAvailable)
			})
		}
	})},
	kmsg.OffsetFetch: {
		newQuirk("coordinator error", func(r *rand.Rand, resp *kmsg.OffsetFetchResponse) {
			resp.ErrorCode, resp.Topics = coordinatorError(r), nil
			for i := range resp.Groups {
				resp.Groups[i].ErrorCode, resp.Groups[i].Topics = resp.ErrorCode, nil
			}
		}),
		newQuirk("unstable offset", func(r *rand.Rand, resp *kmsg.OffsetFetchResponse) {
			for _, t := range resp.Topics {
				forSome(r, t.Partitions, func(_ *rand.Rand, p *kmsg.OffsetFetchResponseTopicPartition) {
					p.ErrorCode, p.Offset, p.Metadata = kerr.UnstableOffsetCommit.Code, -1, nil
				})
			}
			for _, g := range resp.Groups {
				for _, t := range g.Topics {
					forSome(r, t.Partitions, func(_ *rand.Rand, p *kmsg.OffsetFetchResponseGroupTopicPartition) {
						p.ErrorCode, p.Offset, p.Metadata = kerr.UnstableOffsetCommit.Code, -1, nil
					})
				}
			}
		}),
	},
	kmsg.OffsetForLeaderEpoch: {newQuirk("leader error", func(r *rand.Rand, resp *kmsg.OffsetForLeaderEpochResponse) {
		for _, t := range resp.Topics {
			forSome(r, t.Partitions, func(r *rand.Rand, p *kmsg.OffsetForLeaderEpochResponseTopicPartition) {
				p.ErrorCode, p.LeaderEpoch, p.EndOffset = leaderError(r), -1, -1
			})
		}
	})},
	kmsg.DescribeGroups: {newQuirk("coordinator error", func(r *rand.Rand, resp *kmsg.DescribeGroupsResponse) {
		for i, g := range resp.Groups {
			resp.Groups[i] = kmsg.DescribeGroupsResponseGroup{Group: g.Group, ErrorCode: coordinatorError(r)}
		}
	})},
	kmsg.ConsumerGroupDescribe: {newQuirk("coordinator error", func(r *rand.Rand, resp *kmsg.ConsumerGroupDescribeResponse) {
		for i, g := range resp.Groups {
			resp.Groups[i] = kmsg.ConsumerGroupDescribeResponseGroup{Group: g.Group, ErrorCode: coordinatorError(r)}
		}
	})},
	kmsg.CreateTopics: {newQuirk("error after the creation", func(r *rand.Rand, resp *kmsg.CreateTopicsResponse) {
		for i, t := range resp.Topics {
			if t.ErrorCode == 0 {
				resp.Topics[i].ErrorCode = oneOf(r, kerr.RequestTimedOut, kerr.NotController, kerr.TopicAlreadyExists)
			}
		}
	})},
	kmsg.DescribeConfigs: {newQuirk("unknown topic", func(_ *rand.Rand, resp *kmsg.DescribeConfigsResponse) {
		for i := range resp.Resources {
			if res := &resp.Resources[i]; res.ResourceType == kmsg.ConfigResourceTypeTopic {
				res.ErrorCode, res.Configs = kerr.UnknownTopicOrPartition.Code, nil
			}
		}
	})},
}

type fetched = kmsg.FetchResponseTopicPartition

var fetchQuirks = []quirk{
	fetchQuirk("no records", func(_ *rand.Rand, p *fetched) { p.RecordBatches = []byte{} }),
	fetchQuirk("null records", func(_ *rand.Rand, p *fetched) { p.RecordBatches = nil }),
	fetchQuirk("partial batch", func(r *rand.Rand, p *fetched) {
		p.RecordBatches = p.RecordBatches[:r.IntN(len(p.RecordBatches)+1)]
	}),
	fetchQuirk("one batch", func(_ *rand.Rand, p *fetched) {
		if len(p.RecordBatches) >= batchHeader {
			p.RecordBatches = p.RecordBatches[:lengthAt+4+binary.BigEndian.Uint32(p.RecordBatches[lengthAt:])]
		}
	}),
	fetchQuirk("bad checksum", func(_ *rand.Rand, p *fetched) {
		if n := len(p.RecordBatches); n > 0 {
			p.RecordBatches = slices.Clone(p.RecordBatches)
			p.RecordBatches[n-1] ^= 1
		}
	}),
	fetchQuirk("low high watermark", func(r *rand.Rand, p *fetched) {
		p.RecordBatches, p.HighWatermark = nil, max(p.LogStartOffset, p.HighWatermark-1-r.Int64N(5))
		p.LastStableOffset = min(p.LastStableOffset, p.HighWatermark)
	}),
	fetchQuirk("no log start offset", func(_ *rand.Rand, p *fetched) { p.LogStartOffset = -1 }),
	fetchQuirk("preferred replica", func(r *rand.Rand, p *fetched) {
		p.RecordBatches, p.PreferredReadReplica = nil, r.Int32N(3) // the named broker may not have the partition, or may not exist
	}),
	fetchQuirk("leader error", func(r *rand.Rand, p *fetched) { failFetch(p, leaderError(r)) }),
	fetchQuirk("offset out of range", func(_ *rand.Rand, p *fetched) { failFetch(p, kerr.OffsetOutOfRange.Code) }),
	newQuirk("unknown topic", func(r *rand.Rand, resp *kmsg.FetchResponse) {
		code := kerr.UnknownTopicOrPartition.Code
		if resp.Version >= 13 {
			code = oneOf(r, kerr.UnknownTopicID, kerr.InconsistentTopicID)
		}
		for _, t := range resp.Topics {
			for i := range t.Partitions {
				failFetch(&t.Partitions[i], code)
			}
		}
	}),
	newQuirk("throttled and empty", func(r *rand.Rand, resp *kmsg.FetchResponse) {
		resp.Topics, resp.ThrottleMillis = nil, 1+r.Int32N(200)
	}),
	newQuirk("session evicted", func(r *rand.Rand, resp *kmsg.FetchResponse) {
		if resp.SessionID != 0 {
			resp.Topics, resp.SessionID = nil, 0
			resp.ErrorCode = oneOf(r, kerr.FetchSessionIDNotFound, kerr.InvalidFetchSessionEpoch)
		}
	}),
	newQuirk("reordered", func(_ *rand.Rand, resp *kmsg.FetchResponse) {
		slices.Reverse(resp.Topics)
		for _, t := range resp.Topics {
			slices.Reverse(t.Partitions)
		}
	}),
}

var metadataQuirks = []quirk{
	leaderQuirk("no leader", func(_ *rand.Rand, p *kmsg.MetadataResponseTopicPartition) {
		p.ErrorCode, p.Leader = kerr.LeaderNotAvailable.Code, -1
	}),
	leaderQuirk("replica offline", func(_ *rand.Rand, p *kmsg.MetadataResponseTopicPartition) {
		p.ErrorCode, p.ISR = kerr.ReplicaNotAvailable.Code, []int32{p.Leader}
	}),
	leaderQuirk("previous leader", func(r *rand.Rand, p *kmsg.MetadataResponseTopicPartition) {
		if p.LeaderEpoch > 0 {
			p.Leader, p.LeaderEpoch = p.Replicas[r.IntN(len(p.Replicas))], p.LeaderEpoch-1
		}
	}),
	leaderQuirk("no leader epoch", func(_ *rand.Rand, p *kmsg.MetadataResponseTopicPartition) { p.LeaderEpoch = -1 }),
	newQuirk("unknown topic", func(r *rand.Rand, resp *kmsg.MetadataResponse) {
		forSome(r, resp.Topics, func(r *rand.Rand, t *kmsg.MetadataResponseTopic) {
			*t = kmsg.MetadataResponseTopic{Topic: t.Topic, ErrorCode: oneOf(r, kerr.UnknownTopicOrPartition, kerr.LeaderNotAvailable)}
		})
	}),
	newQuirk("no controller", func(_ *rand.Rand, resp *kmsg.MetadataResponse) { resp.ControllerID = -1 }),
	newQuirk("brokers missing", func(r *rand.Rand, resp *kmsg.MetadataResponse) {
		resp.Brokers = resp.Brokers[:r.IntN(max(1, len(resp.Brokers)))]
	}),
	newQuirk("reordered", func(_ *rand.Rand, resp *kmsg.MetadataResponse) {
		slices.Reverse(resp.Brokers)
		slices.Reverse(resp.Topics)
		for _, t := range resp.Topics {
			slices.Reverse(t.Partitions)
		}
	}),
}

func fetchQuirk(name string, change func(*rand.Rand, *fetched)) quirk {
	return newQuirk(name, func(r *rand.Rand, resp *kmsg.FetchResponse) {
		for _, t := range resp.Topics {
			forSome(r, t.Partitions, change)
		}
	})
}

func offsetQuirk(name string, change func(*rand.Rand, *kmsg.ListOffsetsResponseTopicPartition)) quirk {
	return newQuirk(name, func(r *rand.Rand, resp *kmsg.ListOffsetsResponse) {
		for _, t := range resp.Topics {
			forSome(r, t.Partitions, change)
		}
	})
}

func leaderQuirk(name string, change func(*rand.Rand, *kmsg.MetadataResponseTopicPartition)) quirk {
	return newQuirk(name, func(r *rand.Rand, resp *kmsg.MetadataResponse) {
		for _, t := range resp.Topics {
			forSome(r, t.Partitions, change)
		}
	})
}

// forSome calls change for about half of the items, and for at least one.
func forSome[T any](r *rand.Rand, items []T, change func(*rand.Rand, *T)) {
	certain := r.IntN(max(1, len(items)))
	for i := range items {
		if i == certain || r.IntN(2) == 0 {
			change(r, &items[i])
		}
	}
}

func failFetch(p *fetched, code int16) {
	p.ErrorCode, p.RecordBatches, p.AbortedTransactions = code, nil, nil
	p.HighWatermark, p.LastStableOffset, p.LogStartOffset = -1, -1, -1
}

func oneOf(r *rand.Rand, errs ...*kerr.Error) int16 { return errs[r.IntN(len(errs))].Code }

func leaderError(r *rand.Rand) int16 {
	return oneOf(r, kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.ReplicaNotAvailable,
		kerr.KafkaStorageError, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch, kerr.OffsetNotAvailable,
		kerr.UnknownTopicOrPartition, kerr.RequestTimedOut, kerr.UnknownServerError)
}

func coordinatorError(r *rand.Rand) int16 {
	return oneOf(r, kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.NotCoordinator)
}
