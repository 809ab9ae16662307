package test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Whoever was there notices by the topic's id, ends its claims, and begins anew on the new topic; positions are kept by Kafka. That
// two owners overlap for a ttl at most is exception 2 of docs/contributing/protocol.md: nobody can say of a log that is gone what was in it.
func TestGroupRecoversFromRecreatedCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, pause := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 9, nil))
			b.ProduceNumbered("t", 9, 0, 50)
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, nil))
			var ms []*marshal.Marshaler
			var ks []*collector
			count := func() (n int) {
				for _, k := range ks {
					n += k.count()
				}
				return n
			}
			for _, name := range []string{"a", "b", "c"} {
				m := b.marshaler(name, marshal.WithoutTopicCreation()) // the test re-creates the topic itself
				ms = append(ms, m)
				ks = append(ks, collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")))
			}
			share(t, 9, ms...)
			eventually(t, "all messages", func() bool { return count() >= 450 })
			eventually(t, "offsets in kafka", func() bool { return b.CommittedSum("t", 9) == 450 })
			before := count()

			require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
			if pause {
				eventually(t, "claims that end", func() bool { return ms[0].State().Offset < 0 })
			}
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, nil))
			eventually(t, "claims that end", func() bool { return ms[0].State().Offset < 0 || len(ms[0].State().Instances) < 3 })
			share(t, 9, ms...)
			b.ProduceNumbered("t", 9, 50, 10)
			eventually(t, "what is new", func() bool { return count() >= before+90 })
			assert.Equal(t, before+90, count(), "positions were kept")
			last := b.marshaler("d") // who has never seen the old one
			b.consumer(last, marshal.ConsumerOptions{}, "t")
			share(t, 9, append(ms, last)...)
			eventually(t, "one world", func() bool {
				for _, m := range ms {
					if !reflect.DeepEqual(m.State().Keys, last.State().Keys) {
						return false
					}
				}
				return true
			})
		}
	})
}

// garbage is what nobody of ours writes.
func garbage() [][]byte {
	random := make([]byte, 5000)
	for i := range random {
		random[i] = byte(i * i >> 3)
	}
	more := wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: lease.InstanceID{1}, Seq: 7, Heartbeat: lease.Heartbeat{P: -1}})
	for i := range protowire.Number(20) {
		more = protowire.AppendVarint(protowire.AppendTag(more, 1000+i, protowire.VarintType), 1)
	}
	unknown := protowire.AppendBytes(protowire.AppendTag(testenv.ForeignHeartbeat(), 99, protowire.BytesType), []byte("a content that nobody knows"))
	return [][]byte{
		more, unknown, {0, 2, 0xc3, 0x28, 0xa0, 0xa1},
		nil, {}, {0}, {0, 2}, {0, 99}, {0xff}, bytes.Repeat([]byte("/"), 900_000), random, append([]byte{0, 2}, random...),
		append([]byte{0, 2}, bytes.Repeat([]byte{0xff}, 10)...), []byte("Heartbeat/1/2/3"), {0, 2, 0x0a, 0xff, 0xff, 0xff, 0xff, 0x7f},
	}
}

func TestGarbageInTheCoordinationTopicChangesNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, map[string]string{"message.timestamp.type": "LogAppendTime"}))
		b.ExpectForeign("garbage is what this is about")
		b.AppendRecords(garbage()...) // as the first records
		everywhere := func() {        // in every shard, under the group's name and under none
			for shard := range int32(32) {
				for _, v := range garbage()[:8] {
					_, err := b.Produce(marshal.MarshalTopic, shard, testutil.Message{Key: []byte(testGroup), Value: v}, testutil.Message{Key: bytes.Repeat([]byte{0xff}, 9), Value: v})
					require.NoError(t, err)
				}
			}
		}
		everywhere()
		log, seen := testenv.CaptureLogs(t)
		m1, m2 := b.marshaler("a", marshal.WithLogger(log)), b.marshaler("b")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		share(t, 4, m1, m2)
		for _, v := range b.Records()[len(garbage())+8:] {
			b.AppendRecords(v, v[:len(v)/2], v[:len(v)-1], append(bytes.Clone(v), 0xff)) // in the middle, truncated and longer; and the record again
		}
		b.AppendRecords(garbage()...) // and as the last
		_, err := b.Produce(marshal.MarshalTopic, lease.ShardOf(testGroup), testutil.Message{}, testutil.Message{Headers: []kmsg.Header{{Key: "h"}}}, testutil.Text("no key"))
		require.NoError(t, err)
		everywhere()
		began := time.Now()
		m3 := b.marshaler("c")
		assert.Less(t, time.Since(began), bound, "garbage at the end is an end like any other")
		b.consumer(m3, marshal.ConsumerOptions{}, "t")
		share(t, 4, m1, m2, m3)
		eventually(t, "one world", func() bool {
			s := m3.State()
			return reflect.DeepEqual(m1.State().Keys, s.Keys) && reflect.DeepEqual(m2.State().Keys, s.Keys)
		})
		assertForeignRecordsLoggedOnce(t, seen)
	})
}

