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

func TestLagCountsWhatIsHeldAndNotFinished(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 3}, "t")
		eventually(t, "of three partitions", func() bool { return c.Lag() == 30 })
		assert.EqualValues(t, 30, c.GetCurrentLag())
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 30, c.Lag(), "handed out is not finished")
		require.NoError(t, msg.Commit())
		assert.EqualValues(t, 29, c.Lag())
		c.Terminate(true)
		assert.Zero(t, c.Lag())
		_, err = c.ReadLag(within(t, patience))
		assert.ErrorIs(t, err, marshal.ErrTerminated)
	})
}

// noFetches lets all fetches of data bring nothing, and nothing else: what the coordination topic brings is fetched by another connection.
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

func TestReadLagAsksTheBrokersNow(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{LagInterval: time.Hour}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 40 })
		b.noFetches("t")
		b.ProduceNumbered("t", 4, 10, 5)
		assert.EqualValues(t, 40, c.Lag(), "as last seen")
		lag, err := c.ReadLag(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 60, lag)
		assert.EqualValues(t, 60, c.Lag(), "that is what was last seen now")

		b.refuseListOffsets("t", 2)
		_, err = c.ReadLag(ctx)
		require.ErrorContains(t, err, "t/2")
		require.NotContains(t, err.Error(), "t/1")
	})
}

func TestTheEndsOfLogsAreAskedForEachLagInterval(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 40 })
		b.noFetches("t")
		b.ProduceNumbered("t", 4, 10, 5)
		eventually(t, "news without a fetch", func() bool { return c.Lag() == 60 })
	})
}

func TestLagOfReadersOfWhatIsCommittedEndsBeforeAnOpenTransaction(t *testing.T) {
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

func TestLoadCountsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{}, "t", "u")
		eventually(t, "all", func() bool { return c1.GetCurrentLoad() == 8 })
		m2 := b.marshaler("b")
		c2 := b.consumer(m2, marshal.ConsumerOptions{}, "t", "u")
		eventually(t, "a half each", func() bool { return c1.GetCurrentLoad() == 4 && c2.GetCurrentLoad() == 4 })
		m1.Terminate()
		m2.Terminate()
		assert.Zero(t, c1.GetCurrentLoad())
		m := b.marshaler("c")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true, MaximumClaims: 1}, "t", "u")
		eventually(t, "those of one topic", func() bool { return c.GetCurrentLoad() == 4 })
	})
}

func TestLagNeverBlocksOnTheNetwork(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		eventually(t, "held", func() bool { return holds(m) == 1 })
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

func TestLagIsUnknownWhereNobodyTellsTheEndForLong(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{LagInterval: 100 * time.Millisecond, MaxWait: 100 * time.Millisecond}, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 40 })
		b.refuseListOffsets("t", 2) // the others are told to end at 0, which is not believed
		b.noFetches("t")
		lag := func(id int) [2]int64 { p := c.Stats().Partitions[id]; return [2]int64{p.End, p.Lag} }
		eventually(t, "not known any more", func() bool { return lag(2) == [2]int64{-1, -1} })
		assert.EqualValues(t, 0, lag(1)[0])
		assert.Zero(t, c.Lag(), "of the others, as they are told")
		n, err := c.ReadLag(within(t, patience))
		require.EqualError(t, err, "marshal: lag of t/2: not authorized for the topic: broker error 29 TOPIC_AUTHORIZATION_FAILED (The client is not authorized to access this topic): grant Read on topic t")
		require.ErrorIs(t, err, marshal.ErrAuthorization)
		assert.Zero(t, n)
	})
}

// What cannot be asked for now is not in the sum, although it was known a moment ago.
func TestReadLagLeavesOutWhatItCouldNotAsk(t *testing.T) {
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

// ends are the ends of a topic's logs over time, to be told late.
type ends struct {
	mu  sync.Mutex
	at  []time.Time
	end []int64
}

func (e *ends) note(end int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.at, e.end = append(e.at, time.Now()), append(e.end, end)
}

func (e *ends) forget() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.at, e.end = nil, nil
}

// old is the end as it was a second ago.
func (e *ends) old() int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	i, _ := slices.BinarySearchFunc(e.at, time.Now().Add(-time.Second), time.Time.Compare)
	if i == 0 {
		return 0
	}
	return e.end[i-1]
}

// Brokers tell the ends of the logs as they were a second ago, in answers to fetches (as a replica that is behind does) and to questions, while
// thousands of messages a second are read. Then the topic is made anew: what was the end of the old one is none of the new.
func TestLagIsNeverNegativeNorMoreThanWasWritten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		var late ends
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
				require.Equal(t, p.End < 0, p.Lag < 0, "unknown is unknown, and nothing else is negative: %+v", p)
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
		eventually(t, "all read and committed", func() bool { return k.count() == 2*n && positions() == int64(2*n) })
		assert.Zero(t, c.Lag())
		for _, remove := range removes {
			remove()
		}
		late.forget() // of the new topic nobody knew anything a second ago
		require.NoError(t, b.RecreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		eventually(t, "the new ones", func() bool { sane(func() int64 { return int64(2*n + 20) }); return k.count() == 2*n+20 })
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
