package test

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestSeekOfAnOwnPartitionInvalidatesMessagesInFlightAndRedelivers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 2, nil))
			b.ProduceNumbered("t", 2, 0, 10)
			ctx := within(t, patience)
			m := b.marshaler("a")
			c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond}, "t")
			held := map[int32]*marshal.Message{}
			for len(held) < 2 || held[0].Offset < 5 || held[1].Offset < 5 { // all of them stay in flight
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				held[msg.Partition] = msg
			}
			require.NoError(t, c.Seek(ctx, "t", 0, 3))
			require.ErrorIs(t, held[0].Commit(), marshal.ErrClaimLost, "a seek must invalidate the messages in flight")
			require.Error(t, held[0].Context().Err())
			k := collect(t, c)
			eventually(t, "delivery from the new offset", func() bool { return len(k.Offsets("t", 0)) == 7 })
			assert.Equal(t, upTo(10)[3:], k.Offsets("t", 0))
			assert.Greater(t, k.Token("t", 0), held[0].Token(), "the fencing token must increase")
			if whole {
				require.ErrorIs(t, held[1].Commit(), marshal.ErrClaimLost, "all partitions of a whole-topic claim share one lease")
				eventually(t, "the other partition to resume at its committed offset", func() bool { return len(k.Offsets("t", 1)) == 10 })
			} else {
				require.NoError(t, held[1].Commit(), "a seek must not affect other partitions")
			}
			require.NoError(t, c.Seek(ctx, "t", 0, 10), "the end is in range")
			b.WaitCommitted("t", 0, 10)
			m.Terminate()
		}
	})
}

func TestSeekOfAnotherMembersPartitionRestartsItUnderTheSameOwner(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		ctx := within(t, patience)
		log, seen := testenv.CaptureLogs(t)
		m1, m2 := b.marshaler("a", unhurried), b.marshaler("b", unhurried, marshal.WithLogger(log))
		o := marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}
		c1, c2 := b.consumer(m1, o, "t"), b.consumer(m2, o, "t")
		eventually(t, "balance", func() bool { return claimCount(m1) == 2 && claimCount(m2) == 2 })
		collect(t, c1)
		k2 := collect(t, c2)
		eventually(t, "all messages to be read", func() bool { return c1.Lag() == 0 && c2.Lag() == 0 && k2.Count() >= 200 })
		var p int32
		eventually(t, "a to see a partition that b owns", func() bool {
			p = (p + 1) % 4
			return ownerOf(m1, "t", p) == "b"
		})
		n := len(k2.Offsets("t", p))
		require.NoError(t, c1.Seek(ctx, "t", p, 60))
		eventually(t, "b to resume at the new offset", func() bool { return len(k2.Offsets("t", p)) == n+40 })
		assert.Equal(t, upTo(100)[60:], k2.Offsets("t", p)[n:])
		assert.Equal(t, "b", ownerOf(m1, "t", p), "b must keep the partition")
		assert.False(t, seen.Has("warning", "claim lost"), "a seek must not be logged as a lost claim")
		eventually(t, "b to log the seek", func() bool { return seen.Has("info", "was set to 60 by a") })
		b.WaitCommitted("t", p, 100)
	})
}

func TestSeekPartitionsMovesTheOthersIfOneFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("tool")
		failed, err := m.SeekPartitions(within(t, patience), "t", map[int32]int64{0: 3, 1: 11, 2: sarama.OffsetNewest, 9: 0})
		require.ErrorIs(t, err, kafka.ErrOutOfRange)
		assert.Len(t, failed, 2)
		assert.ErrorContains(t, failed[1], "valid offsets are 0 to 10, not 11")
		assert.ErrorContains(t, failed[9], "the topic has 4 partitions")
		b.WaitCommitted("t", 0, 3)
		b.WaitCommitted("t", 2, 10)

		for _, offsets := range []map[int32]int64{nil, {0: 5, 1: 7}} {
			failed, err = m.SeekPartitions(within(t, patience), "t", offsets)
			require.NoError(t, err)
			assert.Nil(t, failed)
		}
		b.WaitCommitted("t", 0, 5)
		b.WaitCommitted("t", 1, 7)
	})
}