// The shard of a group follows from its name alone, so whoever sees more partitions looks where everybody looks. A topic that is too small
// is grown at the start, before anybody works on it.
func TestExtraCoordinationTopicPartitionsChangeNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newTrial(t, newEnv(t))
		require.NoError(t, r.CreateTopic("t", 12, nil))
		require.NoError(t, r.CreateTopic(marshal.MarshalTopic, 4, map[string]string{"message.timestamp.type": "LogAppendTime"}))
		m1, m2 := r.marshaler("a"), r.marshaler("b")
		assert.Len(t, r.Kfake().PartitionInfos(marshal.MarshalTopic), 32)
		r.watch("a", r.consumer(m1, marshal.ConsumerOptions{}, "t"), time.Microsecond)
		r.watch("b", r.consumer(m2, marshal.ConsumerOptions{}, "t"), time.Microsecond)
		share(t, 12, m1, m2)
		r.produce("t", 12, 50)
		r.read()
		before := m1.State().Keys
		r.AddPartitions(marshal.MarshalTopic, 48)
		m3 := r.marshaler("c")
		r.watch("c", r.consumer(m3, marshal.ConsumerOptions{}, "t"), time.Microsecond)
		share(t, 12, m1, m2, m3)
		moved := 0
		for i, k := range m3.State().Keys {
			if k.Epoch != before[i].Epoch {
				moved++
			}
		}
		assert.Equal(t, 4, moved, "only what went to the newcomer")
		r.produce("t", 12, 50)
		r.judge()
	})
}

func TestInvisibleTailOfShardDoesNotBlockJoining(t *testing.T) {
	shard := lease.ShardOf(testGroup)
	for name, hide := range map[string]func(b *testEnv, first *marshal.Marshaler){
		"a commit marker": func(b *testEnv, _ *marshal.Marshaler) {
			b.transact(marshal.MarshalTopic, shard, true, "foreign")
			b.ExpectForeign("they come with the marker")
		},
		"an abort marker": func(b *testEnv, _ *marshal.Marshaler) {
			b.transact(marshal.MarshalTopic, shard, false, "foreign")
			b.ExpectForeign("they come with the marker")
		},
		"nothing":     func(*testEnv, *marshal.Marshaler) {},
		"a cut start": (*testEnv).expireHistory,
		"a batch of which the cleaner has left nothing": func(b *testEnv, _ *marshal.Marshaler) {
			b.ExpectForeign("the cleaner's work is their records")
			first, err := b.Produce(marshal.MarshalTopic, shard, testutil.Text("of nobody"), testutil.Text("of nobody"))
			require.NoError(b.t, err)
			b.t.Cleanup(b.OnBatch(marshal.MarshalTopic, shard, func(raw []byte) []byte {
				return testutil.Compact(raw, func(offset int64) bool { return offset != first && offset != first+1 })
			}))
		},
		"a batch that is gone": func(b *testEnv, _ *marshal.Marshaler) {
			b.ExpectForeign("they write what is gone then")
			first, err := b.Produce(marshal.MarshalTopic, shard, testutil.Text("of nobody"))
			require.NoError(b.t, err)
			b.t.Cleanup(b.OnBatch(marshal.MarshalTopic, shard, func(raw []byte) []byte {
				if int64(binary.BigEndian.Uint64(raw)) == first {
					return nil
				}
				return raw
			}))
		},
		"records that never end": func(b *testEnv, _ *marshal.Marshaler) {
			b.ExpectForeign("another group's records are no records of ours here")
			ctx, cancel := context.WithCancel(context.Background())
			var wg sync.WaitGroup
			b.t.Cleanup(func() { cancel(); wg.Wait() })
			wg.Go(func() {
				for ctx.Err() == nil { // 2,000 a second
					_, _ = b.Produce(marshal.MarshalTopic, shard, slices.Repeat([]testutil.Message{testutil.Text("of another group")}, 20)...)
					clock.Sleep(ctx, 10*time.Millisecond)
				}
			})
		},
	} {
		for _, alone := range []bool{false, true} { // nobody lives whose next record would come after what nobody sees
			if alone && name == "a cut start" {
				continue // it waits for the largest lease: TestANewcomerToAShardWhoseBeginningIsGoneAndWhereNobodyIsBeginsAfresh
			}
			simulateSubtest(t, fmt.Sprintf("%s, alone %t", name, alone), func(t *testing.T) {
				b := newEnv(t, "t")
				m := b.marshaler("a")
				b.consumer(m, marshal.ConsumerOptions{}, "t")
				eventually(t, "all", func() bool { return holds(m) == 4 })
				if alone {
					m.Terminate()
				}
				hide(b, m)
				began := time.Now()
				m2 := b.marshaler("b")
				b.consumer(m2, marshal.ConsumerOptions{}, "t")
				if alone {
					share(t, 4, m2)
				} else {
					share(t, 4, m, m2)
				}
				assert.Less(t, time.Since(began), 5*time.Second)
			})
		}
	}
}

