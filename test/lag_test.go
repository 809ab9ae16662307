package test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestLagCountsUncommittedMessagesOfOwnedPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 3}, "t")
		eventually(t, "the lag of three partitions", func() bool { return c.Lag() == 30 })
		assert.EqualValues(t, 30, c.GetCurrentLag())
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 30, c.Lag(), "a delivered message counts until it is committed")
		require.NoError(t, msg.Commit())
		assert.EqualValues(t, 29, c.Lag())
		c.Terminate(true)
		assert.Zero(t, c.Lag())
		_, err = c.ReadLag(within(t, patience))
		assert.ErrorIs(t, err, marshal.ErrTerminated)
	})
}

// noFetches makes every fetch of the topic return an empty response. The coordination topic is not
// affected, because it is fetched on another connection.
func (b *testEnv) noFetches(topic string) {
	id := b.Kfake().TopicInfo(topic).TopicID
	b.Kfake().ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		for _, t := range req.(*kmsg.FetchRequest).Topics {
			if t.Topic == topic || t.TopicID == id {
				return req.ResponseKind(), nil, true
			}
		}
		return nil, nil, false
	})
}

func TestReadLagRequestsCurrentEndOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{LagInterval: time.Hour}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 40 })
		b.noFetches("t")
		b.ProduceNumbered("t", 4, 10, 5)
		assert.EqualValues(t, 40, c.Lag(), "Lag must use the end offsets that were last seen")
		lag, err := c.ReadLag(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 60, lag)
		assert.EqualValues(t, 60, c.Lag(), "ReadLag must update Lag")

		b.refuseListOffsets("t", 2)
		_, err = c.ReadLag(ctx)
		require.ErrorContains(t, err, "t/2")
		require.NotContains(t, err.Error(), "t/1")
	})
}

func TestLagRefreshesEndOffsetsEveryLagInterval(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 40 })
		b.noFetches("t")
		b.ProduceNumbered("t", 4, 10, 5)
		eventually(t, "the lag to update without a fetch", func() bool { return c.Lag() == 60 })
	})
}

func TestLagWithReadCommittedExcludesAnOpenTransaction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		p := b.Kgo(kgo.TransactionalID("tx"))
		require.NoError(t, p.BeginTransaction())
		require.NoError(t, p.ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte("open")}).FirstErr())
		for level, want := range map[sarama.IsolationLevel]int64{sarama.ReadCommitted: 10, sarama.ReadUncommitted: 11} {
			m := b.marshaler("a")
			c := b.consumer(m, marshal.ConsumerOptions{IsolationLevel: level, CommitInterval: time.Minute}, "t")
			eventually(t, "lag", func() bool { return c.Lag() == want })
			lag, err := c.ReadLag(ctx)
			require.NoError(t, err)
			assert.Equal(t, want, lag)
			m.Terminate()
		}
		require.NoError(t, p.EndTransaction(ctx, kgo.TryAbort))
	})
}

func TestStatsCountTheMessagesBehindAnOpenTransaction(t *testing.T) {
	for name, test := range map[string]struct{ early, paused, exactlyOnce, abort bool }{
		"commit":                   {},
		"abort":                    {abort: true},
		"opened before the worker": {early: true},
		"paused":                   {paused: true},
		"exactly once":             {exactlyOnce: true},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 10)
			x := b.begin("x")
			open := func() {
				x.write("t", 0, "open")
				_, err := b.Fill("t", 0, 100, 10)
				require.NoError(t, err)
			}
			if test.early {
				open()
			}
			o := marshal.ConsumerOptions{IsolationLevel: sarama.ReadCommitted, LagInterval: time.Second, StallTimeout: 2 * time.Second}
			if test.exactlyOnce {
				o.IsolationLevel, o.ExactlyOnce = sarama.ReadUncommitted, true
			}
			m := b.marshaler("a")
			c := b.consumer(m, o, "t")
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()
			running.Go(func() {
				assert.NoError(t, c.Run(ctx, func(context.Context, *marshal.Message) error { return nil }, marshal.RunOptions{}))
			})
			eventually(t, "the stable messages", func() bool { at, _ := c.Position("t", 0); return at == 10 })
			if test.paused {
				c.Pause("t", 0)
				time.Sleep(time.Second) // for the fetch in flight
			}
			if !test.early {
				open()
			}
			time.Sleep(5 * time.Second)
			p, state := c.Stats().Partitions[0], m.State()
			assert.Equal(t, []int64{10, 111, 101, 101}, []int64{p.Position, p.End, p.Lag, p.Unfinished})
			assert.InDelta(t, 4.5, p.LagTime.Seconds(), 1.5)
			assert.Equal(t, []int64{101, 101}, []int64{state.Instances[0].Lag, state.Keys[0].Unfinished})
			lag, err := c.ReadLag(ctx)
			require.NoError(t, err)
			assert.Zero(t, lag)
			assert.Zero(t, c.Lag())
			assert.NoError(t, c.Healthy())
			assert.Zero(t, state.Keys[0].Stalled)

			x.end(kgo.TransactionEndTry(!test.abort))
			c.Resume("t", 0)
			eventually(t, "no lag", func() bool {
				p := c.Stats().Partitions[0]
				return p.End == 112 && p.Lag == 0 && p.Unfinished == 0 && p.LagTime == 0
			})
		})
	}
}

