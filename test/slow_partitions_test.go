package test

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that a slow or stalled partition or message does not affect the others.

// omitFromFetches removes a partition from all Fetch requests until end is called. Its records stay on
// the broker, but no response mentions them.
func (b *testEnv) omitFromFetches(topic string, partition int32) (end func()) {
	var over atomic.Bool
	id := b.Kfake().TopicInfo(topic).TopicID
	b.Kfake().ControlKey(int16(kmsg.Fetch), func(kr kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		r := kr.(*kmsg.FetchRequest)
		for i := range r.Topics {
			if r.Topics[i].TopicID == id && !over.Load() {
				r.Topics[i].Partitions = slices.DeleteFunc(r.Topics[i].Partitions, func(p kmsg.FetchRequestTopicPartition) bool { return p.Partition == partition })
			}
		}
		return nil, nil, false
	})
	return func() { over.Store(true) }
}

// dropFromFetchSession makes the broker remove a partition from every fetch session, so that only the
// first request of a session returns it. The result reports whether that has happened.
func (b *testEnv) dropFromFetchSession(topic string, partition int32) *atomic.Bool {
	forgotten := new(atomic.Bool)
	id := b.Kfake().TopicInfo(topic).TopicID
	b.Kfake().ControlKey(int16(kmsg.Fetch), func(kr kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		r := kr.(*kmsg.FetchRequest)
		if r.SessionEpoch > 0 && r.SessionID != 0 {
			forgotten.Store(true)
			r.ForgottenTopics = append(r.ForgottenTopics, kmsg.FetchRequestForgottenTopic{Topic: topic, TopicID: id, Partitions: []int32{partition}})
			for i := range r.Topics {
				r.Topics[i].Partitions = slices.DeleteFunc(r.Topics[i].Partitions, func(p kmsg.FetchRequestTopicPartition) bool { return p.Partition == partition })
			}
		}
		return nil, nil, false
	})
	return forgotten
}

// lagOf returns a partition's lag according to c, or -1 if c does not read the partition.
func lagOf(c *marshal.Consumer, partition int32) int64 {
	for _, p := range c.Stats().Partitions {
		if p.Partition == partition {
			return p.Lag
		}
	}
	return -1
}

// When fetches return nothing for one partition, the other partitions continue, and the consumer
// reports the partition and its lag. It recovers by itself if the broker dropped the partition from a
// fetch session, and otherwise when the fault ends. The claim is kept, because a fetch problem does not
// affect the lease.
func TestSilentPartitionIsReportedAndRecovers(t *testing.T) {
	for name, c := range map[string]struct {
		partitions int32
		warning    string
		fault      func(b *testEnv) (end func())
		selfHeals  bool // the partition recovers while the fault lasts
	}{
		"responses omit the partition": {4, "t/3 cannot be read at offset 10: fetch t/3 at 10: incomplete response from the broker", func(b *testEnv) func() {
			return b.omitFromFetches("t", 3)
		}, false},
		"responses report no new records": {4, "t/3 is stuck at offset 10", func(b *testEnv) func() {
			return b.OnFetch("t", 3, func(p *kmsg.FetchResponseTopicPartition) {
				p.RecordBatches, p.HighWatermark, p.LastStableOffset = nil, 10, 10
			})
		}, false},
		"the fetch session drops the partition": {20, "", func(b *testEnv) func() {
			forgotten := b.dropFromFetchSession("t", 3)
			return func() { assert.True(t, forgotten.Load(), "the fault must have taken effect") }
		}, true},
		"fetches from its broker hang": {4, "t/3 is stuck at offset 10", func(b *testEnv) func() {
			return b.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{2}, Keys: testutil.Reads, Do: testutil.Freeze}).Remove
		}, false},
		"its broker hangs": {4, "cannot fetch from broker 2: t/3: ", func(b *testEnv) func() {
			return b.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{2}, Do: testutil.Freeze}).Remove
		}, false},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithBrokers(3))
			require.NoError(t, b.CreateTopic("t", c.partitions, nil))
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", marshal.WithLogger(log))
			for p := range c.partitions {
				require.NoError(t, b.Kfake().MoveTopicPartition("t", p, p%2))
			}
			require.NoError(t, b.Kfake().MoveTopicPartition(marshal.MarshalTopic, lease.ShardOf(testGroup), 0))
			node := int32(2)
			if c.selfHeals {
				node = 1
			}
			require.NoError(t, b.Kfake().MoveTopicPartition("t", 3, node))
			if c.selfHeals {
				for p := range c.partitions {
					require.NoError(t, b.Kfake().MoveTopicPartition("t", p, node)) // enough partitions on one broker for a fetch session
				}
			}
			cons := b.consumer(m, marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond, MaxWait: 50 * time.Millisecond}, "t")
			k := collect(t, cons)
			b.ProduceNumbered("t", c.partitions, 0, 10)
			n := int(c.partitions)
			eventually(t, "all messages", func() bool { return k.Count() == 10*n })
			epoch := partitionState(m, "t", 3).Epoch
			end := c.fault(b)
			written := 10
			more := func() {
				b.ProduceNumbered("t", c.partitions, written, 10)
				written += 10
			}
			more()
			eventually(t, "the other partitions to continue", func() bool { return k.Count() >= 20*(n-1)+10 })
			if !c.selfHeals {
				assert.Equal(t, upTo(10), k.Offsets("t", 3))
				eventually(t, "a warning", func() bool { return seen.Has("warning", c.warning) })
				assert.ErrorContains(t, cons.Healthy(), "t/3")
				if c.warning[0] == 't' { // only if the warning is about one partition; otherwise the whole broker hangs, so the lag cannot be measured
					was := lagOf(cons, 3)
					more()
					eventually(t, "the lag to grow", func() bool { return lagOf(cons, 3) >= max(was, 10)+10 })
				}
				end()
			}
			eventually(t, "all messages", func() bool { return k.Count() == written*n })
			if c.selfHeals {
				end()
			}
			assert.Equal(t, upTo(int64(written)), k.Offsets("t", 3), "each message must be delivered once, in order")
			assert.Equal(t, epoch, partitionState(m, "t", 3).Epoch, "the claim must be kept")
		})
	}
}

