package test

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

const watchInterval = 10 * time.Second // the default

// isolationEnv is a cluster of three brokers, of which broker 0 will lose its controller. That broker leads t/0,
// which has 10 messages. Broker 1 leads the group's partition of the coordination topic, and out/0.
type isolationEnv struct {
	*testEnv
	bootstrap string // the only address that clients are given
	fenced    bool
}

// inEachIsolation runs a test for each way in which a client can depend on broker 0.
func inEachIsolation(t *testing.T, test func(*testing.T, *isolationEnv)) {
	simulateSubtest(t, "fenced", func(t *testing.T) { test(t, newIsolationEnv(t, "")) })
	simulateSubtest(t, "without topic IDs", func(t *testing.T) { test(t, newIsolationEnv(t, "2.7")) })
	simulateSubtest(t, "behind a bootstrap name", func(t *testing.T) {
		e := newIsolationEnv(t, "")
		memnet.Of(t).Redirect("bootstrap:9092", e.bootstrap)
		e.bootstrap = "bootstrap:9092"
		test(t, e)
	})
	simulateSubtest(t, "still listed and without topic IDs", func(t *testing.T) {
		e := newIsolationEnv(t, "2.7")
		e.fenced = false
		test(t, e)
	})
}

func newIsolationEnv(t *testing.T, version string) *isolationEnv {
	b := newEnvWith(t, testutil.WithBrokers(3), testutil.WithKafkaVersion(version),
		testutil.WithTopic(marshal.MarshalTopic, lease.Shards), testutil.WithTopic("out", 1))
	b.CreateFilled("t", 10)
	e := &isolationEnv{testEnv: b, bootstrap: b.Addrs()[0], fenced: true}
	e.moveLeader("t", 0, 0)
	e.moveLeader("out", 0, 1)
	e.moveLeader(marshal.MarshalTopic, lease.ShardOf(testGroup), 1)
	return e
}

func (e *isolationEnv) moveLeader(topic string, partition, to int32) {
	require.NoError(e.t, e.Kfake().MoveTopicPartition(topic, partition, to))
}

func (e *isolationEnv) isolate() *testenv.IsolatedBroker {
	isolated := testenv.Isolate(e.t, e.Cluster, 0)
	if e.fenced {
		isolated.Fence()
	}
	return isolated
}

// join starts a member that has the default lease, and gets its metadata from the bootstrap address.
func (e *isolationEnv) join(client string) *marshal.Marshaler {
	m, err := marshal.NewMarshaler(client, testGroup, []string{e.bootstrap}, e.network(), marshal.WithLogger(testutil.Logger(e.t)))
	require.NoError(e.t, err)
	e.t.Cleanup(m.Terminate)
	return m
}

func (e *isolationEnv) consume(m *marshal.Marshaler, o marshal.ConsumerOptions, topics ...string) *marshal.Consumer {
	c, err := m.NewConsumer(topics, o)
	require.NoError(e.t, err)
	return c
}

func (e *isolationEnv) openReader(config marshal.ReaderConfig) *marshal.Reader {
	config.Brokers, config.Topic = []string{e.bootstrap}, "t"
	r, err := marshal.NewReader(config, e.network(), marshal.WithLogger(testutil.Logger(e.t)))
	require.NoError(e.t, err)
	e.t.Cleanup(func() { assert.NoError(e.t, r.Close()) })
	return r
}

// emit runs a worker that emits the offsets of t in order, until stop is called.
func (e *isolationEnv) emit(m *marshal.Marshaler, o marshal.ConsumerOptions) (stop func()) {
	c, done := e.consume(m, o, "t"), make(chan struct{})
	ctx, cancel := context.WithCancel(e.t.Context())
	go func() {
		defer close(done)
		_ = c.Run(ctx, emitOffset, marshal.RunOptions{Order: marshal.OrderByPartition})
	}()
	stop = func() {
		cancel()
		<-done
		m.Terminate()
	}
	e.t.Cleanup(stop)
	return stop
}

