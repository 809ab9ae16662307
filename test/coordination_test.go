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
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// Running members notice the new topic ID, end their claims, and rejoin on the new topic. They resume
// at Kafka's committed offsets. Two owners may overlap for up to one lease, because the records of a
// deleted topic cannot be known. That is exception 2 in docs/contributing/protocol.md.
func TestGroupRecoversFromRecreatedCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, pause := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 9, nil))
			b.ProduceNumbered("t", 9, 0, 50)
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, nil))
			var ms []*marshal.Marshaler
			var ks []*testenv.Collector
			count := func() (n int) {
				for _, k := range ks {
					n += k.Count()
				}
				return n
			}
			for _, name := range []string{"a", "b", "c"} {
				m := b.marshaler(name, marshal.WithoutTopicCreation()) // the test re-creates the topic itself
				ms = append(ms, m)
				ks = append(ks, collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")))
			}
			waitForBalance(t, 9, ms...)
			eventually(t, "all messages", func() bool { return count() >= 450 })
			eventually(t, "offsets in kafka", func() bool { return b.CommittedSum("t", 9) == 450 })
			before := count()

			require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
			if pause {
				eventually(t, "the claims to end", func() bool { return ms[0].State().Offset < 0 })
			}
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, nil))
			eventually(t, "the claims to end", func() bool { return ms[0].State().Offset < 0 || len(ms[0].State().Instances) < 3 })
			waitForBalance(t, 9, ms...)
			b.ProduceNumbered("t", 9, 50, 10)
			eventually(t, "the new messages", func() bool { return count() >= before+90 })
			assert.Equal(t, before+90, count(), "the committed offsets must survive")
			last := b.marshaler("d") // This member has never seen the old topic.
			b.consumer(last, marshal.ConsumerOptions{}, "t")
			waitForBalance(t, 9, append(ms, last)...)
			eventually(t, "all members to have the same world state", func() bool {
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

// garbage returns record values that no Marshal worker writes.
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
		b.ExpectForeign("the test writes garbage")
		b.AppendRecords(garbage()...) // before any valid record
		everywhere := func() {        // writes to every shard, with the group's name as the key and with an invalid key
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
		waitForBalance(t, 4, m1, m2)
		for _, v := range b.Records()[len(garbage())+8:] {
			b.AppendRecords(v, v[:len(v)/2], v[:len(v)-1], append(bytes.Clone(v), 0xff)) // each valid record again: unchanged, truncated and extended
		}
		b.AppendRecords(garbage()...) // after the last valid record
		_, err := b.Produce(marshal.MarshalTopic, lease.ShardOf(testGroup), testutil.Message{}, testutil.Message{Headers: []kmsg.Header{{Key: "h"}}}, testutil.Text("no key"))
		require.NoError(t, err)
		everywhere()
		began := time.Now()
		m3 := b.marshaler("c")
		assert.Less(t, time.Since(began), timeSlack, "garbage at the end of the shard must not delay a join")
		b.consumer(m3, marshal.ConsumerOptions{}, "t")
		waitForBalance(t, 4, m1, m2, m3)
		eventually(t, "all members to have the same world state", func() bool {
			s := m3.State()
			return reflect.DeepEqual(m1.State().Keys, s.Keys) && reflect.DeepEqual(m2.State().Keys, s.Keys)
		})
		assertForeignRecordsLoggedOnce(t, seen)
	})
}

// A group's shard depends only on its name, so a member that sees more partitions reads the same shard
// as the others. A coordination topic with too few partitions is grown at the start, before any member
// uses it.
func TestExtraCoordinationTopicPartitionsChangeNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newCheckedRun(t, newEnv(t))
		require.NoError(t, r.CreateTopic("t", 12, nil))
		require.NoError(t, r.CreateTopic(marshal.MarshalTopic, 4, map[string]string{"message.timestamp.type": "LogAppendTime"}))
		m1, m2 := r.marshaler("a"), r.marshaler("b")
		assert.Len(t, r.Kfake().PartitionInfos(marshal.MarshalTopic), 32)
		r.watch("a", r.consumer(m1, marshal.ConsumerOptions{}, "t"), time.Microsecond)
		r.watch("b", r.consumer(m2, marshal.ConsumerOptions{}, "t"), time.Microsecond)
		waitForBalance(t, 12, m1, m2)
		r.produce("t", 12, 50)
		r.read()
		before := m1.State().Keys
		r.AddPartitions(marshal.MarshalTopic, 48)
		m3 := r.marshaler("c")
		r.watch("c", r.consumer(m3, marshal.ConsumerOptions{}, "t"), time.Microsecond)
		waitForBalance(t, 12, m1, m2, m3)
		moved := 0
		for i, k := range m3.State().Keys {
			if k.Epoch != before[i].Epoch {
				moved++
			}
		}
		assert.Equal(t, 4, moved, "only the new member's partitions may move")
		r.produce("t", 12, 50)
		r.verify()
	})
}

