// Package testenv is the part of the test harness that the root package and test/ share. It must
// not import the root package, whose own tests import it.
//
// # Tests and time
//
// Wrap a test in [memnet.Simulate]. It then has a fake clock and an in-memory network, so waiting
// costs nothing, and a limit on time is exact however busy the machine is.
//
//   - Clients must dial through the cluster: use its Config, its DialContext or [Broker.Kgo].
//   - The clock does not fix the order of goroutines. Wait for the condition itself. Events and log
//     lines arrive asynchronously, so wait for those too, and attach a listener before the event can
//     happen. Run a new test with -count 200.
//   - The clock stops while any goroutine computes or waits for a mutex. A test hangs if it polls
//     without sleeping, or if a mutex is held during a sleep. sarama's clients hold one while they wait
//     for a response, so keep faults away from them. Two events can have the same time.
//   - Give a sarama client the cluster's Config. The meters of sarama's default one start a goroutine
//     that never ends.
//   - Do not call t.Parallel. A simulated test only computes, and would take the CPU from the tests on
//     sockets, which run in parallel once all others have ended.
//   - sarama's SyncProducer and zstd keep channels in process-wide pools, and a channel cannot pass from
//     one simulated test to the next. Produce with [Broker.Kgo].
//
// Use real sockets only for what they alone show: child processes, TLS, dialing and memory. Such a test
// must pass on a machine that stops the process for hundreds of milliseconds. So it asserts no tight
// limit on time, and its members have a long lease unless the test needs that lease to expire.
package testenv

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// Defaults that most tests use.
const (
	TTL      = 1500 * time.Millisecond
	Patience = 15 * time.Second // how long to wait for something that takes milliseconds on an idle machine
	Group    = "g"
	Topic    = "__marshal"
)

// Broker is an embedded cluster whose helpers fail the test on error.
type Broker struct {
	*testutil.Cluster
	SkipAudit     string // if set, Audit is skipped; it says why the test's coordination records break the protocol
	ForeignReason string // see ExpectForeign

	t         testing.TB
	audited   map[string]bool // coordination topics
	recreated bool            // one of them was deleted or re-created

	mu     sync.Mutex
	faults []*kfake.FaultHandle
}

// NewBroker starts a cluster that stops when the test ends.
func NewBroker(t testing.TB, options ...testutil.Option) *Broker {
	t.Helper()
	return &Broker{Cluster: testutil.NewCluster(t, options...), t: t, audited: map[string]bool{Topic: true}}
}

// Fault is Kfake().Fault for faults that end with the test. One that is limited to a number of
// requests could otherwise be left over, and hit the audit.
func (b *Broker) Fault(faults ...kfake.Fault) *kfake.FaultHandle {
	h := b.Kfake().Fault(faults...)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults = append(b.faults, h)
	return h
}

func (b *Broker) clearFaults() {
	b.Faults().Clear()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range b.faults {
		h.Remove()
	}
	b.faults = nil
}

// Crash disconnects a Marshaler from the broker permanently. To the group, that looks like kill -9.
func (b *Broker) Crash(m interface {
	ClientID() string
	Close(context.Context) error
}) {
	b.Faults().Add(testutil.Fault{Client: m.ClientID(), Do: testutil.Cut})
	b.t.Cleanup(func() { _ = m.Close(Within(b.t, 10*time.Millisecond)) }) // Terminate would wait 10 s for the brokers
}

// ProduceNumbered writes n messages to each of the first partitions of a topic: "0", "1", …
func (b *Broker) ProduceNumbered(topic string, partitions int32, from, n int) {
	b.t.Helper()
	for p := range partitions {
		ms := make([]testutil.Message, n)
		for i := range ms {
			ms[i] = testutil.Text(strconv.Itoa(from + i))
		}
		_, err := b.Produce(topic, p, ms...)
		require.NoError(b.t, err)
	}
}

// CreateFilled creates a topic of one partition with n messages.
func (b *Broker) CreateFilled(topic string, n int) {
	b.t.Helper()
	require.NoError(b.t, b.CreateTopic(topic, 1, nil))
	b.ProduceNumbered(topic, 1, 0, n)
}

// AddPartitions adds partitions to a topic.
func (b *Broker) AddPartitions(topic string, partitions int32) {
	b.t.Helper()
	admin := b.admin()
	defer admin.Close()
	require.NoError(b.t, admin.CreatePartitions(topic, partitions, nil, false))
}

// admin returns a client that network faults do not affect. The caller closes it.
func (b *Broker) admin() sarama.ClusterAdmin {
	b.t.Helper()
	admin, err := sarama.NewClusterAdmin(b.Addrs(), b.Config(memnet.HarnessClientID))
	require.NoError(b.t, err)
	return admin
}

// Kgo returns a franz-go client that is closed when the test ends.
func (b *Broker) Kgo(options ...kgo.Opt) *kgo.Client {
	b.t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(b.Addrs()...), kgo.Dialer(b.DialContext)}, options...)...)
	require.NoError(b.t, err)
	b.t.Cleanup(client.Close)
	return client
}

// Client returns a client that acts as an external tool.
func (b *Broker) Client() *kafka.Client {
	b.t.Helper()
	client, err := kafka.Dial(Within(b.t, Patience), "tool", b.Addrs(), b.Config("tool"))
	require.NoError(b.t, err)
	b.t.Cleanup(func() { _ = client.Close() })
	return client
}
