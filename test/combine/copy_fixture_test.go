package combine

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// writeMode is the way in which a worker writes one record for each message.
type writeMode string

const (
	writeExactlyOnce writeMode = "ExactlyOnce"
	writePlain       writeMode = "Emit"
	writeDeadLetters writeMode = "dead letters"
)

// copyJob describes a copy of topic t to topic out. Both are partitioned by key as Java's producer does it.
type copyJob struct {
	Way                 writeMode
	Brokers             int
	Partitions, Outputs int // the number of partitions of t, and of out
	Backlog, Message    int // bytes
	Keys                int
	Keyless             bool // the outputs have no key
	Distance            distance
}

// copyFixture is a fixture in which a worker, or franz-go, performs a copyJob through the gateway.
type copyFixture struct {
	*fixture
	copyJob
	keys [][]byte

	statsMu  sync.Mutex
	appended []time.Time // when each message was appended, by its number
	arrived  []time.Time // when its output was read, or zero
	left     int
	last     map[string]int // for each key, the number of the last output
}

// withCopyJob fills topic t, and runs f on the fake clock. Meanwhile it checks that each output arrives
// once, and in order for its key.
func withCopyJob(t *testing.T, job copyJob, f func(*testing.T, *copyFixture)) {
	bubble(t, func(t *testing.T) {
		k := testutil.NewCluster(t, testutil.WithBrokers(job.Brokers),
			testutil.WithTopic("t", int32(job.Partitions)), testutil.WithTopic("out", int32(job.Outputs)))
		c := &copyFixture{fixture: &fixture{t: t, k: k, began: time.Now(), gateway: newGateway(t, k)}, copyJob: job, last: map[string]int{}}
		c.gateway.distance = job.Distance
		c.gateway.trackFetches([]string{"t"}, false)
		c.placeLeaders("t", 0)
		c.placeLeaders("out", 0)
		for i := range job.Keys {
			c.keys = append(c.keys, []byte(distinctKey(i)))
		}
		c.append(job.Backlog / job.Message)

		ctx, cancel := context.WithCancel(bg)
		var reading sync.WaitGroup
		reading.Go(func() { c.readOutputs(ctx) })
		t.Cleanup(func() {
			cancel()
			if reading.Wait(); t.Failed() {
				t.Logf("the processes logged:\n%.3000s", c.logText())
			}
		})
		f(t, c)
	})
}

// placeLeaders spreads the partitions of a topic over the brokers, starting with the given one.
func (c *copyFixture) placeLeaders(topic string, first int32) {
	for p := range int32(len(c.k.Kfake().PartitionInfos(topic))) {
		must(c.t, c.k.Kfake().MoveTopicPartition(topic, p, (p+first)%int32(c.Brokers)))
	}
}

// append adds n messages to t. Each value starts with the message's number.
func (c *copyFixture) append(n int) {
	c.statsMu.Lock()
	first := len(c.appended)
	c.appended, c.arrived = append(c.appended, slices.Repeat([]time.Time{time.Now()}, n)...), append(c.arrived, make([]time.Time, n)...)
	c.left += n
	c.statsMu.Unlock()
	messages := make([][]testutil.Message, c.Partitions)
	for i := first; i < first+n; i++ {
		key, value := c.keys[i%c.Keys], make([]byte, c.Message)
		copy(value, fmt.Sprint(i, " "))
		p := javaPartition(key, c.Partitions)
		messages[p] = append(messages[p], testutil.Message{Key: key, Value: value})
	}
	for p, its := range messages {
		_, err := c.k.Produce("t", int32(p), its...)
		must(c.t, err)
	}
}

// feed appends messages at a rate, in bytes per second, for some time.
func (c *copyFixture) feed(rate int, lasting time.Duration) {
	const step = 100 * ms
	for range lasting / step {
		c.append(int(float64(rate) * step.Seconds() / float64(c.Message)))
		time.Sleep(step)
	}
}

