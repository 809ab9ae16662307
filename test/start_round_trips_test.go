package test

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil"
)

// tracedLink is a proxy dialer on which a dial takes a round trip. It records each dial and request.
type tracedLink struct {
	dial      func(ctx context.Context, network, addr string) (net.Conn, error)
	roundTrip time.Duration
	began     time.Time

	mu    sync.Mutex
	dials int
	lines []string
}

// newTracedLink returns a tracedLink. It also delays the requests and responses of a client ID, by half
// a round trip each.
func newTracedLink(b *testEnv, client string, roundTrip time.Duration) *tracedLink {
	b.Faults().Add(testutil.Fault{Client: client, Do: testutil.DelayRequests, Delay: roundTrip / 2})
	b.Faults().Add(testutil.Fault{Client: client, Do: testutil.DelayAnswers, Delay: roundTrip / 2})
	return &tracedLink{dial: b.DialContext, roundTrip: roundTrip, began: time.Now()}
}

func (l *tracedLink) Dial(network, addr string) (net.Conn, error) {
	return l.DialContext(context.Background(), network, addr)
}

func (l *tracedLink) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	l.mu.Lock()
	l.dials++
	name := fmt.Sprintf("connection %d to %s", l.dials, addr)
	l.mu.Unlock()
	l.note(name + ": dial")
	clock.Sleep(ctx, l.roundTrip)
	conn, err := l.dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &tracedConn{Conn: conn, link: l, name: name}, nil
}

// roundTrips returns the time since the link was created, in round trips.
func (l *tracedLink) roundTrips() float64 {
	return float64(time.Since(l.began)) / float64(l.roundTrip)
}

func (l *tracedLink) note(what string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, fmt.Sprintf("%5.1f %s", l.roundTrips(), what))
}

func (l *tracedLink) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}

type tracedConn struct {
	net.Conn
	link *tracedLink
	name string
}

// Write records a request. It expects b to hold exactly one whole request.
func (c *tracedConn) Write(b []byte) (int, error) {
	c.link.note(c.name + ": " + kmsg.NameForKey(int16(binary.BigEndian.Uint16(b[4:]))))
	return c.Conn.Write(b)
}

// docs/contributing/architecture.md lists the round trips that a worker needs to start.
func TestStartupNeedsABoundedNumberOfRoundTripsUntilTheFirstMessage(t *testing.T) {
	hasTopic := func(b *testEnv, _ int32) {
		require.NoError(b.t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, nil))
	}
	hasOffsets := func(b *testEnv, partitions int32) {
		hasTopic(b, partitions)
		var offsets []kafka.Committed
		for p := range partitions {
			offsets = append(offsets, kafka.Committed{Topic: "t", Partition: p})
		}
		require.NoError(b.t, b.Client().CommitOffsets(b.t.Context(), testGroup, offsets))
	}
	hasRun := func(b *testEnv, partitions int32) {
		m := b.marshaler("earlier")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		for range partitions {
			message, err := c.FetchMessage(within(b.t, patience))
			require.NoError(b.t, err)
			require.NoError(b.t, message.Commit())
		}
		m.Terminate()
		b.ProduceNumbered("t", partitions, 1, 1)
	}
	for _, c := range []struct {
		name   string
		before func(b *testEnv, partitions int32)
		most   float64
	}{
		{"no coordination topic", func(*testEnv, int32) {}, 25},
		{"new group", hasTopic, 19},
		{"offsets in Kafka", hasOffsets, 18},
		{"restart", hasRun, 19},
	} {
		for brokers, partitions := range map[int]int32{1: 400, 3: 100} {
			simulateSubtest(t, fmt.Sprintf("%s, %d brokers", c.name, brokers), func(t *testing.T) {
				b := newEnvWith(t, testutil.WithBrokers(brokers), testutil.WithTopic("t", partitions))
				b.ProduceNumbered("t", partitions, 0, 1)
				c.before(b, partitions)

				link := newTracedLink(b, "distant", 100*time.Millisecond)
				config := b.Config("distant")
				config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, link
				m, err := marshal.NewMarshaler("distant", testGroup, b.Addrs()[:1], marshal.WithSaramaConfig(config), marshal.WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				defer m.Terminate()
				link.note("NewMarshaler returned")
				consumer, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
				require.NoError(t, err)
				link.note("NewConsumer returned")
				message, err := consumer.FetchMessage(within(t, patience))
				require.NoError(t, err)
				assert.LessOrEqual(t, link.roundTrips(), c.most, "%v", link)
				require.NoError(t, message.Commit())
			})
		}
	}
}
