package test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// The partition leaders change repeatedly, in a different way in each case. Each change comes as soon
// as the messages produced around the previous one have been read, which is quicker than using a timer.
func TestLeaderChangesLoseNoClaimOrMessage(t *testing.T) {
	shard := lease.ShardOf(testGroup)
	move := func(r *checkedRun, to int32) {
		for p := range int32(4) {
			require.NoError(r.t, r.Kfake().MoveTopicPartition("t", p, (to+p)%3))
		}
		require.NoError(r.t, r.Kfake().MoveTopicPartition(marshal.MarshalTopic, shard, to%3))
	}
	for name, disturb := range map[string]func(r *checkedRun, i int32){
		"leaders move": move,
		"each broker stops and restarts": func(r *checkedRun, i int32) {
			if i > 0 {
				require.NoError(r.t, r.StartBroker((i-1)%3))
			}
			require.NoError(r.t, r.StopBroker(i%3))
		},
		"leaders move, and metadata has no leader for a while": func(r *checkedRun, i int32) {
			r.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "t", Err: kerr.LeaderNotAvailable, Count: 10},
				kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: marshal.MarshalTopic, Err: kerr.LeaderNotAvailable, Count: 10})
			move(r, i)
		},
		"leaders move, and brokers do not know their own epoch yet": func(r *checkedRun, i int32) {
			move(r, i)
			r.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "t", Err: kerr.UnknownLeaderEpoch, Count: 10},
				kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "t", Err: kerr.FencedLeaderEpoch, Count: 10})
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			r := newCheckedRun(t, newEnvWith(t, testutil.WithBrokers(3)))
			require.NoError(t, r.CreateTopic("t", 4, nil))
			o := marshal.ConsumerOptions{WatchInterval: time.Minute, RetryBackoffMax: 100 * time.Millisecond}
			m1, m2 := r.marshaler("a", marshal.WithLease(10*time.Second, 0)), r.marshaler("b", marshal.WithLease(10*time.Second, 0))
			r.watch("a", r.consumer(m1, o, "t"), time.Microsecond)
			r.watch("b", r.consumer(m2, o, "t"), time.Microsecond)
			waitForBalance(t, 4, m1, m2)
			eventually(t, "the first member to see all claims", func() bool {
				seen := epochs(m1)
				return len(seen) == 4 && !slices.Contains(slices.Collect(maps.Values(seen)), 0)
			})
			before := epochs(m1)
			var longest time.Duration
			for i := range int32(9) {
				r.produce("t", 4, 20)
				disturb(r, i)
				began := time.Now()
				r.produce("t", 4, 20)
				r.read()
				longest = max(longest, time.Since(began))
			}
			t.Logf("the longest pause: %v", longest)
			assert.LessOrEqual(t, longest, 2*time.Second)
			assert.Equal(t, before, epochs(m1), "no claim was released because of a move")
			r.verify()
		})
	}
}

// Partitions are added while two members run. The cases cover each way of claiming, a paused topic, and
// a broker with stale metadata.
func TestRunningMembersReadNewPartitionsFromTheFirstRecord(t *testing.T) {
	for name, s := range map[string]struct {
		o      marshal.ConsumerOptions
		before func(b *testEnv, cs ...*marshal.Consumer)
		after  func(b *testEnv, cs ...*marshal.Consumer)
	}{
		"partitions": {},
		"topics":     {o: marshal.ConsumerOptions{ClaimEntireTopic: true}},
		"greedy":     {o: marshal.ConsumerOptions{GreedyClaims: true}},
		"a paused topic": {
			before: func(_ *testEnv, cs ...*marshal.Consumer) {
				for _, c := range cs {
					c.Pause("t")
				}
			},
			after: func(b *testEnv, cs ...*marshal.Consumer) {
				eventually(b.t, "claims on all partitions", func() bool { return len(cs[0].Stats().Partitions)+len(cs[1].Stats().Partitions) == 6 })
				for _, c := range cs {
					c.Resume("t")
				}
			},
		},
		"stale metadata follows current metadata": {
			before: func(b *testEnv, _ ...*marshal.Consumer) {
				var odd atomic.Int64
				b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "t", Partitions: []int32{2, 3, 4, 5}, Err: kerr.LeaderNotAvailable, Count: 20,
					When: func(kmsg.Request) bool { return odd.Add(1)%2 == 1 }})
			},
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 2, nil))
			s.o.StartOffset = marshal.StartLatest // This must not apply to partitions added later.
			m1, m2 := b.marshaler("a"), b.marshaler("b")
			c1, c2 := b.consumer(m1, s.o, "t"), b.consumer(m2, s.o, "t")
			k1, k2 := collect(t, c1), collect(t, c2)
			keys := 2
			if s.o.ClaimEntireTopic {
				keys = 1
			}
			eventually(t, "claims on the existing partitions", func() bool {
				return claimCount(m1)+claimCount(m2) == keys && memberCount(m1) == 2 && memberCount(m2) == 2
			})
			if s.o.ClaimEntireTopic {
				eventually(t, "the first member to see the claim", func() bool { return partitionState(m1, "t", -1).Instance != "" })
			}
			before := epochs(m1)
			if s.before != nil {
				s.before(b, c1, c2)
			}
			b.AddPartitions("t", 6)
			for p := int32(2); p < 6; p++ {
				_, err := b.Fill("t", p, 100, 10)
				require.NoError(t, err)
			}
			began := time.Now()
			if s.after != nil {
				s.after(b, c1, c2)
			}
			eventually(t, "all messages of the new partitions", func() bool { return k1.Count()+k2.Count() >= 400 })
			assert.Less(t, time.Since(began), testWatchInterval+testTTL, "new partitions must be read within one WatchInterval and one lease")
			for p := int32(2); p < 6; p++ {
				assert.Subset(t, append(k1.Offsets("t", p), k2.Offsets("t", p)...), upTo(100), "t/%d must be read from its first record", p)
			}
			if s.o.ClaimEntireTopic {
				assert.Equal(t, before, epochs(m1), "the topic must not be released")
				assert.Equal(t, 400, k1.Count()+k2.Count())
			}
		})
	}
}

