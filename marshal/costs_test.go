package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/statuspage"
)

var costSizes = flag.String("sizes", "", "the sizes for TestCosts, such as 100,1000,10000; it takes minutes")

// distant is the round trip to a distant cluster.
const distant = 100 * time.Millisecond

var workloads = map[string]func(*costRun){
	"consumer": consumerCosts, "offsets": offsetCosts, "seeks": seekCosts, "hooks": hookCosts, "claims": claimCosts,
	"commands": commandCosts, "topics": topicCosts, "members": memberCosts, "letters": deadLetterCosts, "reader": readerCosts,
	"forward": forwardCosts,
}

// TestCosts is the benchmark of "make costs". It is a test, because a benchmark cannot have the fake clock.
func TestCosts(t *testing.T) {
	if *costSizes == "" {
		t.Skip("run make costs")
	}
	var sizes []int
	for text := range strings.SplitSeq(*costSizes, ",") {
		size, err := strconv.Atoi(text)
		require.NoError(t, err)
		sizes = append(sizes, size)
	}
	for _, name := range slices.Sorted(maps.Keys(workloads)) {
		t.Run(name, func(t *testing.T) {
			var costs []cost
			for _, size := range sizes {
				for _, roundTrip := range []time.Duration{0, distant} {
					costs = append(costs, costsOf(t, name, size, roundTrip)...)
				}
			}
			printCosts(os.Stdout, name, sizes, costs)
		})
	}
}

func costsOf(t *testing.T, workload string, size int, roundTrip time.Duration) (costs []cost) {
	simulateSubtest(t, fmt.Sprintf("%d at %v", size, roundTrip), func(t *testing.T) {
		r := newCostRun(t, size, roundTrip)
		defer func() { costs = r.costs }()
		workloads[workload](r)
	})
	return costs
}

// errorOf drops the result of a call.
func errorOf[T any](_ T, err error) error { return err }

// fill creates topics with two messages in each partition.
func (r *costRun) fill(partitions int, topics ...string) {
	var records []*kgo.Record
	for _, topic := range topics {
		require.NoError(r.t, r.CreateTopic(topic, int32(partitions), nil))
		for i := range 2 * partitions {
			records = append(records, &kgo.Record{Topic: topic, Partition: int32(i / 2), Value: []byte("m")})
		}
	}
	producer := r.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(len(records)), kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer producer.Close()
	require.NoError(r.t, producer.ProduceSync(r.t.Context(), records...).FirstErr())
}

// start measures a new consumer until all of its partitions have started.
func (r *costRun) start(name string, m *marshal.Marshaler, o marshal.ConsumerOptions, topics ...string) (c *marshal.Consumer) {
	r.measure(name, func(ctx context.Context) (err error) {
		c, err = m.NewConsumer(topics, o)
		require.NoError(r.t, err)
		return r.awaitStarts(ctx, c)
	})
	return c
}

func (r *costRun) awaitStarts(ctx context.Context, c *marshal.Consumer) error {
	return r.await(ctx, func() bool { return len(c.Stats().Partitions) == r.size })
}

// worker returns a consumer that owns all partitions of the topic t.
func (r *costRun) worker() (*marshal.Marshaler, *marshal.Consumer) {
	r.fill(r.size, "t")
	m := r.member("a")
	return m, r.start("NewConsumer and the starts", m, marshal.ConsumerOptions{}, "t")
}

func consumerCosts(r *costRun) {
	m, c := r.worker()
	var messages []*marshal.Message
	r.inTurn("FetchMessage", func(ctx context.Context, _ int) error {
		msg, err := c.FetchMessage(ctx)
		messages = append(messages, msg)
		return err
	})
	r.measure("CommitMessages", func(ctx context.Context) error { return c.CommitMessages(ctx, messages...) })
	r.measure("Flush", c.Flush)
	r.atOnce("ReadMessage", func(ctx context.Context, _ int) error { return errorOf(c.ReadMessage(ctx)) })
	r.stateQueries(m, c)
	r.partitionQueries(m, c, func(i int) (string, int) { return "t", i })
	r.query("Pause and Resume of the topic", func() { c.Pause("t"); c.Resume("t") })
	r.measure("Terminate(false) and a restart", func(ctx context.Context) (err error) {
		require.True(r.t, c.Terminate(false))
		c, err = m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
		require.NoError(r.t, err)
		return r.awaitStarts(ctx, c)
	})
	r.measure("Close", m.Close)
}