func TestSeekPartitionsReportsEachOffsetThatTerminateKeptFromKafka(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("tool")
		commit := b.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.DelayRequests})
		var terminating sync.WaitGroup
		defer terminating.Wait()
		terminating.Go(func() {
			assert.NoError(t, commit.Wait(t.Context(), 1))
			m.Terminate()
		})
		failed, err := m.SeekPartitions(within(t, patience), "t", map[int32]int64{0: 3, 1: 4})
		require.ErrorIs(t, err, marshal.ErrTerminated)
		assert.ErrorIs(t, failed[0], marshal.ErrTerminated)
		assert.ErrorIs(t, failed[1], marshal.ErrTerminated)
	})
}

func TestSeekPartitionsDoesNotReportARepeatedSeekOfOnAssignedAsFailed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		failures := make(chan map[int32]error, 2)
		assigned := func(ctx context.Context, _ *marshal.Claim) error {
			failed, _ := m.SeekPartitions(ctx, "t", map[int32]int64{0: 3, 2: 99})
			failures <- failed
			return nil
		}
		b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true, Hooks: &marshal.ClaimHooks{OnAssigned: assigned}}, "t")
		for range 2 { // the seek of partition 0 calls the hook again
			failed := <-failures
			assert.Len(t, failed, 1)
			assert.ErrorIs(t, failed[2], kafka.ErrOutOfRange)
		}
	})
}

func TestSeekOfAnUnownedPartitionSetsWhereTheNextOwnerStarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "one claim", func() bool { return claimCount(m) == 1 })
		free := int32(0)
		if ownerOf(m, "t", 0) == "a" {
			free = 1
		}
		require.NoError(t, c.Seek(ctx, "t", free, 4))
		offset, metadata, err := b.Committed(testGroup, "t", free)
		require.NoError(t, err)
		assert.EqualValues(t, 4, offset, "the offset must be committed to Kafka, where lag tools see it")
		assert.Contains(t, metadata, "client=a")
		k := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t"))
		eventually(t, "the next owner to start at the new offset", func() bool { return len(k.Offsets("t", free)) == 6 })
		assert.Equal(t, upTo(10)[4:], k.Offsets("t", free))
	})
}

func TestSeekAcceptsOffsetOldestAndOffsetNewest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 20)
		require.NoError(t, b.DeleteRecords("t", 0, 5))
		ctx := within(t, patience)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		position := func() int64 { return m.State().Keys[0].Next }
		eventually(t, "the claim", func() bool { return claimCount(m) == 1 })
		require.NoError(t, c.Seek(ctx, "t", 0, sarama.OffsetNewest))
		assert.EqualValues(t, 20, position())
		require.NoError(t, c.Seek(ctx, "t", 0, sarama.OffsetOldest))
		assert.EqualValues(t, 5, position())
	})
}

func TestSeekRejectsOutOfRangeArguments(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 20)
		require.NoError(t, b.DeleteRecords("t", 0, 5))
		ctx := within(t, patience)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "the claim", func() bool { return claimCount(m) == 1 })
		before := m.State().Keys[0].Epoch
		for _, offset := range []int64{4, 21, -3} {
			err := c.Seek(ctx, "t", 0, offset)
			require.ErrorIs(t, err, kafka.ErrOutOfRange)
			require.ErrorContains(t, err, "5 to 20")
		}
		require.ErrorContains(t, c.Seek(ctx, "t", 1, 0), "1 partitions")
		require.ErrorContains(t, c.Seek(ctx, "t", -1, 0), "1 partitions")
		require.ErrorContains(t, c.Seek(ctx, "other", 0, 0), "this consumer subscribes only to")
		require.ErrorContains(t, c.SeekTime(ctx, "other", time.Now()), "this consumer subscribes only to")
		assert.Equal(t, before, m.State().Keys[0].Epoch, "a rejected seek must write nothing")
		m.Terminate()
		require.ErrorIs(t, c.Seek(ctx, "t", 0, 7), marshal.ErrTerminated)
		require.ErrorIs(t, c.SeekTime(ctx, "t", time.Now()), marshal.ErrTerminated)
	})
}

