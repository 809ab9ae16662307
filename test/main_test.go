// Package test checks Marshal through its public API, on the embedded broker. Package testenv
// says how to write these tests.
package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

func TestMain(m *testing.M) {
	workers.Serve()
	serveCrasher()
	testutil.VerifyNoLeaks(m)
}

// Short names for what nearly every test uses.
const (
	testTTL           = testenv.TTL
	testGroup         = testenv.Group
	patience          = testenv.Patience
	testWatchInterval = 100 * time.Millisecond
)

var (
	simulate        = memnet.Simulate
	simulateSubtest = memnet.SimulateSubtest
	eventually      = testenv.Eventually
	within          = testenv.Within
	upTo            = testenv.UpTo
)

// testEnv is an embedded broker with helpers that start members on it.
type testEnv struct {
	t testing.TB
	*testenv.Broker
}

// newEnvWith starts a broker. Its coordination topics are audited when the test ends.
func newEnvWith(t testing.TB, options ...testutil.Option) *testEnv {
	t.Helper()
	b := &testEnv{t: t, Broker: testenv.NewBroker(t, options...)}
	t.Cleanup(func() {
		if wrong := b.problems(); len(wrong) > 0 {
			t.Errorf("audit: %d findings: %s", len(wrong), strings.Join(wrong[:min(5, len(wrong))], "\n"))
		}
	})
	return b
}

func newEnv(t testing.TB, topics ...string) *testEnv {
	t.Helper()
	b := newEnvWith(t)
	for _, topic := range topics {
		require.NoError(t, b.CreateTopic(topic, 4, nil))
	}
	return b
}

// network returns the option with which a client reaches the broker in a simulated test.
func (b *testEnv) network() marshal.Option {
	return marshal.WithSaramaConfig(memnet.Configure(b.t, nil))
}

// marshaler joins the group under a client id, which is the client.id of its connections too.
func (b *testEnv) marshaler(client string, options ...marshal.Option) *marshal.Marshaler {
	b.t.Helper()
	options = append([]marshal.Option{b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(b.t))}, options...)
	m, err := marshal.NewMarshaler(client, testGroup, b.Addrs(), options...)
	require.NoError(b.t, err)
	b.t.Cleanup(m.Terminate)
	return m
}

// expireHistory deletes the coordination records that m has read. Deleting up to the log's end could take one
// that it has not, which would end its claims.
func (b *testEnv) expireHistory(m *marshal.Marshaler) {
	b.t.Helper()
	require.NoError(b.t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), m.State().Offset+1))
}

func (b *testEnv) consumer(m *marshal.Marshaler, o marshal.ConsumerOptions, topics ...string) *marshal.Consumer {
	b.t.Helper()
	if o.WatchInterval == 0 {
		o.WatchInterval = testWatchInterval
	}
	if o.DrainTimeout == 0 {
		o.DrainTimeout = 2 * time.Second // what a test leaves in hand must not hold up its end for long
	}
	c, err := m.NewConsumer(topics, o)
	require.NoError(b.t, err)
	return c
}

// holds is how many keys the consumers' process has, as its world says.
func holds(m *marshal.Marshaler) int {
	n := 0
	for _, k := range m.State().Keys {
		if k.Instance != "" && k.Client == m.ClientID() {
			n++
		}
	}
	return n
}

// collector reads a consumer in the background, commits what it reads, and remembers it.
type collector struct {
	mu     sync.Mutex
	seen   map[string][]int64 // offsets by topic/partition, in the order of arrival
	tokens map[string][]int64
	total  int
	hold   func(*marshal.Message) bool // not to be committed
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func collect(t testing.TB, c *marshal.Consumer) *collector {
	return collectBut(t, c, func(*marshal.Message) bool { return false })
}

func collectBut(t testing.TB, c *marshal.Consumer, hold func(*marshal.Message) bool) *collector {
	ctx, cancel := context.WithCancel(context.Background())
	k := &collector{seen: map[string][]int64{}, tokens: map[string][]int64{}, hold: hold, cancel: cancel}
	k.wg.Go(func() {
		for m, err := range c.Messages(ctx) {
			if err != nil {
				t.Logf("reading: %v", err)
				continue
			}
			k.take(m, !k.hold(m))
		}
	})
	t.Cleanup(k.stop)
	return k
}

// take records and commits a message in one step, so that a test that sees either can rely on both.
func (k *collector) take(m *marshal.Message, commit bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	name := fmt.Sprintf("%s/%d", m.Topic, m.Partition)
	k.seen[name] = append(k.seen[name], m.Offset)
	k.tokens[name] = append(k.tokens[name], m.Token())
	k.total++
	if commit {
		_ = m.Commit() // a claim that was lost is another test's matter
	}
}

func (k *collector) stop() { k.cancel(); k.wg.Wait() }

func (k *collector) count() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.total
}