func (r *costRun) stateQueries(m *marshal.Marshaler, c *marshal.Consumer) {
	r.measure("ReadLag", func(ctx context.Context) error { return errorOf(c.ReadLag(ctx)) })
	r.query("Lag, Stats, Topics and GetCurrentLoad", func() { _, _, _, _ = c.Lag(), c.Stats(), c.Topics(), c.GetCurrentLoad() })
	r.query("Healthy and the probes", func() {
		_, _ = m.Healthy(), c.Healthy()
		statusOf(m.LivenessHandler(), "/")
		statusOf(m.ReadinessHandler(), "/")
	})
	r.query("State and PrintState", func() { m.State(); m.PrintState() })
	r.query("Marshaler.Topics", func() { m.Topics() })
}

func statusOf(h http.Handler, path string) int {
	response := httptest.NewRecorder()
	h.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "http://localhost"+path, nil))
	return response.Code
}

// partitionQueries measures the calls that take a partition and make no request.
func (r *costRun) partitionQueries(m *marshal.Marshaler, c *marshal.Consumer, nth func(int) (string, int)) {
	forEach := func(name string, call func(topic string, partition int)) {
		r.inTurn(name, func(_ context.Context, i int) error {
			call(nth(i))
			return nil
		})
	}
	forEach("Position", func(topic string, p int) { c.Position(topic, int32(p)) })
	forEach("Pause and Resume", func(topic string, p int) { c.Pause(topic, int32(p)); c.Resume(topic, int32(p)) })
	forEach("IsClaimed and GetLastPartitionClaim", func(topic string, p int) { m.IsClaimed(topic, p); m.GetLastPartitionClaim(topic, p) })
}

func offsetCosts(r *costRun) {
	m, _ := r.worker()
	r.measure("GetPartitionOffsets", func(context.Context) error { return errorOf(m.GetPartitionOffsets("t", 1)) })
	r.atOnce("GetPartitionOffsets", func(_ context.Context, p int) error {
		o, err := m.GetPartitionOffsets("t", p)
		if err == nil && o.Latest != 2 {
			err = fmt.Errorf("wrong offsets %+v", o)
		}
		return err
	})
	r.atOnce("CommitOffsets", func(_ context.Context, p int) error { return m.CommitOffsets("t", p, 0) })
	r.atOnce("Partitions", func(context.Context, int) error {
		if n := m.Partitions("t"); n != r.size {
			return fmt.Errorf("%d partitions", n)
		}
		return nil
	})
}

func seekCosts(r *costRun) {
	m, c := r.worker()
	r.measure("Seek", func(ctx context.Context) error { return c.Seek(ctx, "t", 1, 1) })
	r.measure("SeekTime and the restarts", func(ctx context.Context) error {
		return errors.Join(c.SeekTime(ctx, "t", time.Now()), r.awaitStarts(ctx, c))
	})
	r.atOnce("Seek", func(ctx context.Context, p int) error { return c.Seek(ctx, "t", int32(p), sarama.OffsetNewest) })
	require.NoError(r.t, r.awaitStarts(r.t.Context(), c))
	r.command("seek -topic t -earliest")
	require.NoError(r.t, r.awaitStarts(r.t.Context(), c))
	m.Terminate()
	r.command("seek -topic t -latest")
}

// hookCosts measures starts in which OnAssigned continues from a stored offset.
func hookCosts(r *costRun) {
	r.fill(r.size, "t")
	start := func(name string, assigned func(context.Context, *marshal.Marshaler, *marshal.Claim) (done bool, err error)) {
		m := r.member("a")
		var loaded, failed atomic.Int64
		hook := func(ctx context.Context, claim *marshal.Claim) error {
			done, err := assigned(ctx, m, claim)
			if err != nil {
				failed.Add(1)
			} else if done {
				loaded.Add(1)
			}
			return err
		}
		r.measure(name, func(ctx context.Context) error {
			_, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{Hooks: &marshal.ClaimHooks{
				OnAssigned: hook, OnRevoked: func(context.Context, *marshal.Claim) error { return nil },
			}})
			err = errors.Join(err, r.await(ctx, func() bool { return int(loaded.Load()) >= r.size || failed.Load() > 0 }))
			if n := failed.Load(); n > 0 {
				return fmt.Errorf("%d hooks have failed", n)
			}
			return err
		})
		r.measure("Close after "+name, m.Close)
	}
	start("Peek and Progress in OnAssigned", func(ctx context.Context, m *marshal.Marshaler, claim *marshal.Claim) (bool, error) {
		return true, errors.Join(errorOf(m.Admin().Peek(ctx, "t", claim.Partition, 1)), claim.Progress(ctx, 2))
	})
	start("Seek in OnAssigned", func(ctx context.Context, m *marshal.Marshaler, claim *marshal.Claim) (bool, error) {
		if claim.Start == 1 {
			return true, nil
		}
		return false, m.Seek(ctx, "t", claim.Partition, 1)
	})
}

