package test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// If Kafka has lost the group's offsets, the group resumes from the coordination topic. If that has
// none either, the group looks like a new one: StartOffset decides where it starts, and a log line says
// so.
func TestGroupResumesAfterKafkaLosesItsOffsets(t *testing.T) {
	for name, gone := range map[string]bool{"Kafka's offsets are lost": false, "the coordination topic is lost too": true} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 1000)
			m := b.marshaler("a")
			k := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
			eventually(t, "all messages", func() bool { return k.Count() == 1000 })
			m.Terminate()
			b.DeleteGroup()
			if gone {
				require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
			}
			b.ProduceNumbered("t", 1, 1000, 1)
			log, seen := testenv.CaptureLogs(t)
			msg, err := b.consumer(b.marshaler("b", marshal.WithLogger(log)), marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
			require.NoError(t, err)
			const line = "no committed offset for t [0]; starting at StartOffset"
			if gone {
				assert.Zero(t, msg.Offset)
				eventually(t, "a log line about StartOffset", func() bool { return seen.Count("info", line) == 1 })
			} else {
				assert.EqualValues(t, 1000, msg.Offset)
				b.WaitCommitted("t", 0, 1000)
				assert.False(t, seen.Has("info", "no committed offset"))
			}
			require.NoError(t, msg.Commit())
		})
	}
}

// createAtOffset creates t/0 with three records that appear to start at base, which may be higher than
// any offset that a test could reach by producing.
func (b *testEnv) createAtOffset(base int64) {
	b.t.Helper()
	b.CreateFilled("t", 3)
	var batch atomic.Value
	b.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) {
		if len(p.RecordBatches) > 0 { // A consumer is reading from the real beginning.
			lifted := bytes.Clone(p.RecordBatches)
			binary.BigEndian.PutUint64(lifted, uint64(base))
			batch.Store(lifted)
		}
		p.RecordBatches, p.ErrorCode, p.LogStartOffset, p.HighWatermark, p.LastStableOffset = nil, 0, base, base+3, base+3
		if lifted, there := batch.Load().([]byte); there {
			p.RecordBatches = lifted
		}
	})
	m, err := marshal.NewMarshaler("lifter", "lifter", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	b.consumer(m, marshal.ConsumerOptions{}, "t")
	eventually(b.t, "a batch", func() bool { return batch.Load() != nil })
	m.Terminate()
}

// Offsets beyond 32 and 53 bits, up to the largest possible one, are delivered and committed unchanged.
func TestVeryLargeOffsetsAreDeliveredAndCommitted(t *testing.T) {
	for _, base := range []int64{1<<31 - 2, 1<<31 + 5, 1<<32 - 1, 1<<53 + 1, math.MaxInt64 - 3} {
		simulateSubtest(t, fmt.Sprint(base), func(t *testing.T) {
			b := newEnv(t)
			b.createAtOffset(base)
			m := b.marshaler("a")
			b.SetOffset("t", 0, base)
			c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
			for i := range int64(3) {
				msg, err := c.FetchMessage(within(t, patience))
				require.NoError(t, err)
				require.Equal(t, base+i, msg.Offset)
				require.Equal(t, fmt.Sprint(i), string(msg.Value))
				require.NoError(t, c.CommitMessages(within(t, patience), msg))
				at, _ := c.Position("t", 0)
				require.Equal(t, base+i+1, at)
			}
			b.WaitCommitted("t", 0, base+3)
			assert.Equal(t, base+3, partitionState(m, "t", 0).Next)
			assert.Zero(t, c.Lag())
			_, err := c.FetchMessage(within(t, 50*time.Millisecond))
			require.Error(t, err, "no message may be delivered twice")
			m.Terminate()
			next := b.marshaler("b")
			assert.Equal(t, base+3, partitionState(next, "t", 0).Next)
		})
	}
}