func TestJoinSucceedsIfTheLastOffsetsOfTheShardHoldNoGroupRecords(t *testing.T) {
	shard := lease.ShardOf(testGroup)
	for name, hide := range map[string]func(b *testEnv, first *marshal.Marshaler){
		"a commit marker": func(b *testEnv, _ *marshal.Marshaler) {
			b.transact(marshal.MarshalTopic, shard, true, "foreign")
			b.ExpectForeign("the transaction contains a foreign record")
		},
		"an abort marker": func(b *testEnv, _ *marshal.Marshaler) {
			b.transact(marshal.MarshalTopic, shard, false, "foreign")
			b.ExpectForeign("the transaction contains a foreign record")
		},
		"nothing":           func(*testEnv, *marshal.Marshaler) {},
		"a truncated start": (*testEnv).expireHistory,
		"a batch emptied by compaction": func(b *testEnv, _ *marshal.Marshaler) {
			b.ExpectForeign("the records to be compacted are foreign")
			first, err := b.Produce(marshal.MarshalTopic, shard, testutil.Text("of nobody"), testutil.Text("of nobody"))
			require.NoError(b.t, err)
			b.t.Cleanup(b.OnBatch(marshal.MarshalTopic, shard, func(raw []byte) []byte {
				return testutil.Compact(raw, func(offset int64) bool { return offset != first && offset != first+1 })
			}))
		},
		"a missing batch": func(b *testEnv, _ *marshal.Marshaler) {
			b.ExpectForeign("the batch to be hidden has a foreign record")
			first, err := b.Produce(marshal.MarshalTopic, shard, testutil.Text("of nobody"))
			require.NoError(b.t, err)
			b.t.Cleanup(b.OnBatch(marshal.MarshalTopic, shard, func(raw []byte) []byte {
				if int64(binary.BigEndian.Uint64(raw)) == first {
					return nil
				}
				return raw
			}))
		},
		"an endless stream of records": func(b *testEnv, _ *marshal.Marshaler) {
			b.ExpectForeign("the streamed records are foreign")
			ctx, cancel := context.WithCancel(context.Background())
			var wg sync.WaitGroup
			b.t.Cleanup(func() { cancel(); wg.Wait() })
			wg.Go(func() {
				for ctx.Err() == nil { // writes 2,000 records a second
					_, _ = b.Produce(marshal.MarshalTopic, shard, slices.Repeat([]testutil.Message{testutil.Text("of another group")}, 20)...)
					clock.Sleep(ctx, 10*time.Millisecond)
				}
			})
		},
	} {
		for _, alone := range []bool{false, true} { // If alone is true, the joining member is the only live one, so no other member appends a record to the shard.
			if alone && name == "a truncated start" {
				continue // This case waits for the longest lease; see TestJoinAfterRetentionWithoutMembersStartsAtKafkaOffsets.
			}
			simulateSubtest(t, fmt.Sprintf("%s, alone %t", name, alone), func(t *testing.T) {
				b := newEnv(t, "t")
				m := b.marshaler("a")
				b.consumer(m, marshal.ConsumerOptions{}, "t")
				eventually(t, "all claims", func() bool { return claimCount(m) == 4 })
				if alone {
					m.Terminate()
				}
				hide(b, m)
				began := time.Now()
				m2 := b.marshaler("b")
				b.consumer(m2, marshal.ConsumerOptions{}, "t")
				if alone {
					waitForBalance(t, 4, m2)
				} else {
					waitForBalance(t, 4, m, m2)
				}
				assert.Less(t, time.Since(began), 5*time.Second)
			})
		}
	}
}

