package test

import (
	"context"
	"fmt"
	"io"
	"math"
	"reflect"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestValidateNamesEachBadField(t *testing.T) {
	huge := math.MaxInt
	if strconv.IntSize == 32 {
		huge = -1 // no 32-bit int is too large, so use another invalid value
	}
	for name, bad := range map[string][]marshal.ConsumerOptions{
		"MaximumClaims":    {{MaximumClaims: -1}, {MaximumClaims: huge}},
		"Weight":           {{Weight: -1}, {Weight: 1001}},
		"StartOffset":      {{StartOffset: -2}},
		"OnOutOfRange":     {{OnOutOfRange: -1}, {OnOutOfRange: 3}},
		"MaxInFlight":      {{MaxInFlight: -1}, {MaxInFlight: 1_000_001}},
		"MaxBufferedBytes": {{MaxBufferedBytes: 1023}, {MaxBufferedBytes: huge}},
		"MaxBatchBytes":    {{MaxBatchBytes: 1023}, {MaxBatchBytes: huge}},
		"MinBytes":         {{MinBytes: -1}},
		"MaxBytes":         {{MaxBytes: -1}, {MaxBytes: huge}, {MinBytes: 5000, MaxBytes: 4999}},
		"MaxWait":          {{MaxWait: -1}, {MaxWait: time.Microsecond}, {MaxWait: 61 * time.Second}},
		"IsolationLevel":   {{IsolationLevel: -1}, {IsolationLevel: 2}},
		"CommitInterval":   {{CommitInterval: -1}, {CommitInterval: 9 * time.Millisecond}, {CommitInterval: 61 * time.Second}},
		"DrainTimeout":     {{DrainTimeout: -1}, {DrainTimeout: 61 * time.Minute}},
		"RestartGrace":     {{RestartGrace: -1}, {RestartGrace: 61 * time.Minute}},
		"WatchInterval":    {{WatchInterval: -1}, {WatchInterval: 9 * time.Millisecond}, {WatchInterval: 61 * time.Minute}},
		"LagInterval":      {{LagInterval: -1}, {LagInterval: 61 * time.Minute}},
		"RetryBackoffMin":  {{RetryBackoffMin: -1}, {RetryBackoffMin: 61 * time.Second}},
		"RetryBackoffMax":  {{RetryBackoffMax: -1}, {RetryBackoffMin: 2 * time.Second, RetryBackoffMax: time.Second}},
	} {
		for _, o := range bad {
			err := o.Validate()
			if assert.Error(t, err, "%s %+v", name, o) {
				assert.Contains(t, err.Error(), "marshal: "+name+" is ", "%+v", o)
				assert.NotContains(t, err.Error(), "\n", "expected only one error: %+v", o)
			}
		}
	}
	err := marshal.ConsumerOptions{Weight: -1, MaxWait: -1, StartOffset: -9}.Validate()
	for _, name := range []string{"Weight", "MaxWait", "StartOffset"} {
		assert.ErrorContains(t, err, name, "Validate must report all bad fields at once")
	}
	assert.NoError(t, marshal.ConsumerOptions{}.Validate())
}

func TestZeroConsumerOptionsSelectTheDefaults(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
		require.NoError(t, err)
		assert.Equal(t, marshal.NewConsumerOptions(), c.Options())
		v := reflect.ValueOf(marshal.NewConsumerOptions())
		for i := range v.NumField() { // every field has a non-zero default, unless zero is a meaningful value for it
			name, f := v.Type().Field(i).Name, v.Field(i)
			if f.Kind() != reflect.Bool && !strings.Contains("MaximumClaims StartOffset OnOutOfRange IsolationLevel StallTimeout TopicPattern ExcludePattern Hooks", name) {
				assert.NotZero(t, f.Interface(), name)
			}
		}
	})
}