// readOutputs reads the committed outputs directly from the brokers, without the gateway, until ctx ends.
func (c *copyFixture) readOutputs(ctx context.Context) {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.k.Addrs()...), kgo.Dialer(c.k.DialContext), kgo.ConsumeTopics("out"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableClientMetrics(), kgo.WithDecompressor(newDecompressor()))
	if err != nil {
		c.t.Error(err)
		return
	}
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		c.statsMu.Lock()
		fetches.EachRecord(func(r *kgo.Record) {
			number := numberIn(r)
			last, known := c.last[string(r.Key)]
			switch {
			case c.t.Failed():
			case !c.arrived[number].IsZero():
				c.t.Errorf("output %d is repeated at out/%d@%d", number, r.Partition, r.Offset)
			case r.Key != nil && known && number < last:
				c.t.Errorf("output %d comes after output %d of the same key, at out/%d@%d", number, last, r.Partition, r.Offset)
			}
			c.arrived[number], c.last[string(r.Key)], c.left = time.Now(), number, c.left-1
		})
		c.statsMu.Unlock()
	}
}

func (c *copyFixture) outputKey(key []byte) []byte {
	if c.Keyless {
		return nil
	}
	return key
}

// join starts a worker.
func (c *copyFixture) join(id string) *process {
	c.co.ExactlyOnce = c.Way == writeExactlyOnce
	if c.Way == writeDeadLetters {
		c.ro.DeadLetterTopic = "out"
	}
	return c.start(id, c.perMessage(func(m *marshal.Message) error {
		if c.Way == writeDeadLetters {
			return marshal.Permanent(errDown)
		}
		return m.Emit(marshal.Output{Topic: "out", Key: c.outputKey(m.Key), Value: m.Value})
	}))
}

// startFranzGo copies with a consumer group. It flushes after each poll, or commits a transaction every 100 ms as a
// worker does.
func (c *copyFixture) startFranzGo() {
	options := []kgo.Opt{
		kgo.SeedBrokers(c.k.Addrs()...), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DefaultProduceTopic("out"),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.DisableClientMetrics(), kgo.WithDecompressor(newDecompressor()),
		kgo.Dialer(func(_ context.Context, network, addr string) (net.Conn, error) { return c.gateway.dial(network, addr) }),
	}
	ctx, cancel := context.WithCancel(bg)
	var running sync.WaitGroup
	c.t.Cleanup(running.Wait)
	c.t.Cleanup(cancel)
	poll := func(ctx context.Context, client *kgo.Client) {
		client.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			client.Produce(bg, &kgo.Record{Key: c.outputKey(r.Key), Value: r.Value}, nil)
		})
	}
	// Errors show as missing outputs.
	if c.Way != writeExactlyOnce {
		client, err := kgo.NewClient(options...)
		must(c.t, err)
		c.initProducer(client)
		running.Go(func() {
			defer client.Close()
			for ctx.Err() == nil {
				poll(ctx, client)
				_ = client.Flush(ctx)
			}
		})
		return
	}
	session, err := kgo.NewGroupTransactSession(append(options, kgo.TransactionalID("g"))...)
	must(c.t, err)
	c.initProducer(session.Client())
	running.Go(func() {
		defer session.Close()
		for ctx.Err() == nil && session.Begin() == nil {
			open, cancel := context.WithTimeout(ctx, 100*ms)
			for open.Err() == nil {
				poll(open, session.Client())
			}
			cancel()
			_, _ = session.End(bg, kgo.TryCommit)
		}
	})
}

// initProducer gets a producer ID in advance. franz-go's writers would otherwise wait for it at a
// mutex, which stops the fake clock.
func (c *copyFixture) initProducer(client *kgo.Client) {
	_, _, err := client.ProducerID(bg)
	must(c.t, err)
}

// await waits for all outputs, and fails the test if that takes longer than limit. It returns their rate in MB/s,
// from when the first message was downloaded.
func (c *copyFixture) await(limit time.Duration) float64 {
	c.t.Helper()
	var left int
	if !within(limit, func() bool {
		c.statsMu.Lock()
		defer c.statsMu.Unlock()
		left = c.left
		return left <= 0
	}) {
		c.t.Fatalf("%d outputs are missing after %v", left, limit)
	}
	_, firstAt := c.gateway.downloaded()
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	return float64(len(c.arrived)*c.Message) / mB / slices.MaxFunc(c.arrived, time.Time.Compare).Sub(firstAt).Seconds()
}

// latency returns a quantile of the times from appending a message until its output could be read.
func (c *copyFixture) latency(quantile float64) time.Duration {
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	latencies := make([]time.Duration, len(c.arrived))
	for i, at := range c.arrived {
		latencies[i] = cmp.Or(at, time.Now()).Sub(c.appended[i])
	}
	slices.Sort(latencies)
	return latencies[int(quantile*float64(len(latencies)-1))]
}