// advanceGroup isolates broker 0, and then lets the group reach offset 20 on the new leader.
func (e *isolationEnv) advanceGroup(run func(*marshal.Marshaler) (stop func())) *testenv.IsolatedBroker {
	isolated := e.isolate()
	e.ProduceNumbered("t", 1, 10, 10)
	healthy := *e
	healthy.bootstrap = e.Addrs()[1]
	stop := run(healthy.join("earlier"))
	e.WaitCommitted("t", 0, 20)
	stop()
	return isolated
}

func (e *isolationEnv) readAll(m *marshal.Marshaler) (stop func()) {
	collect(e.t, e.consume(m, marshal.ConsumerOptions{}, "t"))
	return m.Terminate
}

func TestRunningClientsLeaveABrokerThatHasLostItsController(t *testing.T) {
	inEachIsolation(t, func(t *testing.T, e *isolationEnv) {
		e.CreateFilled("u", 0)
		e.moveLeader("u", 0, 0)
		m, r := e.join("a"), e.openReader(marshal.ReaderConfig{})
		first := collect(t, e.consume(m, marshal.ConsumerOptions{}, "t"))
		second := collect(t, e.consume(m, marshal.ConsumerOptions{}, "u")) // it shares the first one's client
		expectOffsets(t, r, 0, 10)
		time.Sleep(time.Second)

		e.isolate()
		e.ProduceNumbered("t", 1, 10, 10)
		e.ProduceNumbered("u", 1, 0, 10)
		time.Sleep(watchInterval + time.Second)
		assert.Equal(t, upTo(20), first.Offsets("t", 0))
		assert.Equal(t, upTo(10), second.Offsets("u", 0))
		assert.EqualValues(t, 10, r.Lag())
		expectOffsets(t, r, 10, 20)
	})
}

func TestWorkerThatStartsAtAnIsolatedBrokerKeepsTheOffset(t *testing.T) {
	for name, o := range map[string]marshal.ConsumerOptions{
		"ResetToEarliest": {}, "ResetToLatest": {OnOutOfRange: marshal.ResetToLatest}, "FailOutOfRange": {OnOutOfRange: marshal.FailOutOfRange},
	} {
		t.Run(name, func(t *testing.T) {
			inEachIsolation(t, func(t *testing.T, e *isolationEnv) {
				e.advanceGroup(e.readAll)
				e.ProduceNumbered("t", 1, 20, 2)
				k, failures := readAll(t, e.consume(e.join("a"), o, "t"))
				time.Sleep(watchInterval / 2)
				assert.Equal(t, []int64{20, 21}, k.Offsets("t", 0))
				assert.Zero(t, failures.count())
			})
		})
	}
}

func TestExactlyOnceRepeatsNothingAfterAStartAtAnIsolatedBroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "")
		isolated := e.advanceGroup(func(m *marshal.Marshaler) func() { return e.emit(m, once) })
		e.ProduceNumbered("t", 1, 20, 2)
		e.emit(e.join("a"), once)
		time.Sleep(watchInterval / 2)
		isolated.Repair()
		assert.Equal(t, upTo(22), e.committedOutputs())
	})
}

func TestReaderThatStartsAtAnIsolatedBrokerKeepsItsOffset(t *testing.T) {
	inEachIsolation(t, func(t *testing.T, e *isolationEnv) {
		e.isolate()
		e.ProduceNumbered("t", 1, 10, 10)
		r := e.openReader(marshal.ReaderConfig{})
		require.NoError(t, r.SetOffset(15))
		expectOffsets(t, r, 15, 20)
	})
}