func TestWeightSetsTheProportionOfClaims(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		topics, partitions := 1, int32(12)
		if whole {
			topics, partitions = 12, 1
		}
		var names []string
		for i := range topics {
			names = append(names, fmt.Sprint("t", i))
			require.NoError(t, b.CreateTopic(names[i], partitions, nil))
		}
		m1, m2, m3 := b.marshaler("a"), b.marshaler("b"), b.marshaler("c")
		b.consumer(m1, marshal.ConsumerOptions{ClaimEntireTopic: whole, Weight: 3}, names...)
		b.consumer(m2, marshal.ConsumerOptions{ClaimEntireTopic: whole, Weight: 2}, names...)
		b.consumer(m3, marshal.ConsumerOptions{ClaimEntireTopic: whole}, names...)
		eventually(t, "six, four and two claims", func() bool { return claimCount(m1) == 6 && claimCount(m2) == 4 && claimCount(m3) == 2 })
	})
}

func TestMaximumClaimsCountsWholeTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u", "v")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		o := marshal.ConsumerOptions{ClaimEntireTopic: true, MaximumClaims: 1}
		b.consumer(m1, o, "t", "u", "v")
		b.consumer(m2, o, "t", "u", "v")
		eventually(t, "one topic for each member", func() bool { return claimCount(m1) == 1 && claimCount(m2) == 1 })
		eventually(t, "a topic that MaximumClaims leaves unclaimed", func() bool {
			free := 0
			for _, k := range m1.State().Keys {
				if k.Instance == "" && strings.Contains(k.Why, "maximum") {
					free++
				}
			}
			return free > 0
		})
		m1.Terminate()
		eventually(t, "b to own one topic", func() bool { return claimCount(m2) == 1 })
		assert.Equal(t, 1, claimCount(m2))
	})
}

func TestGreedyClaimsTakesAndKeepsAllFreePartitions(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t, "t", "u")
		all := 8
		if whole {
			all = 2
		}
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		b.consumer(m1, marshal.ConsumerOptions{ClaimEntireTopic: whole, GreedyClaims: true}, "t", "u")
		eventually(t, "a to own everything", func() bool { return claimCount(m1) == all })
		c2 := b.consumer(m2, marshal.ConsumerOptions{ClaimEntireTopic: whole}, "t", "u")
		eventually(t, "a to see b's heartbeats", func() bool {
			s := m1.State()
			return len(s.Instances) == 2 && s.Instances[1].LastHeartbeat.After(time.Now().Add(-testTTL))
		})
		require.NoError(t, b.CreateTopic("v", 2, nil))
		m3 := b.marshaler("c")
		b.consumer(m3, marshal.ConsumerOptions{ClaimEntireTopic: whole}, "v")
		eventually(t, "the third member to claim its topic", func() bool { return claimCount(m3) > 0 })
		assert.Equal(t, all, claimCount(m1), "balancing must not take anything from a greedy member")
		m1.Terminate()
		eventually(t, "b to own everything", func() bool { return claimCount(m2) == all })
		assert.True(t, c2.Terminate(true))
	})
}

func TestMaxInFlightIsPerPartitionInWholeTopicClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, strict := range []bool{false, true} {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 50)
			o := marshal.ConsumerOptions{ClaimEntireTopic: true, MaxInFlight: 5, StrictOrdering: strict, DrainTimeout: time.Millisecond}
			c := b.consumer(b.marshaler("a"), o, "t")
			most := 5
			if strict {
				most = 1
			}
			assert.Equal(t, most, c.Options().MaxInFlight)
			inFlight := map[int32]int{}
			var got []*marshal.Message
			ctx := within(t, patience)
			for range 4 * most {
				m, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				inFlight[m.Partition]++
				got = append(got, m)
			}
			assert.Equal(t, map[int32]int{0: most, 1: most, 2: most, 3: most}, inFlight)
			_, err := c.FetchMessage(within(t, 50*time.Millisecond))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.NoError(t, got[0].Commit())
			m, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			assert.Equal(t, got[0].Partition, m.Partition)
			assert.EqualValues(t, most, m.Offset)
		}
	})
}