func claimCosts(r *costRun) {
	r.fill(r.size, "t")
	m := r.member("a")
	claims := make([]*marshal.Claim, r.size)
	claim := func(ctx context.Context, p int) (err error) {
		claims[p], err = m.Claim(ctx, "t", int32(p))
		return err
	}
	r.atOnce("Claim", claim)
	require.NotContains(r.t, claims, (*marshal.Claim)(nil))
	r.atOnce("Progress", func(ctx context.Context, p int) error { return claims[p].Progress(ctx, 1) })
	r.atOnce("Heartbeat", func(_ context.Context, p int) error { return m.Heartbeat("t", p, 2) })
	r.atOnce("Release", func(ctx context.Context, p int) error { return claims[p].Release(ctx, -1) })
	if r.size <= 1000 { // it is quadratic; see docs/scale.md
		r.inTurn("Claim", claim)
	}
}

func commandCosts(r *costRun) {
	m, _ := r.worker()
	r.adminQueries(m, "t")
	other, err := r.member("b").NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
	require.NoError(r.t, err)
	r.measure("a handover of half", func(ctx context.Context) error {
		return r.await(ctx, func() bool { return len(other.Stats().Partitions) == r.size/2 })
	})
	for _, line := range []string{
		"pause -topic t", "why -o json", "resume -topic t", "peek -topic t -partition 1 -offset 1", "skip -topic t -partition 1 -offset 0",
		"drain -client a", "undrain -client a",
	} {
		r.command(line)
	}
}

// adminQueries measures the queries about a group, in the library, on the status page and as commands.
func (r *costRun) adminQueries(m *marshal.Marshaler, topic string) {
	const group = testenv.Group
	time.Sleep(time.Second)
	r.measure("Admin.State", func(ctx context.Context) error { return errorOf(m.Admin().State(ctx, group)) })
	r.measure("Admin.StateAt", func(ctx context.Context) error { return errorOf(m.Admin().StateAt(ctx, group, time.Now())) })
	r.measure("Admin.Why", func(ctx context.Context) error { return errorOf(m.Admin().Why(ctx, group, topic, 0)) })
	r.measure("Admin.History", func(ctx context.Context) error { return errorOf(m.Admin().History(ctx, group, marshal.HistoryQuery{})) })
	r.measure("Admin.Groups and AllGroups", func(ctx context.Context) error {
		return errors.Join(errorOf(m.Admin().Groups(ctx)), errorOf(m.Admin().AllGroups(ctx)))
	})
	r.measure("the status page", func(context.Context) error {
		if code := statusOf(statuspage.New(m.Admin()), "/?data=state&group="+group); code != http.StatusOK {
			return errors.New(http.StatusText(code))
		}
		return nil
	})
	for _, line := range []string{"groups", "state", "why", "log", "verify"} {
		r.command(line)
	}
}

func topicCosts(r *costRun) {
	topics := make([]string, r.size)
	for i := range topics {
		topics[i] = "t" + strconv.Itoa(i)
	}
	r.fill(1, topics...)
	m := r.member("a")
	c := r.start("ClaimEntireTopic and the starts", m, marshal.ConsumerOptions{ClaimEntireTopic: true}, topics...)
	r.atOnce("ReadMessage", func(ctx context.Context, _ int) error { return errorOf(c.ReadMessage(ctx)) })
	r.measure("Flush", c.Flush)
	r.measure("GetCurrentTopicClaims", func(context.Context) error { return errorOf(c.GetCurrentTopicClaims()) })
	r.stateQueries(m, c)
	r.partitionQueries(m, c, func(i int) (string, int) { return topics[i], 0 })
	r.adminQueries(m, topics[0])
	r.atOnce("GetPartitionOffsets", func(_ context.Context, i int) error { return errorOf(m.GetPartitionOffsets(topics[i], 0)) })
	r.atOnce("Seek", func(ctx context.Context, i int) error { return c.Seek(ctx, topics[i], 0, 0) })
	r.measure("Close", m.Close)
	m = r.member("a")
	r.start("the starts without ClaimEntireTopic", m, marshal.ConsumerOptions{}, topics...)
	r.measure("Close without ClaimEntireTopic", m.Close)
}