func TestSeekOverridesAnEarlierExternalOffsetCommit(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 10 && c.Lag() == 0 })
		require.NoError(t, c.Flush(ctx))
		set := []kafka.Committed{{Topic: "t", Offset: 2, Metadata: "by hand, while the group runs"}}
		require.NoError(t, b.Client().CommitOffsets(ctx, testGroup, set))
		require.NoError(t, c.Seek(ctx, "t", 0, 8))
		eventually(t, "offsets 8 and 9 to be redelivered", func() bool { return k.Count() >= 12 })
		assert.Equal(t, append(upTo(10), 8, 9), k.Offsets("t", 0))
		b.WaitCommitted("t", 0, 10)
	})
}

func TestSeekThatTimesOutTakesEffectAfterTheOutage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 10 && c.Lag() == 0 })
		require.NoError(t, c.Flush(within(t, patience)))
		was := m.State().Keys[0].Epoch
		fault := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Freeze})
		short := within(t, 300*time.Millisecond) // time enough to check the offset and write the record
		began := time.Now()
		err := c.Seek(short, "t", 0, 7)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "t/0")
		assert.Less(t, time.Since(began), 5*time.Second)
		fault.Remove()
		eventually(t, "the seek to take effect", func() bool { return m.State().Keys[0].Epoch > was && k.Count() == 13 })
	})
}

func TestSeekTimeMovesEachPartitionToItsFirstMessageAfterTheTime(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 3, nil))
			at := time.Now().Add(-time.Hour).Truncate(time.Millisecond)
			for p, n := range []int{10, 5, 0} { // the messages of each partition are a minute apart
				for i := range n {
					msg := testutil.Text("x")
					msg.Time = at.Add(time.Duration(i) * time.Minute)
					_, err := b.Produce("t", int32(p), msg)
					require.NoError(t, err)
				}
			}
			m := b.marshaler("a")
			c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole}, "t")
			o := newOrderChecker(t)
			o.read(c, 15)
			require.NoError(t, c.SeekTime(o.ctx, "t", at.Add(6*time.Minute+time.Second)))
			o.next[0] = 7 // the other partitions have no later message, so they move to their end
			o.read(c, 3)
			assert.Equal(t, map[int32]int64{0: 10, 1: 5}, o.next)
			require.NoError(t, c.SeekTime(o.ctx, "t", time.Unix(-5, 0)))
			clear(o.next)
			o.read(c, 15)
			assert.Equal(t, map[int32]int64{0: 10, 1: 5}, o.next)
			m.Terminate()
		}
	})
}

func TestSeekTimeChangesNothingIfListOffsetsFailsForOnePartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 20 })
		before := m.State()
		b.refuseListOffsets("t", 1)
		err := c.SeekTime(within(t, patience), "t", time.Unix(0, 0))
		require.ErrorContains(t, err, "t/1")
		require.NotContains(t, err.Error(), "t/0")
		for i, key := range m.State().Keys {
			assert.Equal(t, before.Keys[i].Epoch, key.Epoch, "no offset may have changed")
		}
	})
}

// refuseListOffsets makes the broker answer ListOffsets for one partition with an authorization error.
func (b *testEnv) refuseListOffsets(topic string, partition int32) {
	b.Kfake().ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		r := req.(*kmsg.ListOffsetsRequest)
		resp := r.ResponseKind().(*kmsg.ListOffsetsResponse)
		for _, t := range r.Topics {
			rt := kmsg.NewListOffsetsResponseTopic()
			rt.Topic = t.Topic
			for _, p := range t.Partitions {
				rp := kmsg.NewListOffsetsResponseTopicPartition()
				rp.Partition, rp.Offset = p.Partition, 0
				if t.Topic == topic && p.Partition == partition {
					rp.ErrorCode = 29 // not authorized
				}
				rt.Partitions = append(rt.Partitions, rp)
			}
			resp.Topics = append(resp.Topics, rt)
		}
		return resp, nil, true
	})
}

// A recent commit is known only to the process that made it. The tests below restart a claim in that
// process before the commit has reached the coordination topic.

// rareCommits has a CommitInterval that does not expire during a test.
var rareCommits = marshal.ConsumerOptions{CommitInterval: time.Minute}

// orderChecker reads and commits messages, and checks that each partition's messages arrive without
// gaps or duplicates.
type orderChecker struct {
	t    *testing.T
	ctx  context.Context
	next map[int32]int64
}