func TestFetchRequestsUseTheConsumerOptions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		asked := make(chan kmsg.FetchRequest, 1000)
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "t", Observe: true, Count: -1, When: func(r kmsg.Request) bool {
			select {
			case asked <- *r.(*kmsg.FetchRequest):
			default:
			}
			return true
		}})
		b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxWait: 234 * time.Millisecond, MinBytes: 12, MaxBytes: 34567}, "t")
		for { // the first fetches of a newly started partition do not wait for MaxWait
			select {
			case r := <-asked:
				assert.EqualValues(t, 12, r.MinBytes)
				assert.EqualValues(t, 34567, r.MaxBytes)
				assert.EqualValues(t, 0, r.IsolationLevel)
				if r.MaxWaitMillis == 234 {
					return
				}
				assert.Less(t, r.MaxWaitMillis, int32(234))
			case <-time.After(patience):
				require.Fail(t, "no Fetch request used MaxWait")
			}
		}
	})
}

func TestFetchWaitsForMinBytesUpToMaxWait(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		const maxWait, margin = 700 * time.Millisecond, 50 * time.Millisecond
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MinBytes: 10_000, MaxWait: maxWait}, "t")
		k, _ := readAll(t, c)
		asked := b.asked(kmsg.Fetch, "t")
		eventually(t, "a long poll", func() bool { return asked() > 2 })
		nextPoll := func() time.Time {
			before := asked()
			eventually(t, "the next long poll", func() bool { return asked() > before })
			return time.Now()
		}

		began := nextPoll()
		b.ProduceNumbered("t", 1, 0, 1)
		eventually(t, "a single small message", func() bool { return k.Count() == 1 })
		assert.InDelta(t, maxWait, time.Since(began), float64(margin), "less than MinBytes waits for MaxWait")

		began = nextPoll()
		_, err := b.Fill("t", 0, 20, 1000)
		require.NoError(t, err)
		eventually(t, "the messages that exceed MinBytes", func() bool { return k.Count() == 21 })
		assert.Less(t, time.Since(began), margin, "more than MinBytes does not wait")
	})
}

func TestCommitIntervalAppliesToKafkaAndTheCoordinationTopic(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a", marshal.WithLease(30*time.Second, 6*time.Second)) // regular heartbeats are too rare to save the offset in time
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 50 * time.Millisecond}, "t")
		for want := range int64(3) {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
			began := time.Now()
			eventually(t, "the offset in both Kafka and the coordination topic", func() bool {
				at, _, _ := b.Committed(testGroup, "t", 0)
				return at == want+1 && committedOffsetOf(m.State().Keys[0], 0) == want+1
			})
			assert.Less(t, time.Since(began), 3*time.Second)
		}
	})
}

func TestLongCommitIntervalDefersKafkaCommitsUntilFlush(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		commits := b.asked(kmsg.OffsetCommit, "t")
		began := time.Now()
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, msg.Commit())
		since := m.State().Instances[0].LastHeartbeat
		eventually(t, "heartbeats", func() bool { return m.State().Instances[0].LastHeartbeat.Sub(since) > time.Second })
		before := commits()
		assert.LessOrEqual(t, before, strayChecksSince(began))
		require.NoError(t, c.Flush(within(t, patience)))
		assert.Greater(t, commits(), before)
		assert.LessOrEqual(t, commits(), 1+strayChecksSince(began))
	})
}

func TestWatchIntervalSetsHowOftenMetadataIsRequested(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m := b.marshaler("a")
		often, never := b.asked(kmsg.Metadata, "t"), b.asked(kmsg.Metadata, "u")
		b.consumer(m, marshal.ConsumerOptions{WatchInterval: 20 * time.Millisecond}, "t")
		k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{WatchInterval: time.Hour}, "u"))
		eventually(t, "claims", func() bool { return claimCount(m) == 8 })
		b.ProduceNumbered("u", 4, 0, 1)
		eventually(t, "messages", func() bool { return k.Count() == 4 })
		at := often()
		before := never()
		eventually(t, "20 more metadata requests", func() bool { return often() >= at+20 })
		assert.Equal(t, before, never(), "topic u is not missing, so its metadata must not be requested again")
	})
}