// A committed offset that is negative or overflows 64 bits is skipped and reported. The largest
// possible offset is accepted like any other, and a consumer that starts there is out of range.
func TestImpossibleCommittedOffsetsAreSkipped(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		b.ExpectForeign("the test writes offsets that no member would")
		log, seen := testenv.CaptureLogs(t)
		p := b.marshaler("p", marshal.WithLogger(log))
		k := lease.Key{Topic: "t"}
		a := b.NewFakeMember(1)
		a.TTL = lease.MaxTTL
		a.Join("a")
		epoch := a.Claim(k)
		read := func(at int64) {
			eventually(t, "the member to read the record", func() bool { return p.State().Offset >= at })
		}
		read(a.HeartbeatAt(k, epoch, 5))
		for _, next := range []int64{-1, -2, math.MinInt64, math.MinInt64 + 1} {
			read(a.HeartbeatAt(k, epoch, next))
			require.EqualValues(t, 5, partitionState(p, "t", 0).Next, "%d", next)
		}
		whole := wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: a.ID, Seq: a.Seq + 1, Heartbeat: lease.Heartbeat{
			P: -1, Topics: []lease.TopicProgress{{Topic: "t", Partitions: []int32{0}, Epochs: []int64{epoch}, Next: []int64{math.MaxInt64}}},
		}})
		at := bytes.Index(whole, []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f})
		require.Positive(t, at)
		long := slices.Insert(bytes.Clone(whole), at, 0xff, 0xff) // more digits than 64 bits have
		b.AppendRecords(long)
		eventually(t, "a warning about the foreign record", func() bool { return seen.Has("warning", "another program writes") })
		require.EqualValues(t, 5, partitionState(p, "t", 0).Next)

		read(a.HeartbeatAt(k, epoch, math.MaxInt64))
		require.EqualValues(t, int64(math.MaxInt64), partitionState(p, "t", 0).Next)
		a.Write(lease.Record{Kind: lease.KindLeave})
		c, events := b.listenedConsumer(t, p, marshal.ConsumerOptions{}, "t")
		got := collect(t, c)
		eventually(t, "all messages", func() bool { return got.Count() == 10 })
		assert.EqualValues(t, 0, events.Wait(t, marshal.OffsetChanged).Offset)
		b.WaitCommitted("t", 0, 10)
	})
}