func TestStatsKnowTheEndOfAPausedPartitionThatIsPastTheLastStableOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		x := b.begin("x")
		defer x.abort()
		x.write("t", 0, "1", "2")
		b.SetOffset("t", 0, 2)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{IsolationLevel: sarama.ReadCommitted, LagInterval: time.Second}, "t")
		eventually(t, "a fetch", func() bool { return c.Stats().Fetches > 0 })
		c.Pause("t", 0)
		time.Sleep(time.Second)
		x.write("t", 0, "3")
		time.Sleep(4 * time.Second)
		p := c.Stats().Partitions[0]
		assert.Equal(t, []int64{4, 2, 2}, []int64{p.End, p.Lag, p.Unfinished})
	})
}

func TestReaderStatsCountTheMessagesBehindAnOpenTransaction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		x := b.begin("x")
		defer x.abort()
		x.write("t", 0, "1", "2")
		r := b.reader(marshal.ReaderConfig{Topic: "t", IsolationLevel: sarama.ReadCommitted})
		_, err := r.ReadMessage(within(t, patience))
		require.NoError(t, err)
		lag, err := r.ReadLag(within(t, patience))
		require.NoError(t, err)
		assert.Equal(t, []int64{0, 0, 2}, []int64{lag, r.Lag(), r.Stats().Lag})
	})
}

func TestGetCurrentLoadCountsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{}, "t", "u")
		eventually(t, "all eight partitions", func() bool { return c1.GetCurrentLoad() == 8 })
		m2 := b.marshaler("b")
		c2 := b.consumer(m2, marshal.ConsumerOptions{}, "t", "u")
		eventually(t, "each consumer to own half of the partitions", func() bool { return c1.GetCurrentLoad() == 4 && c2.GetCurrentLoad() == 4 })
		m1.Terminate()
		m2.Terminate()
		assert.Zero(t, c1.GetCurrentLoad())
		m := b.marshaler("c")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true, MaximumClaims: 1}, "t", "u")
		eventually(t, "the partitions of one topic", func() bool { return c.GetCurrentLoad() == 4 })
	})
}

func TestLagNeverBlocksOnTheNetwork(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		eventually(t, "the claim", func() bool { return claimCount(m) == 1 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze})
		began := time.Now()
		for range 1000 {
			c.Lag()
			c.GetCurrentLag()
			c.GetCurrentLoad()
			c.Terminated()
			_, _ = c.GetCurrentTopicClaims()
		}
		assert.Less(t, time.Since(began), 2*time.Second)
		short, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_, err := c.ReadLag(short)
		require.Error(t, err)
		f.Remove()
	})
}

func TestLagBecomesUnknownWhenEndOffsetRequestsKeepFailing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond, MaxWait: 100 * time.Millisecond}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 40 })
		b.refuseListOffsets("t", 2) // The response says that the other partitions end at 0.
		b.noFetches("t")
		lag := func(id int) [2]int64 { p := c.Stats().Partitions[id]; return [2]int64{p.End, p.Lag} }
		eventually(t, "the lag of partition 2 to become unknown", func() bool { return lag(2) == [2]int64{-1, -1} })
		assert.EqualValues(t, 0, lag(1)[0])
		assert.Zero(t, c.Lag(), "Lag must count only the other partitions, with the reported end offsets")
		n, err := c.ReadLag(within(t, patience))
		require.EqualError(t, err, "marshal: lag of t/2: not authorized for the topic: broker error 29 TOPIC_AUTHORIZATION_FAILED (The client is not authorized to access this topic): grant Read on topic t")
		require.ErrorIs(t, err, marshal.ErrAuthorization)
		assert.Zero(t, n)
	})
}

