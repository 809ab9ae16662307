package unusual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const (
	group      = "g"
	topic      = "t"
	steps      = 16
	maxWorkers = 4
	drainLimit = 2 * time.Minute
)

// delayed lists the requests that have latency. ApiVersions must not have any: sarama holds a mutex
// during it, and the fake clock does not advance while a goroutine waits for a mutex.
var delayed = []kmsg.Key{
	kmsg.Produce, kmsg.Fetch, kmsg.ListOffsets, kmsg.Metadata, kmsg.OffsetCommit, kmsg.OffsetFetch,
	kmsg.FindCoordinator, kmsg.DescribeGroups, kmsg.OffsetForLeaderEpoch,
}

// readings lists the APIs with which a worker may read. The last two entries both select Consumer.RunBatch.
var readings = []workers.Reading{
	workers.Fetch, workers.Channel, workers.Messages, workers.Batches, workers.Run, "run-batch", "run-batch-by-partition",
}

// result is the outcome of one seed.
type result struct {
	testutil.Verdict
	unusual int     // the number of unusual responses
	errs    []error // everything that went wrong, including the verdict's findings
}

// scenario is the state of one seed's run.
type scenario struct {
	result
	t          *testing.T
	dir        string
	random     *rand.Rand
	cluster    *testutil.Cluster
	isolated   *testenv.IsolatedBroker // nil until a broker loses the controller
	partitions int32
	journal    *testutil.HandoutLog
	running    []*worker
	stopped    []string // client IDs that a new worker may reuse
	started    int
	ending     sync.WaitGroup
}

// worker is a member of the group together with its network.
type worker struct {
	*workers.Member
	cluster *testutil.Cluster
	crashed atomic.Bool
	stop    context.CancelFunc
	done    chan error
}

