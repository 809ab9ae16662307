package marshal

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) {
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

// Members use longLease by default, which outlasts a test's faults and a busy machine's pauses. A test
// that needs a lease to expire uses shortLease.
var (
	longLease  = WithLease(10*time.Second, testTTL/5)
	shortLease = WithLease(testTTL, 0)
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
func (b *testEnv) network() Option { return WithSaramaConfig(memnet.Configure(b.t, nil)) }

// marshaler joins the test group. client is both its client ID and the client.id of its connections.
func (b *testEnv) marshaler(client string, options ...Option) *Marshaler {
	b.t.Helper()
	options = append([]Option{b.network(), longLease, WithLogger(testutil.Logger(b.t))}, options...)
	m, err := NewMarshaler(client, testGroup, b.Addrs(), options...)
	require.NoError(b.t, err)
	b.t.Cleanup(m.Terminate)
	return m
}

func (b *testEnv) consumer(m *Marshaler, o ConsumerOptions, topics ...string) *Consumer {
	b.t.Helper()
	if o.WatchInterval == 0 {
		o.WatchInterval = testWatchInterval
	}
	if o.DrainTimeout == 0 {
		o.DrainTimeout = 2 * time.Second // messages that a test leaves in flight must not delay its cleanup for long
	}
	c, err := m.NewConsumer(topics, o)
	require.NoError(b.t, err)
	return c
}

// claimCount returns how many partitions and whole topics m's client ID owns, according to m's world state.
func claimCount(m *Marshaler) int {
	n := 0
	for _, k := range m.State().Keys {
		if k.Instance != "" && k.Client == m.ClientID() {
			n++
		}
	}
	return n
}

// collector reads from a consumer in the background, and records and commits each message.
type collector struct {
	mu         sync.Mutex
	seen       map[string][]int64 // offsets by topic/partition, in the order of arrival
	total      int
	skipCommit func(*Message) bool // reports whether to leave a message uncommitted
	cancel     context.CancelFunc
	wg         sync.WaitGroup
}

func collect(t testing.TB, c *Consumer) *collector {
	return collectBut(t, c, func(*Message) bool { return false })
}

func collectBut(t testing.TB, c *Consumer, skipCommit func(*Message) bool) *collector {
	ctx, cancel := context.WithCancel(context.Background())
	k := &collector{seen: map[string][]int64{}, skipCommit: skipCommit, cancel: cancel}
	k.wg.Go(func() {
		for m, err := range c.Messages(ctx) {
			if err != nil {
				assert.ErrorAs(t, err, new(*PartitionError))
				t.Logf("reading: %v", err)
				continue
			}
			k.mu.Lock()
			name := fmt.Sprintf("%s/%d", m.Topic, m.Partition)
			k.seen[name] = append(k.seen[name], m.Offset)
			k.total++
			k.mu.Unlock()
			if !k.skipCommit(m) {
				_ = m.Commit() // other tests cover lost claims
			}
		}
	})
	t.Cleanup(k.stop)
	return k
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

// nextClaim waits for the next claim of a consumer.
func nextClaim(t testing.TB, c *Consumer) *Claim {
	t.Helper()
	for claim, err := range c.Claims(within(t, patience)) {
		require.NoError(t, err)
		return claim
	}
	require.Fail(t, "the consumer yielded no claim")
	return nil
}

// take reads the next n messages of a claim.
func take(t testing.TB, c *Claim, n int) (ms []*Message) {
	t.Helper()
	for m, err := range c.Messages(within(t, patience)) {
		require.NoError(t, err)
		if ms = append(ms, m); len(ms) == n {
			return ms
		}
	}
	require.Len(t, ms, n)
	return ms
}

// crash disconnects a process permanently, as kill -9 would.
func (b *testEnv) crash(m *Marshaler) {
	b.Faults().Add(testutil.Fault{Client: m.ClientID(), Do: testutil.Cut})
	b.t.Cleanup(func() { _ = m.Close(within(b.t, 10*time.Millisecond)) }) // Terminate would wait 10 s for the brokers
}

// eventRecorder records the events of a Marshaler or a Consumer.
type eventRecorder struct {
	mu   sync.Mutex
	all  []Event
	wg   sync.WaitGroup
	done chan struct{} // closed when the sequence has ended
}

func listen(t *testing.T, of interface {
	Events(context.Context) iter.Seq[Event]
}) *eventRecorder {
	ctx, cancel := context.WithCancel(context.Background())
	h := &eventRecorder{done: make(chan struct{})}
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
func (b *testEnv) listenedConsumer(t *testing.T, m *Marshaler, o ConsumerOptions, topics ...string) (*Consumer, *eventRecorder) {
	t.Helper()
	defer b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: testutil.Writes, Do: testutil.Freeze}).Remove()
	c := b.consumer(m, o, topics...)
	return c, listen(t, c)
}

func (h *eventRecorder) of(kinds ...EventKind) []Event {
	h.mu.Lock()
	defer h.mu.Unlock()
	var es []Event
	for _, e := range h.all {
		if len(kinds) == 0 || slices.Contains(kinds, e.Kind) {
			es = append(es, e)
		}
	}
	return es
}

// wait waits for an event of the given kind and returns the first.
func (h *eventRecorder) wait(t *testing.T, kind EventKind) Event {
	t.Helper()
	eventually(t, kind.String(), func() bool { return len(h.of(kind)) > 0 })
	return h.of(kind)[0]
}

// waitText waits for an event of the given kind whose text contains part.
func (h *eventRecorder) waitText(t *testing.T, kind EventKind, part string) {
	t.Helper()
	eventually(t, part, func() bool {
		return slices.ContainsFunc(h.of(kind), func(e Event) bool { return strings.Contains(e.Text, part) })
	})
}

// problems replays the coordination topics as `marshal verify` does and returns the violations.
func (b *testEnv) problems() []string {
	return b.Audit(func(topic string, report func(where, finding string)) error {
		c, err := DialContext(within(b.t, patience), "verify", b.Addrs(), WithTopic(topic),
			WithoutTopicCreation(), WithSaramaConfig(b.Config("verify")), WithLogger(testutil.Logger(b.t)))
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

// memberCount returns the number of members in m's world state.
func memberCount(m *Marshaler) int { return len(m.State().Instances) }

// offer returns the message that waits in the ConsumeChannel, or nil.
func offer(r *dispatcher) *Message {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.channel) == 0 {
		return nil
	}
	return r.first
}

// offering returns the offset of the message that waits in the ConsumeChannel, or -1.
func (r *dispatcher) offering() int64 {
	if m := offer(r); m != nil {
		return m.Offset
	}
	return -1
}

// fetchUncommitted fetches n messages and does not commit them.
func fetchUncommitted(t *testing.T, c *Consumer, n int) []*Message {
	t.Helper()
	held := make([]*Message, n)
	for i := range held {
		var err error
		held[i], err = c.FetchMessage(within(t, patience))
		require.NoError(t, err)
	}
	return held
}

// partitionState returns the state of a partition in m's world state.
func partitionState(m *Marshaler, topic string, partition int32) KeyState {
	for _, k := range m.State().Keys {
		if k.Topic == topic && k.Partition == partition {
			return k
		}
	}
	return KeyState{}
}

// readUpTo returns m.State().Offset without building the state, which is slow in a large group.
func readUpTo(m *Marshaler) int64 {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	if m.group.Log() == nil {
		return -1
	}
	return m.group.Log().World().Last()
}
