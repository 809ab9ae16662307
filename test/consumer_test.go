package test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestOneConsumerReadsEverythingOnceAndInOrder(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 500)
		m := b.marshaler("a")
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 2000 })
		for p := range int32(4) {
			assert.Equal(t, upTo(500), k.Offsets("t", p))
		}
		b.ProduceNumbered("t", 4, 500, 10)
		eventually(t, "messages that came later", func() bool { return k.Count() == 2040 })
	})
}

func TestTerminateWithReleaseLetsNextOwnerResumeExactly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 400 })
		assert.True(t, c.Terminate(true))
		m.Terminate()

		b.ProduceNumbered("t", 4, 100, 5)
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		eventually(t, "the new messages", func() bool { return k2.Count() >= 20 })
		for p := range int32(4) {
			assert.Equal(t, []int64{100, 101, 102, 103, 104}, k2.Offsets("t", p))
		}
	})
}

func TestSecondMemberGetsHalfThePartitionsWithoutRedelivery(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		m1 := b.marshaler("a")
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{}, "t"))
		eventually(t, "the first member to read all messages", func() bool { return k1.Count() == 400 })
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		eventually(t, "each member to own two partitions", func() bool { return claimCount(m1) == 2 && claimCount(m2) == 2 })
		b.ProduceNumbered("t", 4, 100, 50)
		eventually(t, "the remaining messages", func() bool { return k1.Count()+k2.Count() == 600 })
		assert.Equal(t, 500, k1.Count())
		assert.Equal(t, 100, k2.Count())
	})
}

func TestCommitMessagesSurvivesACrash(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		ctx := within(t, patience)
		for range 4 {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			require.NoError(t, c.CommitMessages(ctx, msg))
		}
		b.Crash(m)
		m2 := b.marshaler("b")
		msg, err := b.consumer(m2, marshal.ConsumerOptions{}, "t").FetchMessage(ctx)
		require.NoError(t, err)
		assert.Equal(t, int64(4), msg.Offset)
	})
}

func TestDisconnectedWorkerLosesItsPartitionsAfterTheLease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{}, "t")
		first, err := c1.FetchMessage(within(t, patience))
		require.NoError(t, err)
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{GreedyClaims: true}, "t"))
		eventually(t, "the second member to join", func() bool { return len(m1.State().Instances) == 2 })

		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Drop})
		eventually(t, "the second member to own all partitions", func() bool { return claimCount(m2) == 4 })
		eventually(t, "the messages to be redelivered", func() bool { return k2.Count() >= 40 })
		eventually(t, "the old owner's commit to be refused", func() bool { return errors.Is(first.Commit(), marshal.ErrClaimLost) })
		assert.ErrorIs(t, context.Cause(first.Context()), marshal.ErrClaimLost)
		f.Remove()
		eventually(t, "the first member to rejoin", func() bool { return len(m2.State().Instances) == 2 })
	})
}

func TestStrictOrderingHasOneMessageInFlight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{StrictOrdering: true}, "t")
		for want := range int64(10) {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			assert.Equal(t, want, msg.Offset)
			_, err = c.FetchMessage(within(t, 20*time.Millisecond))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.NoError(t, msg.Commit())
			require.NoError(t, msg.Commit(), "a second commit must succeed, and must not allow a second message in flight")
		}
	})
}

func TestMaxInFlightPausesOnlyTheFullPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		k := collectBut(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxInFlight: 10}, "t"), func(m *marshal.Message) bool { return m.Partition == 0 })
		eventually(t, "the other partitions' messages", func() bool { return k.Count() == 310 })
		assert.Equal(t, upTo(10), k.Offsets("t", 0))
	})
}

func TestConsumeChannelIsClosedOnceAndPendingSendsDoNotBlockTerminate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, release := range []bool{true, false} {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 100)
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: 200 * time.Millisecond}, "t")
			ch := c.ConsumeChannel()
			first := <-ch
			require.NotNil(t, first) // This message is in flight, and the next one waits unread in the channel.
			began := time.Now()
			assert.True(t, c.Terminate(release))
			assert.Less(t, time.Since(began), 5*time.Second)
			for m := range ch {
				assert.NotNil(t, m)
			}
			_, open := <-c.ConsumeChannel()
			assert.False(t, open)
			assert.Error(t, first.Commit())
		}
	})
}

func TestMaximumClaimsIsRespected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 3}, "t")
		eventually(t, "three claims", func() bool { return claimCount(m) == 3 })
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 3}, "t")
		eventually(t, "the remaining partition to be claimed", func() bool { return claimCount(m)+claimCount(m2) == 4 })
		assert.LessOrEqual(t, claimCount(m), 3)
	})
}

func TestWholeTopicsGoToOneProcessEach(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 50)
		b.ProduceNumbered("u", 4, 0, 50)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t", "u"))
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t", "u"))
		eventually(t, "each member to own one topic", func() bool { return claimCount(m1) == 1 && claimCount(m2) == 1 })
		eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() >= 400 })
	})
}

func TestStartLatestSkipsExistingMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{StartOffset: marshal.StartLatest}, "t"))
		eventually(t, "claims", func() bool { return len(m.State().Keys) == 4 && m.State().Keys[3].Next == 10 })
		b.ProduceNumbered("t", 4, 10, 1)
		eventually(t, "only the new messages", func() bool { return k.Count() == 4 })
		assert.Equal(t, []int64{10}, k.Offsets("t", 0))
	})
}