// A data partition that has no leader from the start delays no other partition, although every request
// about it fails.
func TestLeaderlessPartitionBlocksNoOtherPartition(t *testing.T) {
	for name, whole := range map[string]bool{"partitions": false, "topics": true} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			h := b.leaderless("t", 2)
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", marshal.WithLogger(log))
			c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole}, "t")
			k := collect(t, c)
			eventually(t, "the other partitions' messages", func() bool { return k.Count() == 30 })
			eventually(t, "a warning that names the leaderless partition", func() bool { return seen.Has("warning", "t/2") })
			assert.Empty(t, k.Offsets("t", 2))
			assert.Error(t, c.Healthy())
			b.ProduceNumbered("t", 2, 10, 5)
			eventually(t, "more messages from the other partitions", func() bool { return k.Count() == 40 })
			h.Remove()
			eventually(t, "all messages", func() bool { return k.Count() == 50 })
			assert.Equal(t, upTo(10), k.Offsets("t", 2))
			healthy(t, c)
		})
	}
}

// leaderless makes the partitions appear to have no leader until the returned fault is removed.
func (b *testEnv) leaderless(topic string, partitions ...int32) *kfake.FaultHandle {
	return b.Fault(
		kfake.Fault{Topic: topic, Partitions: partitions, Keys: []kmsg.Key{kmsg.Metadata}, Err: kerr.LeaderNotAvailable, Count: -1},
		kfake.Fault{Topic: topic, Partitions: partitions, Keys: []kmsg.Key{kmsg.Fetch, kmsg.Produce, kmsg.ListOffsets}, Err: kerr.NotLeaderForPartition, Count: -1},
	)
}

// A group's records are all in one shard (partition) of the coordination topic. While that shard has no
// leader, only its groups stop, and they later resume where they were. A worker whose group is in
// another shard can start meanwhile. A worker of this group gets an error that names the shard.
func TestLeaderlessShardStopsOnlyItsOwnGroups(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		other, err := marshal.NewMarshaler("b", "elsewhere", b.Addrs(), b.network(), unhurried, marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		t.Cleanup(other.Terminate)
		require.NotEqual(t, lease.ShardOf(testGroup), lease.ShardOf("elsewhere"))
		k, kOther := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t")), collect(t, b.consumer(other, marshal.ConsumerOptions{}, "t"))
		b.ProduceNumbered("t", 4, 0, 10)
		eventually(t, "all messages", func() bool { return k.Count() == 40 && kOther.Count() == 40 })
		before, beforeOther := epochs(m), epochs(other)

		h := b.leaderless(marshal.MarshalTopic, lease.ShardOf(testGroup))
		eventually(t, "the lease to expire", func() bool { return !leaseValid(m) })
		assert.ErrorIs(t, m.Healthy(), marshal.ErrSuspended)
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "the other group to keep consuming", func() bool { return kOther.Count() == 80 })
		assert.True(t, leaseValid(other))
		assert.Equal(t, 40, k.Count(), "nothing may be delivered without a lease")
		late, err := marshal.NewMarshaler("c", "elsewhere", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err, "a starting worker needs only its own group's shard")
		late.Terminate()
		cluster, err := marshal.Dial("d", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		t.Cleanup(cluster.Terminate)
		_, err = cluster.NewMarshalerContext(within(t, 300*time.Millisecond), "d", testGroup)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		named := fmt.Sprintf("%[1]s/%[2]d|shard %[2]d of topic %[1]s", marshal.MarshalTopic, lease.ShardOf(testGroup))
		assert.Regexp(t, named, err.Error(), "the error must name the shard, whether or not a request has failed yet")

		h.Remove()
		eventually(t, "the group to resume", func() bool { return k.Count() == 80 })
		assert.Equal(t, before, epochs(m), "the member must have kept its claims")
		assert.Equal(t, beforeOther, epochs(other))
	})
}

