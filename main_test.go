package marshal

import (
	"context"
	"fmt"
	"strings"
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

// collect starts a collector that commits every message.
func collect(t testing.TB, c *Consumer) *testenv.Collector {
	return collectBut(t, c, func(*Message) bool { return false })
}

// collectBut starts a collector that commits every message except those for which skipCommit returns true.
func collectBut(t testing.TB, c *Consumer, skipCommit func(*Message) bool) *testenv.Collector {
	return testenv.Collect(t, func(ctx context.Context, k *testenv.Collector) {
		for m, err := range c.Messages(ctx) {
			if err != nil {
				assert.ErrorAs(t, err, new(*PartitionError))
				t.Logf("reading: %v", err)
				continue
			}
			k.Take(&m.ConsumerMessage, m, !skipCommit(m))
		}
	})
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

type eventRecorder = testenv.EventRecorder[Event, EventKind]

// listen records the events of a Marshaler or a Consumer until the test ends.
func listen(t *testing.T, source testenv.EventSource[Event]) *eventRecorder {
	return testenv.Listen(t, source, func(e Event) (EventKind, string) { return e.Kind, e.Text })
}

// listenedConsumer returns a consumer and all its events. The member's writes are held back until
// the listener is attached, so no claim can start before that.
func (b *testEnv) listenedConsumer(t *testing.T, m *Marshaler, o ConsumerOptions, topics ...string) (*Consumer, *eventRecorder) {
	t.Helper()
	defer b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: testutil.Writes, Do: testutil.Freeze}).Remove()
	c := b.consumer(m, o, topics...)
	return c, listen(t, c)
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