func TestConsumersOfSeveralTopicsReadAndBalanceThemAll(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		for i, topic := range []string{"one", "two", "three"} {
			require.NoError(t, b.CreateTopic(topic, int32(i+1), nil))
			b.ProduceNumbered(topic, int32(i+1), 0, 10)
		}
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, IsolationLevel: sarama.ReadCommitted}
		k1, _ := readAll(t, b.consumer(m1, o, "one", "two", "three"))
		k2, _ := readAll(t, b.consumer(m2, o, "three", "one", "two"))
		eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() >= 60 })
		keys := 6
		if whole {
			keys = 3
		}
		eventually(t, "a balanced assignment", func() bool {
			return claimCount(m1)+claimCount(m2) == keys && claimCount(m1) >= keys/2 && claimCount(m2) >= keys/2
		})
	})
}

// FuzzOptions checks that NewConsumer rejects whatever Validate rejects, with the same error text. With
// any other options, a consumer can read a topic, commit and terminate.
func FuzzOptions(f *testing.F) {
	const messages = 20
	b := newEnv(f)
	require.NoError(f, b.CreateTopic("t", 1, nil))
	b.ProduceNumbered("t", 1, 0, messages)
	quiet := logrus.New()
	quiet.Out = io.Discard
	cluster, err := marshal.Dial("fuzz", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(quiet))
	require.NoError(f, err)
	f.Cleanup(cluster.Terminate)
	const s, ms, least, most = int64(time.Second), int64(time.Millisecond), 1 << 10, 1<<31 - 1
	f.Add(uint8(0), 0, 0, int64(0), 0, 0, 0, 0, 0, 0, int8(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0))
	f.Add(uint8(255), 1, 1, int64(0), 1, 1, least, least, 1, least, int8(1), ms, 10*ms, ms, ms, 100*ms, 10*ms, 100*ms, ms, ms)
	f.Add(uint8(4), most, 1000, int64(0), 2, 1_000_000, most, most, most, most, int8(0), 60*s, 60*s, 3600*s, 3600*s, 3600*s, 3600*s, 3600*s, 60*s, 60*s)
	f.Add(uint8(9), -1, 1001, int64(-2), 3, -1, 1, 1, -1, 1, int8(2), int64(1), ms, int64(-1), 3601*s, ms, ms, ms, 61*s, ms)
	f.Add(uint8(0), 0, 0, int64(-1), 0, 0, 0, 0, 0, 0, int8(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0), int64(0))
	var runs atomic.Int64
	f.Fuzz(func(t *testing.T, flags uint8, maximum, weight int, start int64, outOfRange, inFlight, buffered, batch, minBytes, maxBytes int, isolation int8,
		wait, commit, drain, grace, stall, watch, lag, backoffMin, backoffMax int64) {
		o := marshal.ConsumerOptions{
			FastReclaim: flags&1 != 0, ClaimEntireTopic: flags&2 != 0, GreedyClaims: flags&4 != 0, StrictOrdering: flags&8 != 0,
			MaximumClaims: maximum, Weight: weight, StartOffset: marshal.StartOffset(start), OnOutOfRange: marshal.OutOfRange(outOfRange), MaxInFlight: inFlight,
			MaxBufferedBytes: buffered, MaxBatchBytes: batch, MinBytes: minBytes, MaxBytes: maxBytes, IsolationLevel: sarama.IsolationLevel(isolation),
			MaxWait: time.Duration(wait), CommitInterval: time.Duration(commit), DrainTimeout: time.Duration(drain), RestartGrace: time.Duration(grace),
			StallTimeout: time.Duration(stall), WatchInterval: time.Duration(watch), LagInterval: time.Duration(lag),
			RetryBackoffMin: time.Duration(backoffMin), RetryBackoffMax: time.Duration(backoffMax),
		}
		invalid := o.Validate()
		if invalid == nil {
			o.MaxWait = min(o.MaxWait, 20*time.Millisecond) // a longer wait at the broker would only slow the test down
		}
		m, err := cluster.NewMarshaler("a", fmt.Sprint("g", runs.Add(1)))
		require.NoError(t, err)
		defer m.Terminate()
		c, err := m.NewConsumer([]string{"t"}, o)
		if invalid != nil {
			require.EqualError(t, err, invalid.Error())
			return
		}
		require.NoError(t, err)
		require.NoError(t, c.Options().Validate(), "the effective options must be valid too")
		if o.StartOffset == marshal.StartEarliest {
			ctx := within(t, patience)
			for i := range int64(messages) {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				require.Equal(t, i, msg.Offset)
				require.NoError(t, msg.Commit())
			}
			require.NoError(t, c.Flush(ctx))
		}
		require.True(t, c.Terminate(true))
	})
}