// A leader election truncates the coordination topic after a joining member has asked for its end
// offset. The member must not wait for records that no longer exist. It has lost nothing that it had
// read, so a warning is due only if the situation lasts.
func TestShardTruncatedDuringReplayDoesNotBlockJoining(t *testing.T) {
	for name, beyond := range map[string]int64{"the end offset is 50 too high": 50, "the end offset is correct": 0} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			m := b.marshaler("a")
			b.consumer(m, marshal.ConsumerOptions{}, "t")
			eventually(t, "all claims", func() bool { return claimCount(m) == 4 })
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
			require.True(t, ended.Load(), "the member must have received the fake end offset")
			b.consumer(next, marshal.ConsumerOptions{}, "t")
			eventually(t, "all claims", func() bool { return claimCount(next) == 4 })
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
		waitForBalance(t, 4, m1, m2)
		at := slices.IndexFunc(m1.State().Instances, func(i marshal.InstanceState) bool { return i.Client == "a" })
		before := m1.State().Instances[at].Instance
		eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() >= 200 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.Cut})
		eventually(t, "the second member to own all partitions", func() bool { return claimCount(m2) == 4 })
		_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), end))
		was := k1.Count()
		b.ProduceNumbered("t", 4, 50, 10)
		eventually(t, "the second member to read the new messages", func() bool {
			return !slices.ContainsFunc([]int32{0, 1, 2, 3}, func(p int32) bool { return !slices.Contains(k2.Offsets("t", p), 59) })
		})
		f.Remove()
		eventually(t, "the first member to rejoin", func() bool { return memberCount(m1) == 2 && memberCount(m2) == 2 })
		assert.Equal(t, was, k1.Count(), "nothing may be delivered under the discarded world state")
		for _, r := range b.log(b.readOnlyCluster(), testGroup) {
			assert.NotEqual(t, before, r.Instance, "the old instance must write nothing more: %s", r.Text)
		}
		waitForBalance(t, 4, m1, m2)
		b.ProduceNumbered("t", 4, 60, 10)
		eventually(t, "the first member to receive messages again", func() bool { return k1.Count() > was && k1.Count()+k2.Count() >= 280 })
	})
}

func TestJoinAfterRetentionStartsFromALiveMembersSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		eventually(t, "all claims", func() bool { return claimCount(m1) == 4 })
		b.expireHistory(m1)
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		waitForBalance(t, 4, m1, m2)
		m3 := b.marshaler("c")
		b.consumer(m3, marshal.ConsumerOptions{}, "t")
		waitForBalance(t, 4, m1, m2, m3)
	})
}

func TestJoinAfterRetentionWithoutMembersStartsAtKafkaOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{}, "t"))
		eventually(t, "all messages", func() bool { return k1.Count() == 40 })
		m1.Terminate()
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), -1))
		c, err := marshal.Dial("b", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer c.Terminate()
		m2, err := c.NewMarshaler("b", testGroup) // This must also work without a context.
		require.NoError(t, err)
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		b.ProduceNumbered("t", 4, 10, 1)
		eventually(t, "the new messages", func() bool { return k2.Count() >= 4 })
		assert.Equal(t, []int64{10}, k2.Offsets("t", 0), "the member must start at Kafka's committed offset")
	})
}

func TestNewerVersionRecordsFromNonMembersAreIgnored(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		eventually(t, "all claims", func() bool { return claimCount(m1) == 4 })
		before := m1.State().Keys
		b.ExpectForeign("non-members write in a newer version")
		for _, v := range b.Records() {
			if len(v) > 20 {
				v[1]++ // raises the wire version
				for i := range 16 {
					v[6+i] ^= 0x55 // changes the instance ID
				}
				b.AppendRecords(v)
			}
		}
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "the members to own three partitions and one", func() bool { return claimCount(m1) == 3 && claimCount(m2) == 1 })
		kept := 0
		for i, k := range m2.State().Keys {
			if k.Epoch == before[i].Epoch {
				kept++
			}
		}
		assert.Equal(t, 3, kept)
	})
}