// Late responses do not mean that the partition is stuck. A warning would send the operator looking for
// a fault that does not exist.
func TestDelayedFetchesAreNotReportedAsStuck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		seen := &testenv.Logs{}
		log := testutil.Logger(t)
		log.AddHook(seen)
		c := b.consumer(b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(marshal.LeaseTTL, 0)), marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond, MaxWait: time.Millisecond}, "t")
		b.ProduceNumbered("t", 1, 0, 1)
		m, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, m.Commit())
		b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.DelayAnswers, Delay: 700 * time.Millisecond})
		for i := range 3 {
			b.ProduceNumbered("t", 1, 1+i, 1)
			_, err = c.FetchMessage(within(t, patience))
			require.NoError(t, err)
		}
		assert.False(t, seen.Has("warning", "is stuck at"))
	})
}

func TestSlowFetchDownloadIsNotReportedAsStuck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		narrow := marshal.WithSaramaConfig(b.NewLink(100_000, time.Millisecond).Config("a"))
		m := b.marshaler("a", narrow, marshal.WithLogger(log), marshal.WithLease(marshal.LeaseTTL, 0))
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond}, "t"))
		b.produceKeys(0, "first")
		eventually(t, "the first message", func() bool { return k.Count() == 1 })
		b.produceSized(0, 600_000, "six seconds")
		time.Sleep(7 * time.Second)
		assert.Equal(t, 2, k.Count())
		assert.False(t, seen.Has("warning", "is stuck at"))
	})
}