func TestSeekThroughAnIsolatedBrokerFindsTheRealEnd(t *testing.T) {
	for name, seek := range map[string]func(context.Context, *marshal.Consumer) error{
		"to the end":   func(ctx context.Context, c *marshal.Consumer) error { return c.Seek(ctx, "t", 0, sarama.OffsetNewest) },
		"to an offset": func(ctx context.Context, c *marshal.Consumer) error { return c.Seek(ctx, "t", 0, 20) },
		"to a time":    func(ctx context.Context, c *marshal.Consumer) error { return c.SeekTime(ctx, "t", time.Now()) },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			e := newIsolationEnv(t, "")
			e.isolate()
			e.ProduceNumbered("t", 1, 10, 10)
			time.Sleep(time.Second)
			require.NoError(t, seek(t.Context(), e.consume(e.join("a"), marshal.ConsumerOptions{}, "t")))
			e.WaitCommitted("t", 0, 20)
		})
	}
	for name, seek := range map[string]func(context.Context, *marshal.Reader) error{
		"Reader to the end": func(_ context.Context, r *marshal.Reader) error { return r.SetOffset(marshal.LastOffset) },
		"Reader to a time":  func(ctx context.Context, r *marshal.Reader) error { return r.SetOffsetAt(ctx, time.Now()) },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			e := newIsolationEnv(t, "")
			e.isolate()
			e.ProduceNumbered("t", 1, 10, 10)
			time.Sleep(time.Second)
			r := e.openReader(marshal.ReaderConfig{})
			require.NoError(t, seek(t.Context(), r))
			e.ProduceNumbered("t", 1, 20, 1)
			expectOffsets(t, r, 20, 21)
		})
	}
}

func TestNewGroupThatStartsAtAnIsolatedBrokerFindsTheRealEnd(t *testing.T) {
	for _, start := range []string{"StartLatest", "StartAt"} {
		simulateSubtest(t, start, func(t *testing.T) {
			e := newIsolationEnv(t, "")
			e.isolate()
			e.ProduceNumbered("t", 1, 10, 10)
			time.Sleep(time.Second)
			o := marshal.ConsumerOptions{StartOffset: marshal.StartLatest}
			if start == "StartAt" {
				o.StartOffset = marshal.StartAt(time.Now())
			}
			k := collect(t, e.consume(e.join("a"), o, "t"))
			time.Sleep(time.Second)
			e.ProduceNumbered("t", 1, 20, 1)
			time.Sleep(time.Second)
			assert.Equal(t, []int64{20}, k.Offsets("t", 0))
		})
	}
}

// The isolated broker names either itself, and then does not respond, or a former leader that refuses at once.
func TestOutputsAndHeartbeatsFindALeaderThatAnIsolatedBrokerDoesNotKnow(t *testing.T) {
	for topic, partition := range map[string]int32{"out": 0, marshal.MarshalTopic: lease.ShardOf(testGroup)} {
		for _, former := range []int32{0, 2} {
			simulateSubtest(t, fmt.Sprint(topic, " was at broker ", former), func(t *testing.T) {
				e := newIsolationEnv(t, "2.8") // later brokers name the new leader when they refuse
				e.moveLeader("t", 0, 1)
				e.moveLeader(topic, partition, former)
				e.isolate()
				e.moveLeader(topic, partition, 1)
				e.emit(e.join("a"), marshal.ConsumerOptions{WatchInterval: time.Hour})
				e.WaitCommitted("t", 0, 10)
			})
		}
	}
}

func TestTopicsThatAnIsolatedBrokerDoesNotKnowAreFound(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "")
		named := collect(t, e.consume(e.join("a"), marshal.ConsumerOptions{}, "named"))
		matched := collect(t, e.consume(e.join("b"), marshal.ConsumerOptions{TopicPattern: regexp.MustCompile("^matched")}))
		isolated := e.isolate()
		e.CreateFilled("named", 5)
		e.CreateFilled("matched", 5)
		isolated.MoveLeaders()
		time.Sleep(2 * watchInterval)
		assert.Equal(t, upTo(5), named.Offsets("named", 0))
		assert.Equal(t, upTo(5), matched.Offsets("matched", 0))
	})
}

func TestTopicThatAnIsolatedBrokerStillServesIsFoundToBeRecreated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "")
		k := collect(t, e.consume(e.join("a"), marshal.ConsumerOptions{}, "t"))
		e.WaitCommitted("t", 0, 10)
		isolated := e.isolate()
		require.NoError(t, e.RecreateTopic("t", 1, nil))
		isolated.MoveLeaders()
		e.ProduceNumbered("t", 1, 0, 5)
		time.Sleep(2 * watchInterval)
		assert.Equal(t, slices.Concat(upTo(10), upTo(5)), k.Offsets("t", 0))
	})
}