func TestBatchesYieldsConsecutiveMessagesOfOnePartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 3000)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		next := map[int32]int64{}
		total := 0
		for batch, err := range c.Batches(within(t, patience)) {
			require.NoError(t, err)
			for i := range batch.Messages {
				require.Equal(t, next[batch.Partition()], batch.Messages[i].Offset)
				next[batch.Partition()]++
			}
			require.NoError(t, batch.Commit())
			if total += len(batch.Messages); total == 12000 {
				break
			}
		}
		assert.Equal(t, 12000, total)
		require.NoError(t, c.Flush(within(t, patience)))
	})
}

// A Marshaler refuses a second consumer of a topic, in either claim mode. A consumer in another
// Marshaler shares the topic's partitions. Neither a refused consumer nor one that terminates disturbs
// the existing one.
func TestTwoConsumersOfOneTopic(t *testing.T) {
	for name, first := range map[string]marshal.ConsumerOptions{"partitions": {}, "topics": {ClaimEntireTopic: true}} {
		simulateSubtest(t, "one Marshaler, "+name, func(t *testing.T) {
			b := newEnv(t, "t", "u", "v")
			m := b.marshaler("a")
			c := b.consumer(m, first, "t", "u")
			k := collect(t, c)
			b.ProduceNumbered("t", 4, 0, 10)
			eventually(t, "messages", func() bool { return k.Count() == 40 })
			before := epochs(m)
			var wg sync.WaitGroup
			for _, o := range []marshal.ConsumerOptions{{}, {ClaimEntireTopic: true}} {
				for _, topics := range [][]string{{"t"}, {"u", "v"}, {"v", "t"}} {
					wg.Go(func() {
						_, err := m.NewConsumer(topics, o)
						assert.ErrorIs(t, err, marshal.ErrAlreadyConsuming, "%v", topics)
					})
				}
			}
			wg.Wait()
			b.ProduceNumbered("t", 4, 10, 10)
			eventually(t, "messages", func() bool { return k.Count() == 80 })
			assert.Equal(t, before, epochs(m))

			var made atomic.Int64
			for range 8 {
				wg.Go(func() {
					if _, err := m.NewConsumer([]string{"v"}, first); err == nil {
						made.Add(1)
					} else {
						assert.ErrorIs(t, err, marshal.ErrAlreadyConsuming)
					}
				})
			}
			wg.Wait()
			assert.EqualValues(t, 1, made.Load(), "exactly one of the concurrent calls must succeed")
			require.True(t, c.Terminate(true))
			again := collect(t, b.consumer(m, first, "t", "u"))
			b.ProduceNumbered("u", 4, 0, 10)
			eventually(t, "the next consumer to read the messages", func() bool { return again.Count() == 40 })
		})
	}
	simulateSubtest(t, "two Marshalers of one client id", func(t *testing.T) {
		r := newCheckedRun(t, newEnv(t, "t"))
		m1, m2 := r.marshaler("a"), r.marshaler("a")
		c2 := r.consumer(m2, marshal.ConsumerOptions{}, "t")
		c1 := r.consumer(m1, marshal.ConsumerOptions{}, "t")
		r.watch("one", c1, time.Microsecond)
		r.watch("two", c2, time.Microsecond)
		eventually(t, "each consumer to own half of the partitions", func() bool { return len(ownedPartitions(c1)) == 2 && len(ownedPartitions(c2)) == 2 })
		r.produce("t", 4, 50)
		r.read()
		first := ownedPartitions(c1)
		require.True(t, c2.Terminate(true))
		r.produce("t", 4, 50)
		r.read()
		assert.Subset(t, ownedPartitions(c1), first, "the first consumer must keep its partitions")
		r.verify()
	})
	simulateSubtest(t, "two Marshalers of one cluster with overlapping whole topics", func(t *testing.T) {
		b := newEnv(t, "t", "u", "v")
		for _, topic := range []string{"t", "u", "v"} {
			b.ProduceNumbered(topic, 4, 0, 10)
		}
		cluster, err := marshal.Dial("one", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		t.Cleanup(cluster.Terminate)
		var ms []*marshal.Marshaler
		var ks []*testenv.Collector
		for i, topics := range [][]string{{"t", "u"}, {"u", "v"}} {
			m, err := cluster.NewMarshaler(fmt.Sprint("m", i), testGroup)
			require.NoError(t, err)
			ms = append(ms, m)
			ks = append(ks, collect(t, b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, topics...)))
		}
		eventually(t, "all messages", func() bool { return ks[0].Count()+ks[1].Count() >= 120 })
		for i, topic := range []string{"t", "v"} {
			assert.Empty(t, ks[1-i].Offsets(topic, 0), "a member that does not subscribe to %s must not get its messages", topic)
		}
		ms[0].Terminate()
		b.ProduceNumbered("u", 4, 10, 10)
		eventually(t, "the remaining member to read the topic that both subscribed to", func() bool { return len(ks[1].Offsets("u", 0)) >= 10 })
	})
}

func TestNewConsumerSaysToWaitForAConsumerWhoseChannelHasClosed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 1))
		b.produceKeys(0, "a")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		_, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
		assert.NotContains(t, err.Error(), "Terminate")

		for range c.ConsumeChannel() { // the drain waits for this message
			terminating(c, true)
		}
		_, err = m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
		assert.ErrorIs(t, err, marshal.ErrAlreadyConsuming)
		assert.ErrorContains(t, err, "call its Terminate and wait")
		c.Terminate(true)
		b.consumer(m, marshal.ConsumerOptions{}, "t")
	})
}