func newOrderChecker(t *testing.T) *orderChecker {
	return &orderChecker{t, within(t, patience), map[int32]int64{}}
}

func (o *orderChecker) fetch(c *marshal.Consumer) *marshal.Message {
	msg, err := c.FetchMessage(o.ctx)
	require.NoError(o.t, err)
	assert.Equal(o.t, o.next[msg.Partition], msg.Offset, "t/%d", msg.Partition)
	return msg
}

func (o *orderChecker) read(c *marshal.Consumer, n int) {
	for range n {
		msg := o.fetch(c)
		require.NoError(o.t, msg.Commit())
		o.next[msg.Partition] = msg.Offset + 1
	}
}

func TestSeekInAWholeTopicClaimKeepsTheOffsetsOfOtherPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 3, nil))
		b.ProduceNumbered("t", 3, 0, 100)
		o, options := newOrderChecker(t), rareCommits
		options.ClaimEntireTopic = true
		c := b.consumer(b.marshaler("a"), options, "t")
		for range 20 {
			o.read(c, 7)
			require.NoError(t, c.Seek(o.ctx, "t", 0, 3))
			o.next[0] = 3
		}
	})
}

// startWithFrozenWrites makes m claim topic t as a whole and start at its end, offset 10. That start
// offset reaches the coordination topic only when the returned fault is removed.
func (b *testEnv) startWithFrozenWrites(m *marshal.Marshaler, partitions int32) (*marshal.Consumer, *testutil.ActiveFault) {
	b.t.Helper()
	require.NoError(b.t, b.CreateTopic("t", partitions, nil))
	b.ProduceNumbered("t", partitions, 0, 10)
	options := rareCommits
	options.ClaimEntireTopic, options.StartOffset = true, marshal.StartLatest
	asking := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: []kmsg.Key{kmsg.ListOffsets}, Do: testutil.Freeze})
	c := b.consumer(m, options, "t")
	eventually(b.t, "the owner to request its start offsets", func() bool { return asking.Hits() > 0 })
	unwritten := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Freeze})
	asking.Remove()
	eventually(b.t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == int(partitions) })
	return c, unwritten
}

// The group has no committed offset yet. If the seek made the owner apply StartLatest again, it would
// skip the messages produced since its first start.
func TestSeekInAWholeTopicClaimKeepsUnsavedStartOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		o, tool := newOrderChecker(t), b.marshaler("tool")
		c, unwritten := b.startWithFrozenWrites(b.marshaler("a", unhurried), 2)
		b.ProduceNumbered("t", 2, 10, 5)
		require.NoError(t, tool.Seek(o.ctx, "t", 0, 10))
		unwritten.Remove()
		o.next = map[int32]int64{0: 10, 1: 10}
		o.read(c, 10)
	})
}

func TestNextConsumerOfAMemberResumesAtTheExactOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 100)
		o := newOrderChecker(t)
		m := b.marshaler("a")
		for range 5 {
			c := b.consumer(m, rareCommits, "t")
			o.read(c, 7)
			c.Terminate(false)
		}
	})
}

func TestNextConsumerAdoptsExternalOffsetCommitsOnEveryPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 2, nil))
			b.ProduceNumbered("t", 2, 0, 20)
			o := newOrderChecker(t)
			m := b.marshaler("a")
			options := marshal.ConsumerOptions{ClaimEntireTopic: whole, RestartGrace: time.Minute}
			c := b.consumer(m, options, "t")
			o.read(c, 40)
			require.True(t, c.Terminate(false))
			set := []kafka.Committed{{Topic: "t", Offset: 2, Metadata: "by hand"}, {Topic: "t", Partition: 1, Offset: 3, Metadata: "by hand"}}
			require.NoError(t, b.Client().CommitOffsets(o.ctx, testGroup, set))
			o.next = map[int32]int64{0: 2, 1: 3}
			o.read(b.consumer(m, options, "t"), 18+17)
			m.Terminate()
		}
	})
}

