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

// writing is a way to write one record for each message.
type writing string

const (
	writeOnce    writing = "ExactlyOnce"
	writePlain   writing = "Emit"
	writeLetters writing = "dead letters"
)

// copyJob describes a copy of topic t to topic out. Both are partitioned by key as Java's producer does it.
type copyJob struct {
	Way                 writing
	Brokers             int
	Partitions, Outputs int // of t and of out
	Backlog, Message    int // bytes
	Keys                int
	Keyless             bool // the outputs have no key
	Distance            distance
}

// copying is a scene in which a worker, or franz-go, carries out a copyJob through the gateway.
type copying struct {
	*scene
	copyJob
	keys [][]byte

	tally    sync.Mutex
	appended []time.Time // of each message, by its number
	arrived  []time.Time // of its output, or zero
	left     int
	last     map[string]int // for each key, the number of the last output
}

// playCopy fills the topic, and runs f on the fake clock. Meanwhile it checks that each output comes once, in the
// order of its key.
func playCopy(t *testing.T, job copyJob, f func(*testing.T, *copying)) {
	bubble(t, func(t *testing.T) {
		k := testutil.NewCluster(t, testutil.WithBrokers(job.Brokers),
			testutil.WithTopic("t", int32(job.Partitions)), testutil.WithTopic("out", int32(job.Outputs)))
		c := &copying{scene: &scene{t: t, k: k, began: time.Now(), gateway: newGateway(t, k)}, copyJob: job, last: map[string]int{}}
		c.gateway.distance = job.Distance
		c.gateway.follow([]string{"t"}, false)
		c.placeLeaders("t", 0)
		c.placeLeaders("out", 0)
		for i := range job.Keys {
			c.keys = append(c.keys, []byte(distinct(i)))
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
func (c *copying) placeLeaders(topic string, first int32) {
	for p := range int32(len(c.k.Kfake().PartitionInfos(topic))) {
		must(c.t, c.k.Kfake().MoveTopicPartition(topic, p, (p+first)%int32(c.Brokers)))
	}
}

// append adds n messages to t. Each value starts with the message's number.
func (c *copying) append(n int) {
	c.tally.Lock()
	first := len(c.appended)
	c.appended, c.arrived = append(c.appended, slices.Repeat([]time.Time{time.Now()}, n)...), append(c.arrived, make([]time.Time, n)...)
	c.left += n
	c.tally.Unlock()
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
func (c *copying) feed(rate int, lasting time.Duration) {
	const step = 100 * ms
	for range lasting / step {
		c.append(int(float64(rate) * step.Seconds() / float64(c.Message)))
		time.Sleep(step)
	}
}

// readOutputs reads the committed outputs beside the brokers, until ctx ends.
func (c *copying) readOutputs(ctx context.Context) {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.k.Addrs()...), kgo.Dialer(c.k.DialContext), kgo.ConsumeTopics("out"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableClientMetrics(), kgo.WithDecompressor(newDecompressor()))
	if err != nil {
		c.t.Error(err)
		return
	}
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		c.tally.Lock()
		fetches.EachRecord(func(r *kgo.Record) {
			number := numberIn(r)
			last, known := c.last[string(r.Key)]
			switch {
			case c.t.Failed():
			case !c.arrived[number].IsZero():
				c.t.Errorf("output %d is repeated at out/%d@%d", number, r.Partition, r.Offset)
			case r.Key != nil && known && number < last:
				c.t.Errorf("output %d follows %d of its key at out/%d@%d", number, last, r.Partition, r.Offset)
			}
			c.arrived[number], c.last[string(r.Key)], c.left = time.Now(), number, c.left-1
		})
		c.tally.Unlock()
	}
}

func (c *copying) outputKey(key []byte) []byte {
	if c.Keyless {
		return nil
	}
	return key
}

// join starts a worker.
func (c *copying) join(id string) *process {
	c.co.ExactlyOnce = c.Way == writeOnce
	if c.Way == writeLetters {
		c.ro.DeadLetterTopic = "out"
	}
	return c.start(id, c.each(func(m *marshal.Message) error {
		if c.Way == writeLetters {
			return marshal.Permanent(errDown)
		}
		return m.Emit(marshal.Output{Topic: "out", Key: c.outputKey(m.Key), Value: m.Value})
	}))
}

// startFranzGo copies with a consumer group. It flushes after each poll, or commits a transaction every 100 ms as a
// worker does.
func (c *copying) startFranzGo() {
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
	if c.Way != writeOnce {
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

// initProducer gets a producer ID ahead. franz-go's writers would otherwise wait for it at a mutex, which stops the
// fake clock.
func (c *copying) initProducer(client *kgo.Client) {
	_, _, err := client.ProducerID(bg)
	must(c.t, err)
}

// await waits for all outputs, and fails the test if that takes longer than limit. It returns their rate in MB/s,
// from when the first message was downloaded.
func (c *copying) await(limit time.Duration) float64 {
	c.t.Helper()
	var left int
	if !within(limit, func() bool {
		c.tally.Lock()
		defer c.tally.Unlock()
		left = c.left
		return left <= 0
	}) {
		c.t.Fatalf("%d outputs are missing after %v", left, limit)
	}
	_, firstAt := c.gateway.downloaded()
	c.tally.Lock()
	defer c.tally.Unlock()
	return float64(len(c.arrived)*c.Message) / mB / slices.MaxFunc(c.arrived, time.Time.Compare).Sub(firstAt).Seconds()
}

// latency returns a quantile of the times from appending a message until its output could be read.
func (c *copying) latency(quantile float64) time.Duration {
	c.tally.Lock()
	defer c.tally.Unlock()
	latencies := make([]time.Duration, len(c.arrived))
	for i, at := range c.arrived {
		latencies[i] = cmp.Or(at, time.Now()).Sub(c.appended[i])
	}
	slices.Sort(latencies)
	return latencies[int(quantile*float64(len(latencies)-1))]
}
