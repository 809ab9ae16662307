package test

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

type fetchedPartition = kmsg.FetchResponseTopicPartition

// newEnvWithOwner returns a broker whose coordination topic says that "owner" holds t/0. No
// process runs, so all Fetch requests come from the code under test.
func newEnvWithOwner(t *testing.T, options ...testutil.Option) *testEnv {
	b := newEnvWith(t, append(options, testutil.WithTopic("t", 4))...)
	require.NoError(t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, nil))
	id, keys := lease.InstanceID{9}, []lease.Key{{Topic: "t"}}
	b.AppendRecords(
		wire.AppendRecord(nil, &lease.Record{Kind: lease.KindJoin, Version: 2, Instance: id, Seq: 1,
			Join: lease.Join{Client: "owner", TTL: lease.MaxTTL, MaxVersion: 2, Pinned: keys}}),
		wire.AppendRecord(nil, &lease.Record{Kind: lease.KindClaim, Version: 2, Instance: id, Seq: 2,
			Claim: lease.Claim{Keys: keys}}))
	return b
}

// changeShardFetches changes the next n Fetch responses that carry records of the group's shard.
func (b *testEnv) changeShardFetches(n int, change func(*fetchedPartition)) {
	b.t.Cleanup(b.OnFetch(marshal.MarshalTopic, lease.ShardOf(testGroup), func(p *fetchedPartition) {
		if len(p.RecordBatches) > 0 && n > 0 {
			n--
			change(p)
		}
	}))
}

// capShardOffsets makes ListOffsets report end for the coordination topic, the next n times that it
// would report a higher offset.
func (b *testEnv) capShardOffsets(n int, end int64) {
	b.t.Cleanup(b.OnResponse(func(resp kmsg.Response) {
		r, ok := resp.(*kmsg.ListOffsetsResponse)
		if !ok || r.Topics[0].Topic != marshal.MarshalTopic {
			return
		}
		for i := range r.Topics[0].Partitions {
			if p := &r.Topics[0].Partitions[i]; p.Offset > end && n > 0 {
				p.Offset = end
				n--
			}
		}
	}))
}

// until returns a context that is cancelled once done returns true, or when the test timeout (patience) has passed.
func until(t *testing.T, done func() bool) context.Context {
	ctx, cancel := context.WithCancel(within(t, patience))
	var wg sync.WaitGroup
	t.Cleanup(func() { cancel(); wg.Wait() })
	wg.Go(func() {
		defer cancel()
		for ctx.Err() == nil && !done() {
			clock.Sleep(ctx, 10*time.Millisecond)
		}
	})
	return ctx
}

func dropRecords(p *fetchedPartition) { p.RecordBatches = nil }

func TestShardReplayIsCompleteDespiteUnusualBrokerResponses(t *testing.T) {
	fetches := func(change func(*fetchedPartition)) func(*testEnv) {
		return func(b *testEnv) { b.changeShardFetches(3, change) }
	}
	responses := map[string]func(*testEnv){
		"no records":         fetches(dropRecords),
		"partial batch":      fetches(func(p *fetchedPartition) { p.RecordBatches = p.RecordBatches[:30] }),
		"bad checksum":       fetches(func(p *fetchedPartition) { p.RecordBatches[70] ^= 1 }),
		"low high watermark": fetches(func(p *fetchedPartition) { p.RecordBatches, p.HighWatermark = nil, 0 }),
		"low end offset":     func(b *testEnv) { b.capShardOffsets(2, 1) },
		"zero end offset":    func(b *testEnv) { b.capShardOffsets(1, 0) },
	}
	readers := map[string]func(*testing.T, *testEnv){
		"member":       func(t *testing.T, b *testEnv) { assert.Equal(t, "owner", ownerOf(b.marshaler("a"), "t", 0)) },
		"log of group": func(t *testing.T, b *testEnv) { assert.Len(t, b.log(b.readOnlyCluster(), testGroup), 2) },
		"log of all":   func(t *testing.T, b *testEnv) { assert.Len(t, b.log(b.readOnlyCluster(), ""), 2) },
		"observer": func(t *testing.T, b *testEnv) {
			c, err := marshal.Dial("observer", b.Addrs(), b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			defer c.Terminate()
			states := c.State()
			require.Len(t, states, 1)
			require.Len(t, states[0].Keys, 1)
			assert.Equal(t, "owner", states[0].Keys[0].Client)
		},
	}
	for response, inject := range responses {
		for reader, check := range readers {
			simulateSubtest(t, response+"/"+reader, func(t *testing.T) {
				b := newEnvWithOwner(t)
				inject(b)
				check(t, b)
			})
		}
	}
}

func TestShardReplayFailsWhileTheGroupsHistoryIsUnavailable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWithOwner(t)
		var fetches atomic.Int32
		b.changeShardFetches(1e9, func(p *fetchedPartition) {
			if binary.BigEndian.Uint64(p.RecordBatches) == 0 {
				fetches.Add(1)
				dropRecords(p)
			}
		})
		log, seen := testenv.CaptureLogs(t)
		c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(log))
		require.NoError(t, err)
		defer c.Terminate()

		const cause = "no records at offset 0"
		warned := func() bool { return seen.Has("warning", cause) }
		_, err = c.NewMarshalerContext(until(t, warned), "a", testGroup)
		require.ErrorContains(t, err, cause)
		assert.True(t, warned())
		assert.Less(t, fetches.Load(), int32(50), "retries back off")

		var last error
		before := fetches.Load() // a last fetch of the replay may still be answered
		retried := func() bool { return fetches.Load() >= before+3 }
		for _, err := range c.Log(until(t, retried), testGroup) {
			last = err
		}
		assert.ErrorContains(t, last, cause)
	})
}