func TestWithLeaseSetsTheTTLAndHeartbeatInterval(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m := b.marshaler("a", marshal.WithLease(10*time.Second, 30*time.Millisecond))
		last := m.State().Instances[0].LastHeartbeat
		assert.Equal(t, 10*time.Second, m.State().Instances[0].TTL)
		began := time.Now()
		for range 10 {
			eventually(t, "a heartbeat", func() bool { return m.State().Instances[0].LastHeartbeat.After(last) })
			last = m.State().Instances[0].LastHeartbeat
		}
		assert.Less(t, time.Since(began), marshal.HeartbeatInterval+time.Second, "ten heartbeats took too long")
	})
}

func TestWithTopicSeparatesGroupsOfTheSameName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		m2 := b.marshaler("a", marshal.WithTopic("other"))
		b.AuditTopic("other")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "each member to own all partitions", func() bool { return claimCount(m1) == 4 && claimCount(m2) == 4 })
		assert.Len(t, m1.State().Instances, 1)
		assert.ElementsMatch(t, []string{marshal.MarshalTopic, "t"}, m2.Topics(), "Topics must omit the member's own coordination topic")
		assert.Len(t, b.Kfake().PartitionInfos("other"), 32)
	})
}

func TestWithoutTopicCreationNeitherCreatesNorGrowsTheTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		_, err := marshal.DialContext(within(t, patience), "a", b.Addrs(), b.network(), marshal.WithoutTopicCreation(), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorContains(t, err, marshal.MarshalTopic)
		assert.Empty(t, b.Kfake().PartitionInfos(marshal.MarshalTopic))
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 3, nil))
		_, err = marshal.DialContext(within(t, patience), "a", b.Addrs(), b.network(), marshal.WithoutTopicCreation(), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorContains(t, err, "3 partitions")
		assert.Len(t, b.Kfake().PartitionInfos(marshal.MarshalTopic), 3)
		require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, nil))
		c, err := marshal.DialContext(within(t, patience), "a", b.Addrs(), b.network(), marshal.WithoutTopicCreation(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		c.Terminate()
	})
}

func TestWithSaramaConfigIsUsedButNotModified(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		own := memnet.Configure(t, nil)
		own.ClientID, own.RackID = "mine", "r1"
		before := *own
		name := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		m := b.marshaler("a", marshal.WithSaramaConfig(own))
		assert.Equal(t, 4, m.Partitions("t"))
		assert.Zero(t, name.Hits(), "the connections must use the config's ClientID")
		assert.Equal(t, before.ClientID, own.ClientID)
		assert.Equal(t, before.Version, own.Version)
		assert.Equal(t, before.Net.DialTimeout, own.Net.DialTimeout)
		assert.Equal(t, "a", m.ClientID(), "the client ID in the group is independent of the config")
	})
}

func TestClusterTerminateHandsOverAllPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		long := marshal.WithLease(30*time.Second, 0) // the handover must not wait for this lease to expire
		c, err := marshal.Dial("a", b.Addrs(), b.network(), long, marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		others := map[string]*marshal.Marshaler{}
		for group, topic := range map[string]string{"one": "t", "two": "u"} {
			m, err := c.NewMarshaler("a", group)
			require.NoError(t, err)
			b.consumer(m, marshal.ConsumerOptions{}, topic)
			eventually(t, "claims", func() bool { return claimCount(m) == 4 })
			others[group] = b.member("b", group, topic)
		}
		c.Terminate()
		assert.True(t, c.Terminated())
		for _, m := range others {
			eventually(t, "the other member to own all partitions", func() bool { return claimCount(m) == 4 })
		}
	})
}