// The log is cut, by an election that loses records, after a newcomer has asked for its end: it does not wait for what is not there. It
// has lost nothing that it had read, so there is nothing to warn of, unless it lasts.
func TestLogTruncatedDuringReplayIsReplayedAgain(t *testing.T) {
	for name, beyond := range map[string]int64{"of what the newcomer is reading": 50, "of nothing that it needs": 0} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			m := b.marshaler("a")
			b.consumer(m, marshal.ConsumerOptions{}, "t")
			eventually(t, "all", func() bool { return holds(m) == 4 })
			m.Terminate()
			var ended atomic.Bool
			b.Kfake().ControlKey(int16(kmsg.ListOffsets), func(kr kmsg.Request) (kmsg.Response, error, bool) {
				b.Kfake().KeepControl()
				r := kr.(*kmsg.ListOffsetsRequest)
				if len(r.Topics) != 1 || r.Topics[0].Topic != marshal.MarshalTopic || len(r.Topics[0].Partitions) != 1 ||
					r.Topics[0].Partitions[0].Timestamp != -1 || ended.Swap(true) {
					return nil, nil, false
				}
				resp := r.ResponseKind().(*kmsg.ListOffsetsResponse)
				rt, rp := kmsg.NewListOffsetsResponseTopic(), kmsg.NewListOffsetsResponseTopicPartition()
				rt.Topic, rp.Partition = marshal.MarshalTopic, r.Topics[0].Partitions[0].Partition
				rp.Offset, rp.LeaderEpoch = b.Kfake().PartitionInfo(marshal.MarshalTopic, rp.Partition).HighWatermark+beyond, 0
				rt.Partitions = append(rt.Partitions, rp)
				resp.Topics = append(resp.Topics, rt)
				return resp, nil, true
			})
			began := time.Now()
			next := b.marshaler("b")
			assert.Less(t, time.Since(began), 5*time.Second)
			require.True(t, ended.Load(), "it was told another end")
			b.consumer(next, marshal.ConsumerOptions{}, "t")
			eventually(t, "all", func() bool { return holds(next) == 4 })
		})
	}
}