// The isolated broker is this worker's only source for the deleted topic's ID. The group has never seen it.
func TestWorkerThatStartsAtAnIsolatedBrokerDoesNotReadADeletedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "")
		isolated := e.isolate()
		require.NoError(t, e.RecreateTopic("t", 1, nil))
		isolated.MoveLeaders()
		e.ProduceNumbered("t", 1, 0, 5)
		e.bootstrap = e.Addrs()[1]
		stop := e.readAll(e.join("earlier"))
		e.WaitCommitted("t", 0, 5)
		stop()

		e.bootstrap = e.Addrs()[0]
		e.ProduceNumbered("t", 1, 5, 1)
		k := collect(t, e.consume(e.join("a"), marshal.ConsumerOptions{}, "t"))
		time.Sleep(2 * watchInterval)
		assert.Equal(t, []int64{5}, k.Offsets("t", 0))
	})
}

func TestViewOfAnIsolatedBrokerUndoesNothing(t *testing.T) {
	inEachIsolation(t, func(t *testing.T, e *isolationEnv) {
		e.CreateFilled("recreated", 0)
		e.moveLeader("recreated", 0, 0) // so that the old topic has the higher epoch
		e.moveLeader("recreated", 0, 0)
		isolated := testenv.Isolate(t, e.Cluster, 0)
		added, _, err := e.Kfake().AddNode(3, 0)
		require.NoError(t, err)
		require.NoError(t, e.Kfake().DeleteTopic("recreated"))
		require.NoError(t, e.CreateTopic("recreated", 1, nil))
		require.NoError(t, e.CreateTopic("created", 1, nil))
		for _, topic := range []string{"created", "recreated"} {
			e.moveLeader(topic, 0, 2)
		}
		e.moveLeader("t", 0, added)
		e.moveLeader(marshal.MarshalTopic, lease.ShardOf(testGroup), 1)

		e.bootstrap = e.Addrs()[1]
		m := e.join("a")
		k := collect(t, e.consume(m, marshal.ConsumerOptions{WatchInterval: time.Second}, "t", "created", "recreated"))
		e.WaitCommitted("t", 0, 10)
		before, events := epochs(m), listen(t, m)
		// The worker has to turn to broker 0 for a second view.
		asked := e.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{0}, Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayRequests, Delay: 1})
		refused := e.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{2, added}, Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.Cut})
		require.NoError(t, asked.Wait(within(t, patience), 2))
		refused.Remove()
		if e.fenced {
			isolated.Fence()
		}
		for n := range 7 { // longer than any view is taken for stale
			time.Sleep(10 * time.Second)
			for _, topic := range []string{"created", "recreated"} {
				e.ProduceNumbered(topic, 1, n, 1)
				time.Sleep(100 * time.Millisecond)
				require.Equal(t, upTo(int64(n+1)), k.Offsets(topic, 0))
			}
		}
		assert.Equal(t, upTo(10), k.Offsets("t", 0))
		assert.Equal(t, before, epochs(m))
		assert.Empty(t, events.Of(marshal.TopicChanged, marshal.PartitionFailed, marshal.ClaimLost))
	})
}

func TestSecondViewCostsOneConnection(t *testing.T) {
	for _, c := range []struct {
		brokers   int
		roundTrip time.Duration
		interval  time.Duration
		dials     int
	}{{1, 0, 0, 0}, {3, 0, 0, 1}, {50, 0, 0, 1}, {50, 150 * time.Millisecond, 0, 1}, {3, 0, 90 * time.Second, 1}} {
		simulateSubtest(t, fmt.Sprintf("%+v", c), func(t *testing.T) {
			b := newReaderEnv(t, 1, testutil.WithBrokers(c.brokers))
			require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, 0))
			config := marshal.ReaderConfig{Brokers: b.Addrs()[:1], Topic: "t", WatchInterval: c.interval, MaxWait: 5 * time.Second}
			r, err := marshal.NewReader(config, marshal.WithSaramaConfig(b.NewLink(testenv.Gigabit, c.roundTrip).Config("a")))
			require.NoError(t, err)
			defer r.Close()
			expectOffsets(t, r, 0, 1)
			time.Sleep(3 * time.Second)
			before := memnet.Of(t).Dials()
			time.Sleep(10 * time.Minute)
			assert.Equal(t, c.dials, memnet.Of(t).Dials()-before)
		})
	}
}