func (k *collector) offsets(topic string, partition int32) []int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return append([]int64(nil), k.seen[fmt.Sprintf("%s/%d", topic, partition)]...)
}

// token is that of the first message of a partition.
func (k *collector) token(topic string, partition int32) int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.tokens[fmt.Sprintf("%s/%d", topic, partition)][0]
}

// instanceOf returns m's instance ID, or "unknown" while another live instance has its client ID.
func instanceOf(m *marshal.Marshaler) string {
	own := slices.DeleteFunc(m.State().Instances, func(in marshal.InstanceState) bool { return in.Client != m.ClientID() || in.Parked })
	if len(own) != 1 {
		return "unknown"
	}
	return own[0].Instance
}

// ownKeys returns the partitions that c reads.
func ownKeys(c *marshal.Consumer) (keys []lease.Key) {
	for _, p := range c.Stats().Partitions {
		keys = append(keys, lease.Key{Topic: p.Topic, Partition: p.Partition})
	}
	return keys
}

// crash cuts a process off for good, as kill -9 does.
func (b *testEnv) crash(m *marshal.Marshaler) {
	b.Faults().Add(testutil.Fault{Client: m.ClientID(), Do: testutil.Cut})
	b.t.Cleanup(func() { _ = m.Close(within(b.t, 10*time.Millisecond)) }) // Terminate would wait 10 s for the brokers
}

// alive is how many members a process knows of.
func alive(m *marshal.Marshaler) int { return len(m.State().Instances) }

// share waits until the processes hold all n keys among them, evenly, and know of each other and nobody else.
// Each has then also read the others' claims.
func share(t testing.TB, n int, ms ...*marshal.Marshaler) {
	t.Helper()
	eventually(t, "a share for each", func() bool {
		sum := 0
		for _, m := range ms {
			h := holds(m)
			if h < n/len(ms) || h > (n+len(ms)-1)/len(ms) || alive(m) != len(ms) {
				return false
			}
			sum += h
		}
		first := epochs(ms[0])
		return sum == n && !slices.ContainsFunc(ms[1:], func(m *marshal.Marshaler) bool { return !maps.Equal(epochs(m), first) })
	})
}

// transact writes one transaction.
func (b *testEnv) transact(topic string, partition int32, commit bool, values ...string) {
	b.t.Helper()
	producer := b.Kgo(kgo.ClientID("transactor"), kgo.TransactionalID("transaction"), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0))
	defer producer.Close()
	ctx := within(b.t, patience)
	require.NoError(b.t, producer.BeginTransaction())
	for _, v := range values {
		require.NoError(b.t, producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: partition, Value: []byte(v)}).FirstErr())
	}
	require.NoError(b.t, producer.EndTransaction(ctx, kgo.TransactionEndTry(commit)))
}

// ear remembers the events of a Marshaler or a Consumer.
type ear struct {
	mu   sync.Mutex
	all  []marshal.Event
	wg   sync.WaitGroup
	done chan struct{} // closed when the sequence has ended
}

func listen(t *testing.T, of interface {
	Events(context.Context) iter.Seq[marshal.Event]
}) *ear {
	ctx, cancel := context.WithCancel(context.Background())
	h := &ear{done: make(chan struct{})}
	events := of.Events(ctx)
	h.wg.Go(func() {
		defer close(h.done)
		for e := range events {
			h.mu.Lock()
			h.all = append(h.all, e)
			h.mu.Unlock()
		}
	})
	t.Cleanup(func() { cancel(); h.wg.Wait() })
	return h
}