// Only a response that lists the partition can show that it has no committed offset. Until one arrives,
// the member keeps the claim and delivers nothing.
func TestOffsetFetchThatOmitsAPartitionDoesNotMeanNoOffset(t *testing.T) {
	for name, start := range map[string]marshal.StartOffset{"earliest": marshal.StartEarliest, "latest": marshal.StartLatest} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 800)
			m := b.marshaler("a", marshal.WithLease(600*time.Millisecond, 0))
			b.SetOffset("t", 0, 700)
			steps := []func(r *kmsg.OffsetFetchResponse, g *kmsg.OffsetFetchResponseGroup){
				func(r *kmsg.OffsetFetchResponse, g *kmsg.OffsetFetchResponseGroup) {
					r.ErrorCode, g.ErrorCode = kerr.CoordinatorLoadInProgress.Code, kerr.CoordinatorLoadInProgress.Code
				},
				func(r *kmsg.OffsetFetchResponse, g *kmsg.OffsetFetchResponseGroup) {
					r.ErrorCode, g.ErrorCode = kerr.NotCoordinator.Code, kerr.NotCoordinator.Code
				},
				func(*kmsg.OffsetFetchResponse, *kmsg.OffsetFetchResponseGroup) {}, // an empty response
				func(r *kmsg.OffsetFetchResponse, g *kmsg.OffsetFetchResponseGroup) { // a response about another partition
					r.Topics = []kmsg.OffsetFetchResponseTopic{{Topic: "t", Partitions: []kmsg.OffsetFetchResponseTopicPartition{{Partition: 1, Offset: -1}}}}
					g.Topics = []kmsg.OffsetFetchResponseGroupTopic{{Topic: "t", Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{{Partition: 1, Offset: -1}}}}
				},
				func(r *kmsg.OffsetFetchResponse, g *kmsg.OffsetFetchResponseGroup) { // a response about another group
					g.Group, r.ErrorCode = "another", kerr.NotCoordinator.Code
				},
				func(r *kmsg.OffsetFetchResponse, g *kmsg.OffsetFetchResponseGroup) {
					code := kerr.UnstableOffsetCommit.Code
					r.Topics = []kmsg.OffsetFetchResponseTopic{{Topic: "t", Partitions: []kmsg.OffsetFetchResponseTopicPartition{{Offset: -1, ErrorCode: code}}}}
					g.Topics = []kmsg.OffsetFetchResponseGroupTopic{{Topic: "t", Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{{Offset: -1, ErrorCode: code}}}}
				},
			}
			var step atomic.Int64
			var last atomic.Bool // The broker repeats the last faulty response until this flag is set.
			b.Kfake().ControlKey(int16(kmsg.OffsetFetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
				b.Kfake().KeepControl()
				n := int(step.Add(1)) - 1
				if n >= len(steps) {
					if last.Load() {
						return nil, nil, false
					}
					n = len(steps) - 1
				}
				r := req.ResponseKind().(*kmsg.OffsetFetchResponse)
				g := kmsg.NewOffsetFetchResponseGroup()
				g.Group = testGroup
				steps[n](r, &g)
				if r.Version >= 8 {
					r.ErrorCode, r.Topics, r.Groups = 0, nil, []kmsg.OffsetFetchResponseGroup{g}
				}
				return r, nil, true
			})
			var wg sync.WaitGroup
			if start == marshal.StartLatest { // NewConsumer itself waits for the offsets, so the faults must end in the background.
				wg.Go(func() {
					assert.Eventually(t, func() bool { return int(step.Load()) > len(steps)+1 }, patience, time.Millisecond)
					last.Store(true)
				})
			}
			c := b.consumer(m, marshal.ConsumerOptions{StartOffset: start}, "t")
			wg.Wait()
			k := collect(t, c)
			if start == marshal.StartLatest {
				eventually(t, "the messages", func() bool { return k.Count() == 100 })
				assert.Equal(t, upTo(800)[700:], k.Offsets("t", 0))
				return
			}
			eventually(t, "each faulty response, and the last one again", func() bool { return int(step.Load()) > len(steps)+1 })
			held := partitionState(m, "t", 0)
			eventually(t, "more than one lease to pass", func() bool { return leaseValid(m) && m.State().Offset > held.Epoch+8 })
			assert.Equal(t, held.Epoch, partitionState(m, "t", 0).Epoch, "the member must keep its claim meanwhile")
			assert.Equal(t, instanceOf(m), partitionState(m, "t", 0).Instance)
			assert.Zero(t, k.Count(), "nothing may be delivered meanwhile")
			last.Store(true)
			eventually(t, "the messages", func() bool { return k.Count() == 100 })
			assert.Equal(t, upTo(800)[700:], k.Offsets("t", 0))
		})
	}
}

// The first worker to start after a reset cannot fetch Kafka's offsets yet, and hands half of the partitions over.
func TestOffsetResetAppliesToPartitionsHandedOverBeforeStarting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		k := collect(t, b.consumer(m, quickCommits, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		m.Terminate()
		tool := b.marshaler("tool")
		b.resetOffsets(map[int32]int64{0: 2, 1: 2, 2: 2, 3: 2})
		tool.Terminate()

		f := b.Faults().Add(testutil.Fault{Client: "x", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Freeze})
		x, y := b.marshaler("x"), b.marshaler("y")
		kx := collect(t, b.consumer(x, quickCommits, "t"))
		eventually(t, "the first worker to own all partitions", func() bool { return claimCount(x) == 4 })
		ky := collect(t, b.consumer(y, quickCommits, "t"))
		eventually(t, "each worker to own two partitions", func() bool { return claimCount(x) == 2 && claimCount(y) == 2 })
		eventually(t, "the second worker to read from offset 2", func() bool { return ky.Count() == 16 })
		f.Remove()
		eventually(t, "the first worker to read from offset 2", func() bool { return kx.Count() == 16 })
	})
}