// A partition is released when one message in flight stays uncommitted for StallTimeout. A partition
// that is merely lagging, idle, slow or new is kept.
func TestOnlyAStalledMessageReleasesAPartition(t *testing.T) {
	const timeout = time.Second
	for name, c := range map[string]struct {
		backlog int
		more    time.Duration // interval between new messages; 0 means none
		work    time.Duration // time to process each message; -1 means never committed
		read    bool
		givenUp bool
	}{
		"slower than the producer":                 {0, 10 * time.Millisecond, 100 * time.Millisecond, true, false},
		"a backlog and nothing new":                {10_000, 0, 2 * time.Millisecond, true, false},
		"a backlog, and the application is stuck":  {100, 0, -1, true, true},
		"the first message after a long idle time": {0, 3 * timeout / 2, time.Microsecond, true, false},
		"no messages at all":                       {0, 0, time.Microsecond, true, false},
		"the application does not read":            {100, 0, time.Microsecond, false, false},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 1, nil))
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", unhurried, marshal.WithLogger(log))
			o := marshal.ConsumerOptions{StallTimeout: timeout, CommitInterval: 20 * time.Millisecond, DrainTimeout: 20 * time.Millisecond}
			cons := b.consumer(m, o, "t")
			eventually(t, "the claim", func() bool { return len(cons.Stats().Partitions) == 1 })
			heard := listen(t, m)
			other := b.marshaler("b", unhurried, marshal.WithLogger(log))
			collect(t, b.consumer(other, o, "t")) // member b would take the partition if member a released it
			epoch := partitionState(m, "t", 0).Epoch
			began := time.Now()
			if c.backlog > 0 { // The backlog is produced only now, or it would wait unread while the other member starts.
				_, err := b.Fill("t", 0, c.backlog, 20)
				require.NoError(t, err)
			}
			ctx := within(t, 2*timeout+timeout/2)
			var wg sync.WaitGroup
			if c.read {
				wg.Go(func() {
					for msg, err := range cons.Messages(ctx) {
						if err != nil || c.work < 0 {
							continue
						}
						clock.Sleep(ctx, c.work)
						if ctx.Err() == nil {
							assert.NoError(t, msg.Commit())
						}
					}
				})
			}
			if c.more > 0 {
				wg.Go(func() {
					for clock.Sleep(ctx, c.more); ctx.Err() == nil; clock.Sleep(ctx, c.more) {
						b.ProduceNumbered("t", 1, 0, 1)
					}
				})
			}
			if c.givenUp {
				given := heard.Wait(t, marshal.ClaimGivenUp)
				assert.Greater(t, given.Time.Sub(began), timeout)
				assert.Less(t, time.Since(began), timeout+900*time.Millisecond, "expected the release within StallTimeout plus a CommitInterval")
			}
			if !c.read {
				heard.Wait(t, marshal.ClaimStalled)
			}
			wg.Wait()
			<-ctx.Done()
			assert.False(t, seen.Has("", "NaN") || seen.Has("", "Inf"))
			if !c.givenUp {
				assert.Empty(t, heard.Of(marshal.ClaimGivenUp, marshal.ClaimLost, marshal.ClaimReleased))
				assert.Len(t, heard.Of(marshal.ClaimStalled), map[bool]int{true: 0, false: 1}[c.read], "ClaimStalled must be emitted only if the application does not read")
				assert.Equal(t, epoch, partitionState(m, "t", 0).Epoch)
				return
			}
			assert.Len(t, heard.Of(marshal.ClaimGivenUp), 1)
			eventually(t, "b to own the partition", func() bool { return ownerOf(m, "t", 0) == "b" })
		})
	}
}

// With StrictOrdering, a partition that waits for a slow message does not slow down the other
// partitions of its broker.
func TestSlowPartitionDoesNotDelayOthers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		// The test times the reads in steps of a few messages. A step must be far shorter than the
		// operating system's time slice, or a busy machine could interrupt every second step.
		const n, step = 5000, 10
		m := b.marshaler("a", marshal.WithLease(testTTL, testTTL/25))
		ctx := within(t, 4*patience)
		// open starts a consumer of a new topic, with n messages in each of three partitions. If slow
		// is set, a message of the fourth partition stays in flight.
		open := func(topic string, slow bool) (c *marshal.Consumer, stuck *marshal.Message) {
			require.NoError(t, b.CreateTopic(topic, 4, nil))
			c = b.consumer(m, marshal.ConsumerOptions{StrictOrdering: true}, topic)
			if slow {
				b.ProduceNumbered(topic, 1, 0, 100)
				var err error
				stuck, err = c.FetchMessage(ctx)
				require.NoError(t, err)
			}
			eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
			for p := int32(1); p < 4; p++ {
				_, err := b.Fill(topic, p, n, 20)
				require.NoError(t, err)
			}
			return c, stuck
		}
		waits := map[*marshal.Consumer]int{} // for each consumer, how many calls of read had to wait on the fake clock
		// read fetches and commits a few messages from c, and returns how long that took on the real clock.
		read := func(c *marshal.Consumer) time.Duration {
			begin, realBegin := time.Now(), testutil.Now()
			for range step {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				require.NotZero(t, msg.Partition, "partition 0 must deliver nothing while its message is in flight")
				require.NoError(t, msg.Commit())
			}
			if time.Since(begin) > 0 {
				waits[c]++
			}
			return time.Duration(testutil.Now() - realBegin)
		}
		alone, _ := open("alone", false)
		beside, stuck := open("beside", true)
		var ratios []float64 // the reads are short and alternate, so a pause of the machine affects few ratios
		for range 3 * n / step {
			ratios = append(ratios, float64(read(beside))/float64(read(alone)))
		}
		slices.Sort(ratios)
		assert.Less(t, ratios[len(ratios)/2], 1/0.8, "the median time beside a slow partition, relative to that without")
		assert.Less(t, waits[beside], 3*n/200, "waits beside a slow partition; %d without", waits[alone])
		beats := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		require.NoError(t, beats.Wait(ctx, 50), "expected heartbeats for two leases")
		assert.Equal(t, "a", ownerOf(m, stuck.Topic, 0))
		assert.NoError(t, stuck.Commit(), "the slow partition's claim must be kept")
	})
}