func (w *worker) Dial(network, addr string) (net.Conn, error) {
	if w.crashed.Load() {
		return nil, errors.New("the worker has crashed")
	}
	return w.cluster.DialContext(context.Background(), network, addr)
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// runSeed runs one scenario and writes the workers' logs to dir.
func runSeed(t *testing.T, seed uint64, dir string) result {
	s := &scenario{dir: dir, random: rand.New(rand.NewPCG(seed, 0))}
	synctest.Test(t, func(t *testing.T) {
		s.t = t
		s.run(seed)
	})
	return s.result
}

func (s *scenario) run(seed uint64) {
	version, brokers := pick(s.random, "2.4", "2.7", "2.8", "3.9", "", ""), pick(s.random, 1, 3, 3)
	s.partitions = pick[int32](s.random, 3, 6, 6, 40)
	s.t.Logf("Kafka version %q, %d brokers, %d partitions", version, brokers, s.partitions)
	s.cluster = testutil.NewCluster(s.t, testutil.WithNetwork(new(kfake.VirtualNetwork)),
		testutil.WithKafkaVersion(version), testutil.WithBrokers(brokers), testutil.WithTopic(topic, s.partitions))
	latency := pick(s.random, time.Millisecond, 5*time.Millisecond, 30*time.Millisecond)
	s.cluster.Faults().Add(testutil.Fault{Do: testutil.DelayAnswers, Delay: latency, Keys: delayed})
	var err error
	s.journal, err = testutil.OpenHandoutLog(s.dir, "scenario", "")
	require.NoError(s.t, err)
	mode := s.cluster.RespondUnusually(seed)

	for range steps {
		s.step()
		for range 1 + s.random.IntN(10) {
			s.produce(s.random.Int32N(s.partitions))
			<-time.After(time.Duration(s.random.IntN(400)) * time.Millisecond)
		}
	}
	s.drain()
	for len(s.running) > 0 {
		s.exit()
	}
	s.ending.Wait()
	if s.isolated != nil {
		s.isolated.Repair()
	}
	s.verifyLog()
	mode.Stop()
	for _, n := range mode.Counts() {
		s.unusual += n
	}
	require.NoError(s.t, s.journal.Close())
	s.checkDeliveries()
}

func (s *scenario) failed(what string, err error) bool {
	if err != nil {
		s.errs = append(s.errs, fmt.Errorf("%s: %w", what, err))
	}
	return err != nil
}

func (s *scenario) note(what string) { s.t.Log(time.Now().Format("15:04:05.000"), what) }

func (s *scenario) step() {
	switch n := s.random.IntN(13); {
	case len(s.running) < 2, n < 4 && len(s.running) < maxWorkers:
		s.join()
	case n < 6:
		s.exit()
	case n < 8:
		s.crash()
	case n < 10:
		s.note("leaders and coordinators move")
		s.cluster.Kfake().ShufflePartitionLeaders()
		s.cluster.Kfake().RehashCoordinators()
		if s.isolated != nil {
			s.isolated.MoveLeaders()
		}
	case n < 11:
		s.note("all connections close")
		s.cluster.Faults().Kill("*")
	case n < 12:
		s.expireHistory()
	default:
		s.isolate()
	}
}

// isolate cuts one of three brokers off from the controller, for the rest of the run.
func (s *scenario) isolate() {
	if s.isolated == nil && len(s.cluster.Addrs()) == 3 {
		node := s.random.Int32N(2)
		s.note(fmt.Sprintf("broker %d loses the controller", node))
		s.isolated = testenv.Isolate(s.t, s.cluster, node)
		s.isolated.Fence()
	}
}

func (s *scenario) produce(partition int32) {
	_, err := s.cluster.Fill(topic, partition, 1+s.random.IntN(5), 10)
	s.failed("produce", err)
}

func (s *scenario) join() {
	s.started++
	name := fmt.Sprint("w", s.started)
	client := name
	if len(s.stopped) > 0 && s.random.IntN(3) == 0 {
		client, s.stopped = s.stopped[0], s.stopped[1:]
	}
	read := pick(s.random, readings...)
	s.note(fmt.Sprintf("%s joins as %s and reads with %s", name, client, read))
	w := &worker{cluster: s.cluster}
	cfg := s.cluster.Config(client)
	cfg.Net.Proxy.Dialer, cfg.RackID = w, pick(s.random, "", "east")
	var err error
	w.Member, err = workers.Open(workers.Worker{
		Brokers: s.cluster.Addrs(), Config: cfg, Process: name, Client: client, Group: group, Topics: []string{topic},
		Dir: s.dir, Pace: 10 * time.Millisecond, Read: read,
		Options: marshal.ConsumerOptions{IsolationLevel: pick(s.random, sarama.ReadUncommitted, sarama.ReadCommitted)},
	})
	if !s.failed("start "+name, err) {
		ctx, stop := context.WithCancel(s.t.Context())
		w.stop, w.done = stop, make(chan error, 1)
		s.ending.Go(func() { w.done <- w.Run(ctx) })
		s.running = append(s.running, w)
	}
}

// remove takes a random worker off the list of running ones.
func (s *scenario) remove() *worker {
	i := s.random.IntN(len(s.running))
	w := s.running[i]
	s.running, s.stopped = slices.Delete(s.running, i, i+1), append(s.stopped, w.Client)
	return w
}

func (s *scenario) exit() {
	w := s.remove()
	s.note(w.Process + " exits")
	w.stop()
	s.failed("stop "+w.Process, <-w.done)
}

// crash disconnects a worker for good and then stops it, so the brokers see what they would after
// kill -9.
func (s *scenario) crash() {
	w := s.remove()
	s.note(w.Process + " crashes")
	w.crashed.Store(true)
	synctest.Wait()
	s.cluster.Faults().Kill(w.Client)
	w.stop()
	synctest.Wait()
	s.journal.NoteOf(w.Process, testutil.Killed)
}

// expireHistory deletes the coordination records that every running worker has read, as retention
// would. The next worker has to join from a snapshot.
func (s *scenario) expireHistory() {
	s.note("the start of the coordination topic expires")
	shard := lease.ShardOf(group)
	start, read, err := s.cluster.Offsets(marshal.MarshalTopic, shard)
	s.failed("expire history", err)
	for _, w := range s.running {
		read = min(read, w.Marshaler.State().Offset)
	}
	s.failed("expire history", s.cluster.DeleteRecords(marshal.MarshalTopic, shard, max(start, read)))
}

// drain writes to every partition and waits until the group has committed everything.
func (s *scenario) drain() {
	s.note("draining")
	for p := range s.partitions {
		s.produce(p)
	}
	deadline := time.Now().Add(drainLimit)
	for p := int32(0); p < s.partitions; {
		committed, _, err := s.cluster.Committed(group, topic, p)
		require.NoError(s.t, err)
		switch end := s.end(topic, p); {
		case committed == end:
			p++
		case time.Now().After(deadline):
			s.failed("drain", fmt.Errorf("%s/%d is at %d of %d after %v", topic, p, committed, end, drainLimit))
			return
		default:
			<-time.After(200 * time.Millisecond)
		}
	}
}

func (s *scenario) end(topic string, partition int32) int64 {
	_, end, err := s.cluster.Offsets(topic, partition)
	require.NoError(s.t, err)
	return end
}

// verifyLog audits the coordination topic as `marshal verify` does. It must see every record.
func (s *scenario) verifyLog() {
	c, err := marshal.Dial("verify", s.cluster.Addrs(),
		marshal.WithSaramaConfig(s.cluster.Config("verify")), marshal.WithLogger(testutil.Logger(s.t)))
	if s.failed("verify", err) {
		return
	}
	defer c.Terminate()
	start, end, err := s.cluster.Offsets(marshal.MarshalTopic, lease.ShardOf(group))
	require.NoError(s.t, err)
	var records int64
	for r, err := range c.Log(s.t.Context(), group) {
		if s.failed("verify", err) {
			return
		}
		if len(r.Findings) > 0 {
			s.failed("verify", fmt.Errorf("offset %d: %v", r.Offset, r.Findings))
			return
		}
		records++
	}
	if records < end-start {
		s.failed("verify", fmt.Errorf("read %d of %d records", records, end-start))
	}
}

func (s *scenario) checkDeliveries() {
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	evidence := testutil.Evidence{Logs: logs, Produced: map[testutil.Place][]testutil.Span{}}
	for p := range s.partitions {
		evidence.Produced[testutil.Place{Topic: topic, Partition: p}] = []testutil.Span{{To: s.end(topic, p)}}
	}
	s.Verdict = *testutil.Judge(evidence)
	s.failed("checker", s.Verdict.Err())
	s.failed("linearizability", testutil.Linearize(evidence).Err())
}