func TestRandomSeeksAndConsumerRestartsResumeAtExactOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 3, nil))
		b.ProduceNumbered("t", 3, 0, 1000)
		o, options := newOrderChecker(t), rareCommits
		options.ClaimEntireTopic, options.RestartGrace = true, time.Minute
		m, tool := b.marshaler("a", unhurried), b.marshaler("tool", unhurried)
		c := b.consumer(m, options, "t")
		for range 60 {
			o.ctx = within(t, patience) // each round has its own timeout
			o.read(c, rand.IntN(9))
			switch rand.IntN(4) {
			case 0, 1: // several concurrent seeks
				var wg sync.WaitGroup
				for p := range int32(3) {
					if rand.IntN(2) == 0 {
						continue
					}
					to := min(900, max(0, o.next[p]-10+rand.Int64N(30)))
					o.next[p] = to
					by := []*marshal.Marshaler{m, tool}[rand.IntN(2)]
					wg.Go(func() { assert.NoError(t, by.Seek(o.ctx, "t", p, to)) })
				}
				wg.Wait()
				eventually(t, "the owner to read the tool's seeks", func() bool { return m.State().Offset >= tool.State().Offset })
			case 2:
				require.True(t, c.Terminate(false))
				if rand.IntN(2) == 0 {
					o.next[1] = max(0, o.next[1]-5)
					require.NoError(t, m.Seek(o.ctx, "t", 1, o.next[1]))
				}
				c = b.consumer(m, options, "t")
			case 3:
				c.Pause("t", 2)
				o.next[0] = max(0, o.next[0]-5)
				require.NoError(t, c.Seek(o.ctx, "t", 0, o.next[0]))
				o.read(c, 3)
				c.Resume("t", 2)
			}
		}
	})
}

// A seek overrides an earlier offset commit in Kafka even if no owner can commit the new offset there.
// Here the owner has crashed, or has left with the partition reserved.
func TestSeekOverridesAnExternalCommitWithoutALiveOwner(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for next, end := range map[string]func(b *testEnv, m *marshal.Marshaler, c *marshal.Consumer){
			"b": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer) { b.Crash(m) },
			"a": func(_ *testEnv, m *marshal.Marshaler, c *marshal.Consumer) { c.Terminate(false); m.Terminate() }, // reserves the partition for the next process with this client ID
		} {
			b := newEnv(t)
			b.CreateFilled("t", 10)
			m := b.marshaler("a")
			c := b.consumer(m, quickCommits, "t")
			k := collect(t, c)
			eventually(t, "all messages", func() bool { return k.Count() == 10 })
			require.NoError(t, c.Flush(within(t, patience)))
			end(b, m, c)
			tool := b.marshaler("tool")
			b.resetOffsets(map[int32]int64{0: 2})
			require.NoError(t, tool.Seek(within(t, patience), "t", 0, 7))
			tool.Terminate()
			k = collect(t, b.consumer(b.marshaler(next), quickCommits, "t"))
			eventually(t, "three messages", func() bool { return k.Count() >= 3 })
			assert.Equal(t, []int64{7, 8, 9}, k.Offsets("t", 0), "the next owner is %s", next)
		}
	})
}

// A topic can have a limit below the size of an append of all the seeks.
func TestSeekTimeWritesSmallerAppendsIfTheBrokerRefusesLargeOnes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, limit = 500, 8 << 10
		b := newEnvWith(t, testutil.WithTopic("t", partitions))
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		time.Sleep(time.Second)
		var appends, refused atomic.Int32
		b.Kfake().ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
			b.Kfake().KeepControl()
			appends.Add(1)
			topic := r.(*kmsg.ProduceRequest).Topics[0]
			if len(topic.Partitions[0].Records) <= limit {
				return nil, nil, false
			}
			refused.Add(1)
			return &kmsg.ProduceResponse{Version: r.GetVersion(), Topics: []kmsg.ProduceResponseTopic{{Topic: topic.Topic, Partitions: []kmsg.ProduceResponseTopicPartition{
				{Partition: topic.Partitions[0].Partition, ErrorCode: kerr.MessageTooLarge.Code},
			}}}}, nil, true
		})
		b.Faults().Add(testutil.Fault{Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Millisecond}) // so that the records queue up
		require.NoError(t, c.SeekTime(within(t, patience), "t", time.Now()))
		assert.Positive(t, refused.Load())
		assert.Less(t, appends.Load(), int32(partitions/10))
	})
}
