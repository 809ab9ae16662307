// Package test checks Marshal through its public API, on the embedded broker. Package testenv explains
// how to write these tests.
package test

import (
	"context"
	"errors"
	"fmt"
	"io"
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

// Short names for the constants and functions that nearly every test uses.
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

// newEnv starts a broker and creates the given topics, with four partitions each.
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

// marshaler joins the test group with the given client ID, which is also the client.id of its connections.
func (b *testEnv) marshaler(client string, options ...marshal.Option) *marshal.Marshaler {
	b.t.Helper()
	options = append([]marshal.Option{b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(b.t))}, options...)
	m, err := marshal.NewMarshaler(client, testGroup, b.Addrs(), options...)
	require.NoError(b.t, err)
	b.t.Cleanup(m.Terminate)
	return m
}

// expireHistory deletes the coordination records that m has read. Deleting up to the end of the
// coordination topic could remove a record that m has not read, which would end m's claims.
func (b *testEnv) expireHistory(m *marshal.Marshaler) {
	b.t.Helper()
	require.NoError(b.t, b.DeleteRecords(marshal.MarshalTopic, lease.ShardOf(testGroup), m.State().Offset+1))
}

// consumer starts a consumer of topics on m. WatchInterval and DrainTimeout have short defaults.
func (b *testEnv) consumer(m *marshal.Marshaler, o marshal.ConsumerOptions, topics ...string) *marshal.Consumer {
	b.t.Helper()
	if o.WatchInterval == 0 {
		o.WatchInterval = testWatchInterval
	}
	if o.DrainTimeout == 0 {
		o.DrainTimeout = 2 * time.Second // messages left in flight must not delay the end of the test for long
	}
	c, err := m.NewConsumer(topics, o)
	require.NoError(b.t, err)
	return c
}

// claimCount returns how many partitions or whole topics m's client ID owns, according to m's own state.
func claimCount(m *marshal.Marshaler) int {
	n := 0
	for _, k := range m.State().Keys {
		if k.Instance != "" && k.Client == m.ClientID() {
			n++
		}
	}
	return n
}

// collect starts a collector that commits every message.
func collect(t testing.TB, c *marshal.Consumer) *testenv.Collector {
	return collectBut(t, c, func(*marshal.Message) bool { return false })
}

// collectBut starts a collector that commits every message except those for which skipCommit returns true.
func collectBut(t testing.TB, c *marshal.Consumer, skipCommit func(*marshal.Message) bool) *testenv.Collector {
	return testenv.Collect(t, func(ctx context.Context, k *testenv.Collector) {
		for m, err := range c.Messages(ctx) {
			if err != nil {
				assert.ErrorAs(t, err, new(*marshal.PartitionError))
				t.Logf("reading: %v", err)
				continue
			}
			k.Take(&m.ConsumerMessage, m, !skipCommit(m))
		}
	})
}

// instanceOf returns m's instance ID, or "unknown" while another live instance has its client ID.
func instanceOf(m *marshal.Marshaler) string {
	own := slices.DeleteFunc(m.State().Instances, func(in marshal.InstanceState) bool { return in.Client != m.ClientID() || in.Parked })
	if len(own) != 1 {
		return "unknown"
	}
	return own[0].Instance
}

// ownedPartitions returns the partitions that c reads.
func ownedPartitions(c *marshal.Consumer) (keys []lease.Key) {
	for _, p := range c.Stats().Partitions {
		keys = append(keys, lease.Key{Topic: p.Topic, Partition: p.Partition})
	}
	return keys
}

// memberCount returns how many members m knows of.
func memberCount(m *marshal.Marshaler) int { return len(m.State().Instances) }

// waitForBalance waits until n partitions or whole topics are spread evenly over the members, and each
// member sees exactly these members in the group. Each member has then also read the others' claims.
func waitForBalance(t testing.TB, n int, ms ...*marshal.Marshaler) {
	t.Helper()
	eventually(t, "a balanced assignment", func() bool {
		sum := 0
		for _, m := range ms {
			h := claimCount(m)
			if h < n/len(ms) || h > (n+len(ms)-1)/len(ms) || memberCount(m) != len(ms) {
				return false
			}
			sum += h
		}
		first := epochs(ms[0])
		return sum == n && !slices.ContainsFunc(ms[1:], func(m *marshal.Marshaler) bool { return !maps.Equal(epochs(m), first) })
	})
}

// transact writes values in one transaction, and then commits or aborts it.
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

type eventRecorder = testenv.EventRecorder[marshal.Event, marshal.EventKind]

// listen records the events of a Marshaler or a Consumer until the test ends.
func listen(t *testing.T, source testenv.EventSource[marshal.Event]) *eventRecorder {
	return testenv.Listen(t, source, func(e marshal.Event) (marshal.EventKind, string) { return e.Kind, e.Text })
}