// A partition whose end offset cannot be requested now is left out of the sum, although it was known a moment ago.
func TestReadLagLeavesOutPartitionsWhoseRequestFailed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 10 })
		b.refuseListOffsets("t", 0)
		n, err := c.ReadLag(within(t, patience))
		require.ErrorIs(t, err, marshal.ErrAuthorization)
		assert.Zero(t, n)
		assert.EqualValues(t, 10, c.Lag())
	})
}

// endOffsetHistory records a topic's end offsets over time, so that a broker can report stale ones.
type endOffsetHistory struct {
	mu  sync.Mutex
	at  []time.Time
	end []int64
}

func (e *endOffsetHistory) note(end int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.at, e.end = append(e.at, time.Now()), append(e.end, end)
}

func (e *endOffsetHistory) forget() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.at, e.end = nil, nil
}

// old returns the end offset of one second ago.
func (e *endOffsetHistory) old() int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	i, _ := slices.BinarySearchFunc(e.at, time.Now().Add(-time.Second), time.Time.Compare)
	if i == 0 {
		return 0
	}
	return e.end[i-1]
}

// The brokers report the end offsets of one second ago, in Fetch responses (as a lagging replica does)
// and in ListOffsets responses. Meanwhile the consumer reads thousands of messages a second. Then the
// topic is re-created, and the old topic's end offsets must not be used for the new one.
func TestLagIsNeverNegativeNorMoreThanWasWritten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		var late endOffsetHistory
		stale := func(p *kmsg.FetchResponseTopicPartition) { p.HighWatermark = min(p.HighWatermark, late.old()) }
		removes := []func(){b.OnFetch("t", 0, stale), b.OnFetch("t", 1, stale)}
		b.Kfake().ControlKey(int16(kmsg.ListOffsets), func(kr kmsg.Request) (kmsg.Response, error, bool) {
			b.Kfake().KeepControl()
			req := kr.(*kmsg.ListOffsetsRequest)
			resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
			for _, rt := range req.Topics {
				if rt.Topic != "t" || slices.ContainsFunc(rt.Partitions, func(p kmsg.ListOffsetsRequestTopicPartition) bool { return p.Timestamp != -1 }) {
					return nil, nil, false
				}
				topic := kmsg.NewListOffsetsResponseTopic()
				topic.Topic = rt.Topic
				for _, rp := range rt.Partitions {
					p := kmsg.NewListOffsetsResponseTopicPartition()
					p.Partition, p.Offset = rp.Partition, late.old()
					topic.Partitions = append(topic.Partitions, p)
				}
				resp.Topics = append(resp.Topics, topic)
			}
			return resp, nil, true
		})
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond, MaxWait: 20 * time.Millisecond}, "t")
		k := collect(t, c)
		positions := func() (sum int64) {
			for p := range int32(2) {
				at, _ := c.Position("t", p)
				sum += at
			}
			return sum
		}
		sane := func(written func() int64) {
			before := positions()
			lag := c.Lag()
			require.GreaterOrEqual(t, lag, int64(0))
			require.LessOrEqual(t, lag, written()-before)
			for _, p := range c.Stats().Partitions {
				require.GreaterOrEqual(t, p.Lag, int64(-1))
				require.Equal(t, p.End < 0, p.Lag < 0, "the lag must be negative exactly when the end offset is unknown: %+v", p)
			}
		}
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		n := 0
		for begin := time.Now(); time.Since(begin) < 2*time.Second; {
			<-tick.C
			b.ProduceNumbered("t", 2, n, 25)
			n += 25
			late.note(int64(n))
			sane(func() int64 { return int64(2 * n) })
			if n%500 == 0 {
				lag, err := c.ReadLag(within(t, patience))
				require.NoError(t, err)
				require.GreaterOrEqual(t, lag, int64(0))
			}
		}
		eventually(t, "all read and committed", func() bool { return k.Count() == 2*n && positions() == int64(2*n) })
		assert.Zero(t, c.Lag())
		for _, remove := range removes {
			remove()
		}
		late.forget() // The new topic did not exist a second ago.
		require.NoError(t, b.RecreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		eventually(t, "the new topic's messages", func() bool { sane(func() int64 { return int64(2*n + 20) }); return k.Count() == 2*n+20 })
		eventually(t, "no lag", func() bool { return c.Lag() == 0 && positions() == 20 })
	})
}

func TestReadLagReportsATerminationWhileItWaitsForAnAssignment(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		result := make(chan error, 1)
		go func() {
			_, err := c.ReadLag(t.Context())
			result <- err
		}()
		time.Sleep(100 * time.Millisecond)
		assert.Error(t, m.Close(within(t, 0)), "the Leave cannot be written")
		assert.ErrorIs(t, <-result, marshal.ErrTerminated)
	})
}
