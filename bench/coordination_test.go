package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// This file measures the coordination traffic in docs/scale.md. It is a test because only a test can
// have a fake clock. It uses nothing else in this package, so go test -overlay can add it to a release.

var (
	fleetSizes = flag.String("workers", "", "TestCoordinationCost: the sizes of the fleets, with commas; empty: a brief check")
	fleetSpan  = flag.Duration("span", 10*time.Minute, "with -workers: the simulated time to measure")
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

const (
	partitionsPerWorker = 3
	dataBroker          = 1 // leads the application's topics; broker 0 leads the coordination topic
)

// fleetSetup describes the group that one row of the results table measures. A zero field selects a default.
type fleetSetup struct {
	name          string
	franz         bool
	commit, lease time.Duration
	topics        int // coordination topics, each with a group of its own
	exactlyOnce   bool
	rate          int  // messages a second in each partition
	failing       bool // a tenth of the keys always fail
}

var fleetSetups = []fleetSetup{
	{name: "default"},
	{name: "franz", franz: true, commit: 5 * time.Second},
	{name: "franz-1s", franz: true, commit: time.Second},
	{name: "5s", commit: 5 * time.Second},
	{name: "5s-lease", commit: 5 * time.Second, lease: 30 * time.Second},
	{name: "two-topics", topics: 2},
	{name: "once", exactlyOnce: true, rate: 10},
	{name: "failing", failing: true, rate: 100},
	{name: "failing-5s-lease", failing: true, rate: 100, commit: 5 * time.Second, lease: 30 * time.Second},
}

func TestCoordinationCost(t *testing.T) {
	sizes, setups, span := *fleetSizes, fleetSetups, *fleetSpan
	if sizes == "" {
		sizes, setups, span = "2", setups[:2], 10*time.Second
	}
	fmt.Println("| Setup | Workers | Sent, GB a month | Received | Both | Records/s | Disk, MB a week |")
	for size := range strings.SplitSeq(sizes, ",") {
		workers, err := strconv.Atoi(size)
		require.NoError(t, err)
		for _, setup := range setups {
			setup.topics, setup.rate = cmp.Or(setup.topics, 1), cmp.Or(setup.rate, 1)
			memnet.SimulateSubtest(t, setup.name+"/"+size, func(t *testing.T) {
				f := &meteredFleet{fleetSetup: setup, t: t, cluster: testutil.NewCluster(t, testutil.WithBrokers(2))}
				f.start(workers)
				f.measure(workers, span)
			})
		}
	}
}

// meteredFleet is a set of busy workers whose connections count their coordination traffic.
type meteredFleet struct {
	fleetSetup
	t       *testing.T
	cluster *testutil.Cluster
	running sync.WaitGroup

	sent, received, handled atomic.Int64
}

// start returns once the fleet has settled.
func (f *meteredFleet) start(workers int) {
	require.Zero(f.t, workers%f.topics, "the groups must be of equal size")
	partitions := int32(workers / f.topics * partitionsPerWorker)
	f.createTopic("outputs", 1, dataBroker)
	for group := range f.topics {
		f.createTopic(fleetCoordination(group), 32, 0)
		f.createTopic(fleetInput(group), partitions, dataBroker)
	}
	random := rand.New(rand.NewPCG(1, 1))
	for i := range workers {
		// Stagger the starts, because synchronized workers would get several records in one fetch response.
		time.Sleep(time.Duration(random.Int64N(int64(10*time.Second) / int64(workers))))
		if id := fmt.Sprintf("worker-%03d", i); f.franz {
			f.startFranz(id)
		} else {
			f.startMarshal(id, i%f.topics)
		}
	}
	producer := f.franzClient(kgo.Dialer(f.cluster.DialContext), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite())
	f.running.Go(func() { f.produce(producer, partitions, random) })
	f.t.Cleanup(f.running.Wait)
	time.Sleep(time.Minute)
}

func fleetInput(group int) string        { return fmt.Sprint("orders", group) }
func fleetCoordination(group int) string { return fmt.Sprint("marshal-", group) }

func (f *meteredFleet) createTopic(name string, partitions, leader int32) {
	require.NoError(f.t, f.cluster.CreateTopic(name, partitions, map[string]string{"message.timestamp.type": "LogAppendTime"}))
	for p := range partitions {
		require.NoError(f.t, f.cluster.Kfake().MoveTopicPartition(name, p, leader))
	}
}

// produce writes to every partition, up to ten times a second, until the test ends.
func (f *meteredFleet) produce(producer *kgo.Client, partitions int32, random *rand.Rand) {
	ctx, rounds := f.t.Context(), min(f.rate, 10)
	for tick := time.Tick(time.Second / time.Duration(rounds)); ctx.Err() == nil; <-tick {
		for group := range f.topics {
			for i := range partitions * int32(f.rate/rounds) {
				key := []byte{byte(random.IntN(10)), byte(random.IntN(100))}
				producer.Produce(ctx, &kgo.Record{Topic: fleetInput(group), Partition: i % partitions, Key: key}, nil)
			}
		}
	}
}

func (f *meteredFleet) startMarshal(id string, group int) {
	config := sarama.NewConfig()
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, f
	m, err := marshal.NewMarshaler(id, fmt.Sprint("billing", group), f.cluster.Addrs(), marshal.WithSaramaConfig(config),
		marshal.WithTopic(fleetCoordination(group)), marshal.WithLease(f.lease, f.lease/5), marshal.WithSlog(slog.New(slog.DiscardHandler)))
	require.NoError(f.t, err)
	c, err := m.NewConsumer([]string{fleetInput(group)}, marshal.ConsumerOptions{CommitInterval: f.commit, ExactlyOnce: f.exactlyOnce})
	require.NoError(f.t, err)
	f.running.Go(func() {
		defer m.Terminate()
		if err := c.Run(f.t.Context(), f.handle, marshal.RunOptions{}); f.t.Context().Err() == nil {
			f.t.Errorf("%s stopped: %v", id, err)
		}
	})
}

func (f *meteredFleet) handle(_ context.Context, m *marshal.Message) error {
	if f.failing && m.Key[0] == 0 {
		return errors.New("this key fails")
	}
	f.handled.Add(1)
	if f.exactlyOnce {
		return m.Emit(marshal.Output{Topic: "outputs", Key: m.Key})
	}
	return nil
}

func (f *meteredFleet) startFranz(id string) {
	client := f.franzClient(kgo.Dialer(f.dialContext), kgo.ClientID(id), kgo.ConsumerGroup("billing0"),
		kgo.ConsumeTopics(fleetInput(0)), kgo.DisableAutoCommit(), kgo.DisableClientMetrics())
	ctx := f.t.Context()
	f.running.Go(func() {
		time.Sleep(40 * time.Second) // a commit during a rebalance waits for a mutex, which stops the fake clock
		for tick := time.Tick(f.commit); ctx.Err() == nil; <-tick {
			if err := client.CommitUncommittedOffsets(ctx); err != nil && ctx.Err() == nil {
				f.t.Errorf("%s cannot commit: %v", id, err)
			}
		}
	})
	f.running.Go(func() {
		for ctx.Err() == nil {
			f.handled.Add(int64(client.PollFetches(ctx).NumRecords()))
		}
	})
}

func (f *meteredFleet) franzClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(f.cluster.Addrs()...))...)
	require.NoError(f.t, err)
	f.t.Cleanup(client.Close)
	return client
}