// No offset is lost if the group coordinator moves every 100 ms while a broker stops, if it returns one
// error after another, or if there is no coordinator. The members do not need a coordinator to agree on
// ownership.
func TestCoordinatorChangesLoseNoOffset(t *testing.T) {
	for name, s := range map[string]struct {
		disturb func(r *checkedRun, i int)
		after   func(r *checkedRun)
	}{
		"the coordinator moves, and a broker stops": {disturb: func(r *checkedRun, i int) {
			if i == 5 {
				require.NoError(r.t, r.StopBroker(r.Kfake().CoordinatorFor(testGroup)))
			}
			r.Kfake().RehashCoordinators()
		}},
		"the coordinator refuses commits": {disturb: func(r *checkedRun, i int) {
			errs := []*kerr.Error{kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress, kerr.RequestTimedOut}
			r.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: errs[i%len(errs)], Count: 3})
		}},
		"there is no coordinator": {
			disturb: func(r *checkedRun, i int) {
				if i == 0 {
					r.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Err: kerr.CoordinatorNotAvailable, Count: 15},
						kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.NotCoordinator, Count: 15})
				}
			},
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			r := newCheckedRun(t, newEnvWith(t, testutil.WithBrokers(3)))
			require.NoError(t, r.CreateTopic("t", 4, nil))
			m := r.marshaler("a")
			r.watch("a", r.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t"), time.Microsecond)
			eventually(t, "all claims", func() bool { return claimCount(m) == 4 })
			before := epochs(m)
			tick := time.NewTicker(100 * time.Millisecond)
			defer tick.Stop()
			for i := range 10 {
				<-tick.C
				s.disturb(r, i)
				r.produce("t", 4, 5)
			}
			r.read() // no commit error stops delivery
			eventually(t, "offsets in kafka", func() bool { return r.CommittedSum("t", 4) == 200 })
			assert.Equal(t, before, epochs(m))
			r.verify()
		})
	}
}

func TestStoppedBrokerDoesNotCauseEndlessMetadataRequests(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3))
		require.NoError(t, b.CreateTopic("t", 6, nil))
		m := b.marshaler("a")
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{WatchInterval: time.Minute}, "t"))
		eventually(t, "all claims", func() bool { return claimCount(m) == 6 })
		b.ProduceNumbered("t", 6, 0, 10)
		eventually(t, "the messages of every partition", func() bool { return k.Count() == 60 })
		require.NoError(t, b.StopBroker(2))
		b.ProduceNumbered("t", 6, 10, 10)
		eventually(t, "messages from the remaining brokers", func() bool { return k.Count() == 120 })
		asked := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		beats := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		require.NoError(t, beats.Wait(within(t, patience), 8))
		assert.LessOrEqual(t, asked.Hits(), 8, "too many metadata requests, although no partition needs the stopped broker")
	})
}

func TestPartitionMissingFromFetchResponsesRecovers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		k := collect(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxWait: 20 * time.Millisecond, RetryBackoffMin: time.Millisecond, RetryBackoffMax: 20 * time.Millisecond}, "t"))
		b.ProduceNumbered("t", 4, 0, 10)
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		var left atomic.Int64
		left.Store(20)
		id := b.Kfake().TopicInfo("t").TopicID
		b.Kfake().ControlKey(int16(kmsg.Fetch), func(kr kmsg.Request) (kmsg.Response, error, bool) {
			r := kr.(*kmsg.FetchRequest)
			if left.Load() <= 0 {
				return nil, nil, false
			}
			b.Kfake().KeepControl()
			for i := range r.Topics {
				if r.Topics[i].TopicID == id {
					left.Add(-1)
					r.Topics[i].Partitions = slices.DeleteFunc(r.Topics[i].Partitions, func(p kmsg.FetchRequestTopicPartition) bool { return p.Partition == 3 })
				}
			}
			return nil, nil, false
		})
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "the other partitions' messages", func() bool { return k.Count() >= 70 })
		eventually(t, "all messages", func() bool { return k.Count() == 80 })
		assert.Equal(t, upTo(20), k.Offsets("t", 3))
	})
}