// The application dispatches from ConsumeChannel to one queue per partition. If each queue has room for
// MaxInFlight messages, a slow partition never blocks the dispatcher.
func TestPerPartitionQueuesOfMaxInFlightNeverBlockTheChannel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		for p := range int32(4) {
			_, err := b.Fill("t", p, 500, 20)
			require.NoError(t, err)
		}
		const inFlight = 5
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxInFlight: inFlight, DrainTimeout: 20 * time.Millisecond}, "t")
		var queues [4]chan *marshal.Message
		var done [4]atomic.Int64
		var wg sync.WaitGroup
		free := make(chan struct{})
		for p := range queues {
			queues[p] = make(chan *marshal.Message, inFlight)
			wg.Go(func() {
				for msg := range queues[p] {
					if p == 0 {
						<-free
					}
					_ = msg.Commit() // the slow partition's commits may come too late
					done[p].Add(1)
				}
			})
		}
		wg.Go(func() {
			for msg := range c.ConsumeChannel() {
				queues[msg.Partition] <- msg
			}
			for _, q := range queues {
				close(q)
			}
		})
		for p := 1; p < 4; p++ {
			eventually(t, "the other partitions to finish", func() bool { return done[p].Load() == 500 })
		}
		assert.Zero(t, done[0].Load())
		close(free)
		eventually(t, "the slow partition to finish", func() bool { return done[0].Load() == 500 })
		c.Terminate(true)
		wg.Wait()
	})
}

// Heartbeats do not depend on how long the application takes, and continue until the last partition is handed over.
func TestSlowProcessingOfAMessageKeepsTheClaim(t *testing.T) {
	for _, strict := range []bool{true, false} {
		simulateSubtest(t, fmt.Sprint("strict ", strict), func(t *testing.T) {
			const ttl, beatsPerLease = 3 * time.Second, 30
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 1, nil))
			b.ProduceNumbered("t", 1, 0, 10)
			m := b.marshaler("a", marshal.WithLease(ttl, ttl/beatsPerLease))
			c := b.consumer(m, marshal.ConsumerOptions{StrictOrdering: strict, DrainTimeout: time.Minute}, "t")
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			q := b.marshaler("b", unhurried)
			k := collect(t, b.consumer(q, marshal.ConsumerOptions{}, "t"))
			epoch := partitionState(m, "t", 0).Epoch
			beats := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
			require.NoError(t, beats.Wait(within(t, 2*patience), beatsPerLease+5), "heartbeats must continue while processing outlasts a lease")
			assert.Zero(t, k.Count(), "the other member must receive nothing")
			assert.Equal(t, epoch, partitionState(q, "t", 0).Epoch, "the claim remains")
			require.NoError(t, msg.Context().Err())

			var wg sync.WaitGroup
			wg.Go(func() { assert.True(t, c.Terminate(true)) })
			eventually(t, "the consumer to start terminating", c.Terminated)
			was := beats.Hits()
			require.NoError(t, beats.Wait(within(t, 2*patience), was+beatsPerLease+5), "heartbeats must continue while the drain outlasts a lease")
			assert.Equal(t, epoch, partitionState(q, "t", 0).Epoch)
			require.NoError(t, msg.Commit(), "Commit must succeed during the drain")
			wg.Wait()
			assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
			eventually(t, "b to read the remaining messages", func() bool { return k.Count() == 9 })
			assert.Equal(t, upTo(10)[1:], k.Offsets("t", 0), "the committed message must not be redelivered")
		})
	}
}

func TestSlowPartitionLeavesBufferSpaceForOtherPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		for p := range int32(4) {
			_, err := b.Fill("t", p, 2000, 100)
			require.NoError(t, err)
		}
		k := collectBut(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxInFlight: 5, MaxBufferedBytes: 64 << 10, DrainTimeout: 50 * time.Millisecond}, "t"),
			func(m *marshal.Message) bool { return m.Partition == 0 })
		eventually(t, "all messages of the other partitions", func() bool { return k.Count() == 6005 })
		assert.Equal(t, upTo(5), k.Offsets("t", 0))
	})
}