func TestDialRejectsADataTopicForCoordinationEvenIfAFetchIsEmpty(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("orders", 1))
		_, err := b.Produce("orders", 0, testutil.Message{Value: []byte("order"), Time: time.Now().Add(-2 * time.Hour)})
		require.NoError(t, err)
		var dropped atomic.Bool
		b.OnFetch("orders", 0, func(p *fetchedPartition) {
			if !dropped.Swap(true) {
				dropRecords(p)
			}
		})
		c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithTopic("orders"), marshal.WithLogger(testutil.Logger(t)))
		if err == nil {
			c.Terminate()
		}
		require.Error(t, err)
		assert.Len(t, b.Kfake().PartitionInfos("orders"), 1, "the topic is not grown")
	})
}

func TestShardReplayReportsAnUnreadableSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWithOwner(t)
		b.SkipAudit = "the snapshot has an unknown format"
		b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindSnapshot, Version: 2, Snapshot: lease.Snapshot{
			Upto: 1, Author: lease.InstanceID{9}, Count: 1, Chunk: append(make([]byte, 8), 7),
		}}))
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), 1))
		log, seen := testenv.CaptureLogs(t)
		c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(log))
		require.NoError(t, err)
		defer c.Terminate()
		warned := func() bool { return seen.Has("warning", "format 7") }
		_, err = c.NewMarshalerContext(until(t, warned), "a", testGroup)
		require.ErrorContains(t, err, "snapshot at offset 2")
		assert.ErrorContains(t, err, "format 7")
		assert.True(t, warned())
	})
}

func TestJoinOnATruncatedShardLogsWhyItWaits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWithOwner(t)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), -1))
		log, seen := testenv.CaptureLogs(t)
		c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(log))
		require.NoError(t, err)
		defer c.Terminate()
		explained := func() bool { return seen.Has("info", "30s") }
		_, err = c.NewMarshalerContext(until(t, explained), "a", testGroup)
		require.ErrorContains(t, err, "30s")
		assert.True(t, explained())
	})
}

func TestJoinDoesNotWaitIfATruncatedShardHasLongBeenIdle(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, map[string]string{"message.timestamp.type": "LogAppendTime"}))
		b.ExpectForeign("a record stands in for another group")
		shard := lease.ShardOf(testGroup)
		_, err := b.Fill(marshal.MarshalTopic, shard, 2, 1)
		require.NoError(t, err)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, shard, 1))
		written := time.Now().Add(-2 * time.Hour)
		b.OnBatch(marshal.MarshalTopic, shard, func(batch []byte) []byte {
			if binary.BigEndian.Uint64(batch) > 0 {
				return batch
			}
			return testutil.SetAppendTime(batch, written)
		})
		b.changeShardFetches(3, dropRecords)
		c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer c.Terminate()
		_, err = c.NewMarshalerContext(within(t, lease.MaxTTL/2), "a", testGroup)
		require.NoError(t, err)
	})
}

func TestShardIsReadEvenIfTheLeaderRedirectsFetchesToAFollower(t *testing.T) {
	for name, redirects := range map[string]func(rack string) bool{
		"by rack": func(rack string) bool { return rack != "" },
		"always":  func(string) bool { return true },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWithOwner(t, testutil.WithBrokers(3))
			k, shard := b.Kfake(), lease.ShardOf(testGroup)
			require.NoError(t, k.MoveTopicPartition(marshal.MarshalTopic, shard, 0))
			k.SetFollowers(marshal.MarshalTopic, shard, []int32{1})
			k.ControlKey(int16(kmsg.Fetch), func(kr kmsg.Request) (kmsg.Response, error, bool) {
				k.KeepControl()
				req := kr.(*kmsg.FetchRequest)
				if k.CurrentNode() != 0 || !redirects(req.Rack) {
					return nil, nil, false
				}
				p := kmsg.NewFetchResponseTopicPartition()
				p.Partition, p.PreferredReadReplica = shard, 1
				p.HighWatermark = k.PartitionInfo(marshal.MarshalTopic, shard).HighWatermark
				resp := req.ResponseKind().(*kmsg.FetchResponse)
				resp.Topics = []kmsg.FetchResponseTopic{{TopicID: req.Topics[0].TopicID, Partitions: []fetchedPartition{p}}}
				return resp, nil, true
			})
			cfg := b.Config("a")
			cfg.RackID = "east"
			assert.Equal(t, "owner", ownerOf(b.marshaler("a", marshal.WithSaramaConfig(cfg)), "t", 0))
		})
	}
}