// listenedConsumer returns a consumer and a recorder of all its events. The member's writes are held
// back until the recorder is attached, so no claim can start before that.
func (b *testEnv) listenedConsumer(t *testing.T, m *marshal.Marshaler, o marshal.ConsumerOptions, topics ...string) (*marshal.Consumer, *eventRecorder) {
	t.Helper()
	defer b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: testutil.Writes, Do: testutil.Freeze}).Remove()
	c := b.consumer(m, o, topics...)
	return c, listen(t, c)
}

// healthy waits until h.Healthy returns nil.
func healthy(t *testing.T, h interface{ Healthy() error }) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) { assert.NoError(t, h.Healthy()) }, patience, 5*time.Millisecond)
}

// readOnlyCluster dials the cluster with the client ID "looker". The test fails if that client writes anything.
func (b *testEnv) readOnlyCluster() *marshal.KafkaCluster {
	b.t.Helper()
	writes := b.Faults().Add(testutil.Fault{Client: "looker", Keys: testutil.Writes, Do: testutil.Cut})
	c, err := marshal.Dial("looker", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	b.t.Cleanup(func() {
		c.Terminate()
		assert.Zero(b.t, writes.Hits(), "reading the coordination topic must not write anything")
	})
	return c
}

// log returns all coordination records of a group, or of every group if group is empty.
func (b *testEnv) log(c *marshal.KafkaCluster, group string) (all []marshal.LogRecord) {
	b.t.Helper()
	for r, err := range c.Log(within(b.t, patience), group) {
		require.NoError(b.t, err)
		all = append(all, r)
	}
	return all
}

// member joins a group with the given client ID and starts a consumer of topics.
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

// ownerOf returns the client ID of a partition's owner according to m, or "" if it has none.
func ownerOf(m *marshal.Marshaler, topic string, partition int32) (client string) {
	for _, k := range m.State().Keys {
		if k.Topic == topic && k.Partition == partition {
			return k.Client
		}
	}
	return ""
}

var stallOptions = marshal.ConsumerOptions{StallTimeout: 150 * time.Millisecond, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}

// partitionState returns m's view of a partition, or of the whole topic if partition is -1.
func partitionState(m *marshal.Marshaler, topic string, partition int32) marshal.KeyState {
	for _, k := range m.State().Keys {
		if k.Topic == topic && k.Partition == partition {
			return k
		}
	}
	return marshal.KeyState{}
}

// timeSlack is how much time a call may take beyond its time limit.
const timeSlack = 4 * time.Second

// problemLog records the partition errors that a consumer returns to readAll.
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

// assertOneASecond checks that a partition reported at most one error a second. began is a time before
// the first error.
func (s *problemLog) assertOneASecond(t *testing.T, began time.Time) {
	t.Helper()
	assert.LessOrEqual(t, s.count(), 1+int(time.Since(began)/(900*time.Millisecond)), "expected at most one partition error a second")
}

// readAll reads and commits in the background until the test ends. It returns the recorders of the
// messages and of the errors.
func readAll(t testing.TB, c *marshal.Consumer) (*testenv.Collector, *problemLog) {
	s := &problemLog{}
	return testenv.Collect(t, func(ctx context.Context, k *testenv.Collector) {
		for m, err := range c.Messages(ctx) {
			if err != nil {
				s.add(t, err)
				continue
			}
			k.Take(&m.ConsumerMessage, m, true)
		}
	}), s
}

// epochs returns the claim epoch of each partition. As long as the epochs stay the same, no member has
// released, lost or claimed a partition.
func epochs(m *marshal.Marshaler) map[string]int64 {
	all := map[string]int64{}
	for _, k := range m.State().Keys {
		all[fmt.Sprintf("%s/%d", k.Topic, k.Partition)] = k.Epoch
	}
	return all
}

// process joins the given group with a member that logs nothing, and terminates it when the test ends.
// A ttl of 0 selects the default lease.
func (b *testEnv) process(client, group string, ttl time.Duration) *marshal.Marshaler {
	b.t.Helper()
	m, err := b.dial(client, group, ttl)
	require.NoError(b.t, err)
	b.t.Cleanup(m.Terminate)
	return m
}

// dial is like process, but returns any error and leaves it to the caller to terminate the member.
func (b *testEnv) dial(client, group string, ttl time.Duration) (*marshal.Marshaler, error) {
	quiet := logrus.New()
	quiet.SetOutput(io.Discard)
	return marshal.NewMarshaler(client, group, b.Addrs(), b.network(), marshal.WithLease(ttl, 0), marshal.WithLogger(quiet))
}

var quickCommits = marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}

// resetOffsets sets the test group's committed offsets for topic t, as Kafka's own tools do.
func (b *testEnv) resetOffsets(offsets map[int32]int64) {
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

// asked starts counting the requests of one API key for a topic. It returns a function that reads the count.
func (b *testEnv) asked(key kmsg.Key, topic string) func() int {
	return b.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Topic: topic, Observe: true, Count: -1}).Hits
}

// committedOffsetOf returns a partition's committed offset, whether k describes that partition or its whole topic.
func committedOffsetOf(k marshal.KeyState, partition int) int64 {
	if k.Parts != nil {
		return k.Parts[partition]
	}
	return k.Next
}

// problems replays the coordination topics as `marshal verify` does and returns the violations.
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