// hideCoordinator makes the group's coordinator unavailable until the returned fault is removed.
func (b *testEnv) hideCoordinator() *kfake.FaultHandle {
	keys := []kmsg.Key{kmsg.FindCoordinator, kmsg.OffsetCommit, kmsg.OffsetFetch}
	return b.Fault(
		kfake.Fault{Keys: keys[:1], Err: kerr.CoordinatorNotAvailable, Count: -1}, kfake.Fault{Keys: keys[1:], Group: testGroup, Err: kerr.NotCoordinator, Count: -1})
}

// A partition that is new to the group waits for the coordinator. That must not delay one that is
// handed over with its committed offset.
func TestHandoverDoesNotWaitForAMissingCoordinator(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		k := collect(t, b.consumer(m, quickCommits, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		away := b.hideCoordinator()
		defer away.Remove()
		other := b.marshaler("b")
		k2 := collect(t, b.consumer(other, marshal.ConsumerOptions{}, "u", "t"))
		eventually(t, "an even assignment", func() bool { return claimCount(m) == 2 && claimCount(other) == 6 })
		b.ProduceNumbered("t", 4, 10, 1)
		began := time.Now()
		eventually(t, "messages from the partitions that were handed over", func() bool { return k2.Count() == 2 })
		assert.Less(t, time.Since(began), callLimit, "the first attempts to reach the coordinator must be short")
	})
}

// If another program commits an offset to Kafka that differs from the one in the coordination topic,
// the owner adopts it with a Seek. The claim restarts there under a new epoch, and Kafka's offset
// carries Marshal's metadata from then on (protocol.md §8).
func TestExternallyCommittedOffsetIsAdoptedWithASeek(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		msg, err := b.consumer(m, marshal.ConsumerOptions{}, "t").FetchMessage(ctx)
		require.NoError(t, err)
		require.NoError(t, msg.Commit())
		m.Terminate()

		m = b.marshaler("b")
		set := []kafka.Committed{{Topic: "t", Offset: 7, Metadata: "by hand"}}
		require.NoError(t, b.Client().CommitOffsets(ctx, testGroup, set))
		require.NoError(t, set[0].Err)
		msg, err = b.consumer(m, marshal.ConsumerOptions{}, "t").FetchMessage(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 7, msg.Offset)
		assert.EqualValues(t, 7, m.State().Keys[0].Next, "the offset must be in the world state")
		_, metadata, err := b.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		assert.Contains(t, metadata, "client=b")
	})
}

// An owner commits its offsets to Kafka when it leaves, and not only at each commit interval.
func TestTerminateCommitsOffsetsToKafka(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		for range 4 {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
		}
		offset, _, err := b.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		require.EqualValues(t, -1, offset)
		m.Terminate()
		offset, metadata, err := b.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 4, offset)
		assert.Contains(t, metadata, "client=a")
	})
}

func TestTerminateCommitsOffsetsToKafkaIfTheSuccessorHasCrashed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m, successor := b.marshaler("a"), b.member("b", testGroup, "t")
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t"))
		waitForBalance(t, 4, m, successor)
		b.Crash(successor)
		b.ProduceNumbered("t", 4, 0, 10)
		eventually(t, "the messages of two partitions", func() bool { return k.Count() == 20 })
		k.Stop()
		m.Terminate()
		for p := range int32(4) {
			offset, _, err := b.Committed(testGroup, "t", p)
			require.NoError(t, err)
			assert.EqualValues(t, len(k.Offsets("t", p)), max(offset, 0), "partition %d", p)
		}
	})
}