// The partitions that a worker had before the upgrade have no topic ID, and those that it gains have one. Each of
// its heartbeats then needs two records.
func TestHeartbeatsRecordEveryOffsetAfterABrokerUpgradeAddsTopicIDs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, pace = 4, 900 * time.Millisecond // Every heartbeat has a new offset for every partition.
		defaultLease := marshal.WithLease(10*time.Second, 0)
		options := marshal.ConsumerOptions{WatchInterval: 5 * time.Second}
		dir := testutil.WithDataDir(t.TempDir())
		old := newEnvWith(t, dir, testutil.WithKafkaVersion("2.7"), testutil.WithTopic("t", partitions))
		stays, leaves := old.marshaler("a", defaultLease), old.marshaler("b", defaultLease)
		defer leaves.Terminate()
		c := old.consumer(stays, options, "t")
		collect(t, c)
		collect(t, old.consumer(leaves, options, "t"))
		waitForBalance(t, partitions, stays, leaves)
		old.ProduceNumbered("t", partitions, 0, 1)
		time.Sleep(3 * time.Second)
		addr := old.Addrs()[0]
		old.Close()

		upgraded := newEnvWith(t, dir)
		defer stays.Terminate()
		memnet.Of(t).Redirect(addr, upgraded.Addrs()[0])
		time.Sleep(2 * options.WatchInterval)
		leaves.Terminate()
		waitForBalance(t, partitions, stays)
		produced, lasts := 1, time.Duration(rounds.Count(300, 10))*time.Second
		for end := time.Now().Add(lasts); time.Now().Before(end); produced++ {
			upgraded.ProduceNumbered("t", partitions, produced, 1)
			time.Sleep(pace)
		}
		require.NoError(t, c.Healthy())
		upgraded.Crash(stays)

		next := upgraded.marshaler("c", defaultLease)
		got := collect(t, upgraded.consumer(next, options, "t"))
		waitForBalance(t, partitions, next)
		upgraded.ProduceNumbered("t", partitions, produced, 1)
		time.Sleep(pace)
		for p := range int32(partitions) {
			offsets := got.Offsets("t", p)
			require.Contains(t, offsets, int64(produced))
			// Two messages can arrive within the commit interval.
			assert.LessOrEqual(t, len(offsets)-1, 2, "repeated messages of partition %d", p)
		}
	})
}

// Without topic IDs, the group's offset outlives its topic. Its leader epoch must not be applied to the new topic,
// where a clean election would look like a truncation at offset 30.
func TestLeaderEpochOfADeletedTopicWithoutIDSkipsNothing(t *testing.T) {
	for name, c := range map[string]struct{ upgrade, crash bool }{
		"old brokers":              {},
		"upgraded brokers":         {upgrade: true},
		"the first worker crashes": {crash: true},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			dir := testutil.WithDataDir(t.TempDir())
			b := newEnvWith(t, dir, testutil.WithKafkaVersion("2.7"))
			b.CreateFilled("t", 100)
			first := b.marshaler("a")
			collect(t, b.consumer(first, marshal.ConsumerOptions{}, "t"))
			b.WaitCommitted("t", 0, 100)
			first.Terminate()
			if c.upgrade {
				b.SkipAudit = "the upgraded cluster is audited"
				b.Close()
				b = newEnvWith(t, dir, testutil.WithKafkaVersion("2.8"))
			}

			require.NoError(t, b.RecreateTopic("t", 1, nil))
			b.ProduceNumbered("t", 1, 0, 30)
			require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, 0))
			b.ProduceNumbered("t", 1, 30, 10)
			if c.crash { // it commits offset 100 to Kafka, but writes no heartbeat
				m := b.marshaler("c", marshal.WithLease(10*time.Second, 0))
				b.consumer(m, marshal.ConsumerOptions{}, "t")
				b.WaitCommitted("t", 0, 100)
				b.Crash(m)
				time.Sleep(5 * time.Second)
			}
			k := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t"))
			b.WaitCommitted("t", 0, 40)
			assert.Equal(t, upTo(40), k.Offsets("t", 0))
		})
	}
}