func TestOffsetIsResetAlthoughNoSecondBrokerResponds(t *testing.T) {
	for _, effect := range []testutil.Effect{testutil.Cut, testutil.Drop} {
		simulateSubtest(t, effect.String(), func(t *testing.T) {
			e := newIsolationEnv(t, "")
			e.Faults().Add(testutil.Fault{Nodes: []int32{1, 2}, Keys: []kmsg.Key{kmsg.Metadata}, Do: effect})
			r := e.openReader(marshal.ReaderConfig{})
			require.NoError(t, r.SetOffset(15))
			expectReadError(t, r, marshal.ErrOffsetOutOfRange)

			began := time.Now()
			require.NoError(t, r.SetOffset(marshal.LastOffset))
			assert.Zero(t, time.Since(began), "the client waits only once for each broker")

			before := memnet.Of(t).Dials()
			time.Sleep(10 * time.Minute)
			assert.Less(t, memnet.Of(t).Dials()-before, 30, "it dials them more and more rarely")
		})
	}
}

// slowBystanders delays the metadata of brokers 1 and 2.
func (e *isolationEnv) slowBystanders(d time.Duration) *testutil.ActiveFault {
	return e.Faults().Add(testutil.Fault{Nodes: []int32{1, 2}, Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayAnswers, Delay: d})
}

func TestStartLatestKeepsWhatIsWrittenWhileASecondBrokerIsAsked(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "")
		e.AddPartitions("t", 2)
		e.moveLeader("t", 1, 0)
		m := e.join("a")
		_, err := m.GetPartitionOffsets("t", 0) // it connects to the coordinator before that gets slow
		require.NoError(t, err)
		e.slowBystanders(800 * time.Millisecond)
		k := collect(t, e.consume(m, marshal.ConsumerOptions{StartOffset: marshal.StartLatest, ClaimEntireTopic: true}, "t"))
		time.Sleep(500 * time.Millisecond)
		e.ProduceNumbered("t", 1, 10, 1)
		e.moveLeader("t", 1, 1) // an election of another partition
		m.Partitions("t")
		time.Sleep(10 * time.Second)
		assert.Equal(t, []int64{10}, k.Offsets("t", 0))
	})
}

// Without topic IDs, only an offset that stays out of range reveals a re-created topic.
func TestRewindStandsIfTheLogGrowsWhileASecondBrokerIsAsked(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "2.7")
		r := e.openReader(marshal.ReaderConfig{WatchInterval: time.Hour, RetryBackoffMax: 100 * time.Millisecond})
		expectOffsets(t, r, 0, 10)
		e.slowBystanders(1900 * time.Millisecond)
		require.NoError(t, e.RecreateTopic("t", 1, nil))
		e.moveLeader("t", 0, 0)
		time.Sleep(4500 * time.Millisecond) // the rewind has been decided, and waits for the second broker
		e.ProduceNumbered("t", 1, 0, 11)
		time.Sleep(5 * time.Second)
		expectOffsets(t, r, 0, 11)
	})
}

// The owner reads on while Seek waits for a broker that has just died.
func TestSeekToTheEndRewindsNothingWhileASecondBrokerIsAsked(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newIsolationEnv(t, "")
		c := e.consume(e.join("a"), marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		e.WaitCommitted("t", 0, 10)
		slow := e.slowBystanders(time.Second)
		produced := time.AfterFunc(500*time.Millisecond, func() { e.ProduceNumbered("t", 1, 10, 10) })
		require.NoError(t, c.Seek(within(t, patience), "t", 0, sarama.OffsetNewest))
		require.False(t, produced.Stop(), "the seek must have waited")
		slow.Remove()
		time.Sleep(5 * time.Second)
		assert.Equal(t, upTo(20), k.Offsets("t", 0))
	})
}