func TestMemberBehindShardStartDiscardsWorldStateAndRejoins(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 50)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		c1 := b.consumer(m1, marshal.ConsumerOptions{}, "t")
		k1, k2 := collect(t, c1), collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		share(t, 4, m1, m2)
		at := slices.IndexFunc(m1.State().Instances, func(i marshal.InstanceState) bool { return i.Client == "a" })
		before := m1.State().Instances[at].Instance
		eventually(t, "all messages", func() bool { return k1.count()+k2.count() >= 200 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.Cut})
		eventually(t, "all at the other", func() bool { return holds(m2) == 4 })
		_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), end))
		was := k1.count()
		b.ProduceNumbered("t", 4, 50, 10)
		eventually(t, "what is new at the other", func() bool {
			return !slices.ContainsFunc([]int32{0, 1, 2, 3}, func(p int32) bool { return !slices.Contains(k2.offsets("t", p), 59) })
		})
		f.Remove()
		eventually(t, "a new life", func() bool { return alive(m1) == 2 && alive(m2) == 2 })
		assert.Equal(t, was, k1.count(), "nothing by the old world")
		for _, r := range b.log(b.looker(), testGroup) {
			assert.NotEqual(t, before, r.Instance, "nothing was written by the old world: %s", r.Text)
		}
		share(t, 4, m1, m2)
		b.ProduceNumbered("t", 4, 60, 10)
		eventually(t, "it competes again", func() bool { return k1.count() > was && k1.count()+k2.count() >= 280 })
	})
}

func TestANewcomerToAShardWhoseBeginningIsGoneStartsFromASnapshotOfThoseWhoAreThere(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		eventually(t, "all", func() bool { return holds(m1) == 4 })
		b.expireHistory(m1)
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		share(t, 4, m1, m2)
		m3 := b.marshaler("c")
		b.consumer(m3, marshal.ConsumerOptions{}, "t")
		share(t, 4, m1, m2, m3)
	})
}

func TestANewcomerToAShardWhoseBeginningIsGoneAndWhereNobodyIsBeginsAfresh(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{}, "t"))
		eventually(t, "all messages", func() bool { return k1.count() == 40 })
		m1.Terminate()
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), -1))
		c, err := marshal.Dial("b", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer c.Terminate()
		m2, err := c.NewMarshaler("b", testGroup) // without a context too
		require.NoError(t, err)
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		b.ProduceNumbered("t", 4, 10, 1)
		eventually(t, "what is new", func() bool { return k2.count() >= 4 })
		assert.Equal(t, []int64{10}, k2.offsets("t", 0), "the position was kept by Kafka")
	})
}

func TestNewerVersionRecordsFromNonMembersAreIgnored(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		eventually(t, "all", func() bool { return holds(m1) == 4 })
		before := m1.State().Keys
		b.ExpectForeign("strangers write in a newer version")
		for _, v := range b.Records() {
			if len(v) > 20 {
				v[1]++ // of a newer version
				for i := range 16 {
					v[6+i] ^= 0x55 // and somewhere in it another instance
				}
				b.AppendRecords(v)
			}
		}
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "three and one", func() bool { return holds(m1) == 3 && holds(m2) == 1 })
		kept := 0
		for i, k := range m2.State().Keys {
			if k.Epoch == before[i].Epoch {
				kept++
			}
		}
		assert.Equal(t, 3, kept)
	})
}

func TestWhoCanWriteButNotReadIsSilentAndLosesItsKeys(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		k1, k2 := collect(t, b.consumer(m1, marshal.ConsumerOptions{}, "t")), collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		share(t, 4, m1, m2)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.Drop})
		eventually(t, "trust that ends", func() bool { return !leaseValid(m1) })
		eventually(t, "all at the other", func() bool { return holds(m2) == 4 })
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "all messages", func() bool { return k1.count()+k2.count() >= 80 })
		f.Remove()
		eventually(t, "a new life", func() bool { return alive(m1) == 2 && alive(m2) == 2 && leaseValid(m1) })
	})
}

func TestADeletedCoordinationTopicIsMadeAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", marshal.WithLease(500*time.Millisecond, 0))
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t"))
		eventually(t, "all messages, and their offsets in Kafka", func() bool {
			offset, _, err := b.Committed(testGroup, "t", 3)
			return err == nil && offset == 10 && k.count() == 40
		})
		require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
		b.ProduceNumbered("t", 4, 10, 5)
		eventually(t, "the new messages", func() bool { return k.count() >= 60 })
		eventually(t, "the topic", func() bool { return b.Kfake().TopicInfo(marshal.MarshalTopic) != nil }) // trust may last until then
	})
}