// measure lets the workers run for the given duration, and prints their coordination traffic as one row
// of the results table.
func (f *meteredFleet) measure(workers int, span time.Duration) {
	f.sent.Store(0)
	f.received.Store(0)
	f.handled.Store(0)
	oldRecords, oldBytes := f.stored()
	time.Sleep(span)
	records, bytes := f.stored()

	const day = 24 * time.Hour
	per := func(d time.Duration, n int64) float64 { return float64(n) * d.Seconds() / span.Seconds() }
	sent, received := per(30*day, f.sent.Load())/1e9, per(30*day, f.received.Load())/1e9
	fmt.Printf("| %s | %d | %.2f | %.2f | %.2f | %.1f | %.0f |\n", f.name, workers, sent, received, sent+received,
		per(time.Second, records-oldRecords), per(7*day, bytes-oldBytes)/1e6)

	rate := float64(workers * partitionsPerWorker * f.rate)
	if f.failing {
		rate *= 0.9
	}
	require.InEpsilon(f.t, rate, per(time.Second, f.handled.Load()), 0.05, "the workers must keep up")
	require.Greater(f.t, f.received.Load(), (bytes-oldBytes)*int64(workers/f.topics), "each worker must download its group's records")
}

// stored returns the size of one replica of the coordination topics.
func (f *meteredFleet) stored() (records, bytes int64) {
	for group := range f.topics {
		for _, p := range f.cluster.Kfake().PartitionInfos(fleetCoordination(group)) {
			records, bytes = records+p.HighWatermark, bytes+p.NumBytes
		}
	}
	return records, bytes
}

// Dial implements sarama's Net.Proxy.Dialer.
func (f *meteredFleet) Dial(network, addr string) (net.Conn, error) {
	return f.dialContext(context.Background(), network, addr)
}

func (f *meteredFleet) dialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := f.cluster.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &fleetConn{Conn: conn, fleet: f, toData: addr == f.cluster.Addrs()[dataBroker]}, nil
}

// fleetConn counts all bytes except those that fetch or produce the application's messages. Both
// clients write a request in one call, and do not overlap those requests with others on a connection.
type fleetConn struct {
	net.Conn
	fleet   *meteredFleet
	toData  bool
	counted atomic.Bool // whether the bytes of the latest request are counted
}

func (c *fleetConn) Write(request []byte) (int, error) {
	if len(request) < 6 || int(binary.BigEndian.Uint32(request)) != len(request)-4 {
		c.fleet.t.Error("a write is not one whole request")
		return 0, errors.ErrUnsupported
	}
	key := kmsg.Key(binary.BigEndian.Uint16(request[4:]))
	c.counted.Store(!c.toData || key != kmsg.Fetch && key != kmsg.Produce)
	if c.counted.Load() {
		c.fleet.sent.Add(int64(len(request)))
	}
	return c.Conn.Write(request)
}

func (c *fleetConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.counted.Load() {
		c.fleet.received.Add(int64(n))
	}
	return n, err
}