// listenedConsumer returns a consumer and all its events. The member's writes are held back until
// the listener is attached, so no claim can start before that.
func (b *testEnv) listenedConsumer(t *testing.T, m *marshal.Marshaler, o marshal.ConsumerOptions, topics ...string) (*marshal.Consumer, *ear) {
	t.Helper()
	defer b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: testutil.Writes, Do: testutil.Freeze}).Remove()
	c := b.consumer(m, o, topics...)
	return c, listen(t, c)
}

func (h *ear) of(kinds ...marshal.EventKind) []marshal.Event {
	h.mu.Lock()
	defer h.mu.Unlock()
	var es []marshal.Event
	for _, e := range h.all {
		if len(kinds) == 0 || slices.Contains(kinds, e.Kind) {
			es = append(es, e)
		}
	}
	return es
}

// wait waits for an event of a kind and gives the first.
func (h *ear) wait(t *testing.T, kind marshal.EventKind) marshal.Event {
	t.Helper()
	eventually(t, kind.String(), func() bool { return len(h.of(kind)) > 0 })
	return h.of(kind)[0]
}

func healthy(t *testing.T, h interface{ Healthy() error }) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) { assert.NoError(t, h.Healthy()) }, patience, 5*time.Millisecond)
}

// hold fetches messages and does not commit them.
func hold(t *testing.T, c *marshal.Consumer, n int) []*marshal.Message {
	t.Helper()
	held := make([]*marshal.Message, n)
	for i := range held {
		var err error
		held[i], err = c.FetchMessage(within(t, patience))
		require.NoError(t, err)
	}
	return held
}

// looker dials a cluster that never writes.
func (b *testEnv) looker() *marshal.KafkaCluster {
	b.t.Helper()
	writes := b.Faults().Add(testutil.Fault{Client: "looker", Keys: testutil.Writes, Do: testutil.Cut})
	c, err := marshal.Dial("looker", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	b.t.Cleanup(func() {
		c.Terminate()
		assert.Zero(b.t, writes.Hits(), "reading the log writes nothing")
	})
	return c
}

// log reads all records of a group.
func (b *testEnv) log(c *marshal.KafkaCluster, group string) (all []marshal.LogRecord) {
	b.t.Helper()
	for r, err := range c.Log(within(b.t, patience), group) {
		require.NoError(b.t, err)
		all = append(all, r)
	}
	return all
}

// member joins a group under a client id, with a consumer of topics.
func (b *testEnv) member(client, group string, topics ...string) *marshal.Marshaler {
	b.t.Helper()
	c, err := marshal.Dial(client, b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	b.t.Cleanup(c.Terminate)
	m, err := c.NewMarshaler(client, group)
	require.NoError(b.t, err)
	b.consumer(m, marshal.ConsumerOptions{}, topics...)
	return m
}

// holderOf finds who holds a partition.
func holderOf(m *marshal.Marshaler, topic string, partition int32) (client string) {
	for _, k := range m.State().Keys {
		if k.Topic == topic && k.Partition == partition {
			return k.Client
		}
	}
	return ""
}

var stallOptions = marshal.ConsumerOptions{StallTimeout: 150 * time.Millisecond, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}

// keyOf is what m knows of a key.
func keyOf(m *marshal.Marshaler, topic string, partition int32) marshal.KeyState {
	for _, k := range m.State().Keys {
		if k.Topic == topic && k.Partition == partition {
			return k
		}
	}
	return marshal.KeyState{}
}

// bound is how much time a call may take beyond its limit.
const bound = 4 * time.Second

// problemLog reads a consumer in the background, commits what it reads, and remembers the problems of partitions too.
type problemLog struct {
	mu   sync.Mutex
	errs []*marshal.PartitionError
}

func (s *problemLog) add(t testing.TB, err error) {
	var e *marshal.PartitionError
	if !assert.ErrorAs(t, err, &e) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.errs = append(s.errs, e)
}

func (s *problemLog) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.errs)
}

func (s *problemLog) first() *marshal.PartitionError {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.errs) == 0 {
		return nil
	}
	return s.errs[0]
}