func TestTransientShardErrorsAreNotMistakenForLostHistory(t *testing.T) {
	for _, version := range []string{"2.4", "3.9"} {
		for _, code := range []*kerr.Error{kerr.UnknownTopicOrPartition, kerr.OffsetOutOfRange} {
			simulateSubtest(t, version+"/"+code.Message, func(t *testing.T) {
				b := newEnvWithOwner(t, testutil.WithKafkaVersion(version))
				m := b.marshaler("a", unhurried)
				events := listen(t, m)
				b.capShardOffsets(2, 1)
				if code == kerr.UnknownTopicOrPartition {
					b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: marshal.MarshalTopic, Err: code, Count: 2})
				}
				b.Fault(kfake.Fault{Keys: testutil.Reads, Topic: marshal.MarshalTopic, Err: code, Count: 3})
				before := m.State().Offset
				eventually(t, "more heartbeats", func() bool { return m.State().Offset > before+3 })
				assert.Empty(t, events.Of(marshal.HistoryDiffers))
			})
		}
	}
}

func TestShardThatStallsIsReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", unhurried, marshal.WithLogger(log))
		restore := b.OnFetch(marshal.MarshalTopic, lease.ShardOf(testGroup), dropRecords)
		defer restore()
		eventually(t, "a warning", func() bool { return seen.Has("warning", "no records at offset") })
		assert.ErrorContains(t, m.Healthy(), "no records at offset")
		restore()
		eventually(t, "recovery", func() bool { return m.Healthy() == nil })
	})
}

func TestShardRecreationIsDetectedWithoutTopicIDs(t *testing.T) {
	for name, records := range map[string]int{"shorter": 0, "longer": 500} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithKafkaVersion("2.4"))
			probes := func(n int) {
				for range n {
					b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe, Version: 2, Probe: lease.Probe{Nonce: uint64(n)}}))
				}
			}
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, nil))
			probes(200)
			m := b.marshaler("a")
			synctest.Wait() // a writes a snapshot after joining, which would otherwise be retried on the new topic
			events := listen(t, m)
			cut := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
			require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, lease.Shards, nil))
			probes(records)
			cut.Remove()
			events.Wait(t, marshal.HistoryDiffers)
			other := b.marshaler("b")
			eventually(t, "one group", func() bool { return memberCount(m) == 2 && memberCount(other) == 2 })
		})
	}
}

func TestShardKeepsItsHistoryWhenTopicIDsAppear(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := testutil.WithDataDir(t.TempDir())
		old := newEnvWith(t, dir, testutil.WithKafkaVersion("2.7"))
		m := old.marshaler("a", unhurried)
		defer m.Terminate()
		events := listen(t, m)
		addr := old.Addrs()[0]
		old.Close()

		upgraded := newEnvWith(t, dir)
		memnet.Of(t).Redirect(addr, upgraded.Addrs()[0])
		other := upgraded.marshaler("b", unhurried)
		eventually(t, "one group", func() bool { return memberCount(m) == 2 && memberCount(other) == 2 })
		assert.Empty(t, events.Of(marshal.HistoryDiffers))
	})
}

// The test also checks that replaying the coordination topic opens no extra connection.
func TestShardReplayFetchesTheHistoryOnlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWithOwner(t)
		var replays atomic.Int32
		b.changeShardFetches(1e9, func(p *fetchedPartition) {
			if binary.BigEndian.Uint64(p.RecordBatches) == 0 {
				replays.Add(1)
			}
		})
		cfg, counter := b.Config("a"), &countingDialer{network: memnet.Of(t)}
		cfg.Net.Proxy.Dialer = counter
		b.marshaler("a", unhurried, marshal.WithSaramaConfig(cfg))
		assert.EqualValues(t, 1, replays.Load())
		// Fetch uses one connection and all other requests share another. A third is needed if the
		// bootstrap address differs from the advertised one.
		assert.LessOrEqual(t, counter.dials.Load(), int32(3))
		t.Logf("%d connections", counter.dials.Load())
	})
}

func TestClusterLogSucceedsIfListOffsetsReturnsAnAlreadyDeletedOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWithOwner(t)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), 1))
		b.capShardOffsets(4, 0)
		assert.Len(t, b.log(b.readOnlyCluster(), testGroup), 1)
	})
}