func TestMemberThatCanWriteButNotReadLosesItsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		k1, k2 := collect(t, b.consumer(m1, marshal.ConsumerOptions{}, "t")), collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		waitForBalance(t, 4, m1, m2)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.Drop})
		eventually(t, "the lease to expire", func() bool { return !leaseValid(m1) })
		eventually(t, "the second member to own all partitions", func() bool { return claimCount(m2) == 4 })
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() >= 80 })
		f.Remove()
		eventually(t, "the first member to rejoin", func() bool { return memberCount(m1) == 2 && memberCount(m2) == 2 && leaseValid(m1) })
	})
}

func TestDeletedCoordinationTopicIsRecreated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", marshal.WithLease(500*time.Millisecond, 0))
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t"))
		eventually(t, "all messages, and their offsets in Kafka", func() bool {
			offset, _, err := b.Committed(testGroup, "t", 3)
			return err == nil && offset == 10 && k.Count() == 40
		})
		require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
		b.ProduceNumbered("t", 4, 10, 5)
		eventually(t, "the new messages", func() bool { return k.Count() >= 60 })
		eventually(t, "the topic to be re-created", func() bool { return b.Kfake().TopicInfo(marshal.MarshalTopic) != nil }) // The old lease may stay valid until then.
	})
}

// Eight members subscribe to one partition at the same moment, either from separate processes or from
// one. The first Claim record in the coordination topic wins, and the other members stay idle.
func TestFirstOfConcurrentClaimsWins(t *testing.T) {
	const members = 8
	races := int(rounds.Count(10, 3))
	for name, greedy := range map[string]bool{"greedy": true, "assigned": false} {
		for where, together := range map[string]bool{"in separate processes": false, "in one process": true} {
			simulateSubtest(t, name+" "+where, func(t *testing.T) {
				b := newEnv(t)
				var ms []*marshal.Marshaler
				shared, err := marshal.Dial("all", b.Addrs(), b.network(), marshal.WithLease(10*time.Second, 0), marshal.WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				t.Cleanup(shared.Terminate)
				for i := range members {
					if together {
						m, err := shared.NewMarshaler(fmt.Sprint(i), testGroup)
						require.NoError(t, err)
						ms = append(ms, m)
					} else {
						ms = append(ms, b.marshaler(fmt.Sprint(i), marshal.WithLease(10*time.Second, 0)))
					}
				}
				for round := range races {
					topic := fmt.Sprint("t", round)
					b.CreateFilled(topic, 1)
					ctx, cancel := context.WithCancel(within(t, patience))
					begin := make(chan struct{})
					cs := make([]*marshal.Consumer, members)
					got := make([]int, members)
					var wg sync.WaitGroup
					for i, m := range ms {
						wg.Go(func() {
							<-begin
							cs[i] = b.consumer(m, marshal.ConsumerOptions{GreedyClaims: greedy}, topic)
							for msg, err := range cs[i].Messages(ctx) {
								if !assert.NoError(t, err) || !assert.NoError(t, cs[i].CommitMessages(ctx, msg)) {
									return
								}
								if got[i]++; msg.Offset == 1 {
									cancel() // this is the last message
								}
							}
						})
					}
					close(begin)
					eventually(t, "the first message", func() bool { return partitionState(ms[0], topic, 0).Next == 1 })
					b.ProduceNumbered(topic, 1, 1, 1)
					wg.Wait()
					cancel()
					winners := 0
					for i, n := range got {
						if n > 0 {
							winners++
							assert.Equal(t, ms[i].ClientID(), partitionState(ms[0], topic, 0).Client)
						}
					}
					require.Equal(t, 1, winners, "%v", got)
					for _, c := range cs {
						wg.Go(func() { c.Terminate(true) })
					}
					wg.Wait()
				}
				first := map[string]bool{}
				for r, err := range shared.Log(within(t, patience), testGroup) {
					require.NoError(t, err)
					if r.Kind != "claim" {
						continue
					}
					for _, c := range r.Changes { // all changes of one record concern the same partition
						if !first[c.Topic] {
							assert.Equal(t, "granted", c.Kind, "the first claim of %s: %s", c.Topic, r.Text)
						}
						first[c.Topic] = true
					}
				}
				assert.Len(t, first, races)
			})
		}
	}
}