// memberCosts has a member for every ten partitions. All but one are scripted, and do not report offsets.
func memberCosts(r *costRun) {
	r.fill(r.size, "t")
	m := r.member("a")
	for i := 1; i < r.size/10; i++ {
		peer := &testenv.FakeMember{Broker: r.Broker, ID: lease.InstanceID{byte(i), byte(i >> 8), 1}, TTL: lease.MaxTTL}
		peer.Join("peer"+strconv.Itoa(i), lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: int32(r.size)}}})
		var keys []lease.Key
		for p := range 10 {
			keys = append(keys, lease.Key{Topic: "t", Partition: int32(10*i + p)})
		}
		peer.Claim(keys...)
	}
	c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
	require.NoError(r.t, err)
	require.NoError(r.t, errorOf(c.ReadLag(r.t.Context())))
	r.stateQueries(m, c)
	r.adminQueries(m, "t")
	r.command("drain -client a -n")
}

// deadLetterCosts has a dead letter from each partition, in a topic with a hundredth as many partitions.
func deadLetterCosts(r *costRun) {
	r.fill(r.size, "t")
	require.NoError(r.t, r.CreateTopic("dead", int32(max(r.size/100, 1)), nil))
	c := r.start("NewConsumer and the starts", r.member("a"), marshal.ConsumerOptions{}, "t")
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	handle := func(ctx context.Context, msg *marshal.Message) error {
		if msg.Offset == 0 && !marshal.IsReplay(ctx) {
			return marshal.Permanent(fmt.Errorf("bad %c", 'a'+msg.Partition%2))
		}
		return nil
	}
	r.measure("Run", func(limit context.Context) error {
		running.Go(func() { _ = c.Run(ctx, handle, marshal.RunOptions{DeadLetterTopic: "dead"}) })
		return r.await(limit, func() bool { return c.Lag() == 0 && int(c.Stats().DeadLettered) == r.size })
	})
	r.measure("SetConcurrency and SetRateLimit", func(context.Context) error { return errors.Join(c.SetConcurrency(64), c.SetRateLimit(1e9)) })
	time.Sleep(time.Second)
	r.command("deadletters")
	r.command("replay -topic t -partition 1 -offset 0")
	if r.size <= 1000 || r.roundTrip == 0 { // these need round trips for each partition; see docs/scale.md
		r.command("deadletters -superseded")
		r.command("replay -error bad*b")
	}
	r.command("why")
	r.command("discard -all")
}

func readerCosts(r *costRun) {
	r.fill(r.size, "t")
	var reader *marshal.Reader
	r.measure("NewReader and ReadMessage", func(ctx context.Context) (err error) {
		reader, err = marshal.NewReader(marshal.ReaderConfig{Brokers: r.Addrs(), Topic: "t"}, r.options("reader")[:2]...)
		require.NoError(r.t, err)
		return errorOf(reader.ReadMessage(ctx))
	})
	r.measure("Reader.ReadLag", func(ctx context.Context) error { return errorOf(reader.ReadLag(ctx)) })
	r.measure("Reader.SetOffsetAt", func(ctx context.Context) error { return reader.SetOffsetAt(ctx, time.Now()) })
	r.measure("Reader.Close", func(context.Context) error { return reader.Close() })
}

func forwardCosts(r *costRun) {
	r.fill(r.size, "t")
	var posts atomic.Int64
	url := memnet.ServeHTTP(r.t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { posts.Add(1) }))
	r.measure("marshal forward", func(ctx context.Context) error {
		running, stop := context.WithCancel(context.WithValue(ctx, networkKey{}, linkedNetwork{r.link, memnet.Of(r.t)}))
		go func() {
			_ = r.await(running, func() bool { return int(posts.Load()) >= 2*r.size })
			stop()
		}()
		defer stop()
		if code := run(running, []string{"forward", "-brokers", r.Addrs()[0], "-group", testenv.Group, "-topic", "t", "-url", url}, io.Discard, io.Discard); code != 0 {
			return fmt.Errorf("exit code %d", code)
		}
		return ctx.Err()
	})
}