// assertOneASecond checks the rate of one partition's problems. began is a time before the first.
func (s *problemLog) assertOneASecond(t *testing.T, began time.Time) {
	t.Helper()
	assert.LessOrEqual(t, s.count(), 1+int(time.Since(began)/(900*time.Millisecond)), "at most one problem a second")
}

// readAll reads and commits until the test ends, and gives what it read and what went wrong.
func readAll(t testing.TB, c *marshal.Consumer) (*collector, *problemLog) {
	k, s := &collector{seen: map[string][]int64{}, tokens: map[string][]int64{}}, &problemLog{}
	ctx := within(t, time.Hour)
	k.cancel = func() {}
	k.wg.Go(func() {
		for m, err := range c.Messages(ctx) {
			if err != nil {
				s.add(t, err)
				continue
			}
			k.take(m, true)
		}
	})
	return k, s
}

// epochs are the epochs of all keys: as long as they stay the same nobody has released, lost or claimed anything.
func epochs(m *marshal.Marshaler) map[string]int64 {
	all := map[string]int64{}
	for _, k := range m.State().Keys {
		all[fmt.Sprintf("%s/%d", k.Topic, k.Partition)] = k.Epoch
	}
	return all
}

// process makes a member that logs nothing, of a group of its own choice. What is measured is said by the caller; a
// lease of 0 is the default one.
func (b *testEnv) process(client, group string, ttl time.Duration) *marshal.Marshaler {
	b.t.Helper()
	m, err := b.dial(client, group, ttl)
	require.NoError(b.t, err)
	b.t.Cleanup(m.Terminate)
	return m
}

func (b *testEnv) dial(client, group string, ttl time.Duration) (*marshal.Marshaler, error) {
	quiet := logrus.New()
	quiet.SetOutput(io.Discard)
	return marshal.NewMarshaler(client, group, b.Addrs(), b.network(), marshal.WithLease(ttl, 0), marshal.WithLogger(quiet))
}

var quickCommits = marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}

// reset sets offsets as Kafka's own tools do.
func (b *testEnv) reset(offsets map[int32]int64) {
	b.t.Helper()
	var set []kafka.Committed
	for p, offset := range offsets {
		set = append(set, kafka.Committed{Topic: "t", Partition: p, Offset: offset})
	}
	require.NoError(b.t, b.Client().CommitOffsets(within(b.t, patience), testGroup, set))
	for i := range set {
		require.NoError(b.t, set[i].Err)
	}
}

// asked counts the requests of a kind about a topic.
func (b *testEnv) asked(key kmsg.Key, topic string) func() int {
	return b.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Topic: topic, Observe: true, Count: -1}).Hits
}

// positionOf is the position of a partition, in both modes.
func positionOf(k marshal.KeyState, partition int) int64 {
	if k.Parts != nil {
		return k.Parts[partition]
	}
	return k.Next
}

// problemLog replays the coordination topics as `marshal verify` does and returns the violations.
func (b *testEnv) problems() []string {
	return b.Audit(func(topic string, report func(where, finding string)) error {
		c, err := marshal.DialContext(within(b.t, patience), "verify", b.Addrs(), marshal.WithTopic(topic),
			marshal.WithoutTopicCreation(), marshal.WithSaramaConfig(b.Config("verify")), marshal.WithLogger(testutil.Logger(b.t)))
		if err != nil {
			return err
		}
		defer c.Terminate()
		for r, err := range c.Log(within(b.t, patience), "") {
			if err != nil {
				return err
			}
			for _, f := range r.Findings {
				report(fmt.Sprintf("group %s, offset %d (%s)", r.Group, r.Offset, r.Text), f)
			}
		}
		return nil
	})
}

// callLimit is the documented time limit of calls that take no context.
const callLimit = 10 * time.Second

// leaseValid reports whether m's lease allows it to deliver messages.
func leaseValid(m *marshal.Marshaler) bool {
	err := m.Healthy()
	return !errors.Is(err, marshal.ErrSuspended) && !errors.Is(err, marshal.ErrUpgradeNeeded) &&
		!errors.Is(err, marshal.ErrTerminated)
}
