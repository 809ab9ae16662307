package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// slowNetwork is a proxy dialer that adds delays and limits the connection rate.
type slowNetwork struct {
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// acceptEvery limits the connection rate as Kafka does: connections wait in the accept queue, and
	// count against the rate even if the client has closed them.
	acceptEvery time.Duration
	// rejects closes the excess connections instead of delaying them, like a per-IP limit.
	rejects bool

	mu         sync.Mutex
	accepted   int
	lastAccept time.Time
}

func (s *slowNetwork) Dial(network, addr string) (net.Conn, error) {
	return s.DialContext(context.Background(), network, addr)
}

func (s *slowNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := s.dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rejects && time.Since(s.lastAccept) < s.acceptEvery {
		return nil, errors.Join(io.EOF, conn.Close())
	}
	s.accepted++
	s.lastAccept = time.Now().Add(max(time.Until(s.lastAccept.Add(s.acceptEvery)), 0))
	slow := &slowNetworkConn{Conn: conn, acceptAt: s.lastAccept}
	slow.open, slow.cancel = context.WithCancel(context.Background())
	return slow, nil
}

type slowNetworkConn struct {
	net.Conn
	acceptAt time.Time
	open     context.Context
	cancel   context.CancelFunc
}

func (c *slowNetworkConn) Write(b []byte) (int, error) {
	clock.Sleep(c.open, time.Until(c.acceptAt))
	return c.Conn.Write(b)
}

func (c *slowNetworkConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// readOne starts a worker with default options and waits for its first message.
func (s *slowNetwork) readOne(b *testEnv, name string) error {
	config := b.Config(name)
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, s
	m, err := marshal.NewMarshaler(name, testGroup, b.Addrs(), marshal.WithSaramaConfig(config), marshal.WithLogger(testutil.Logger(b.t)))
	if err != nil {
		return err
	}
	b.t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
	if err != nil {
		return err
	}
	message, err := c.FetchMessage(within(b.t, 3*patience))
	if err != nil {
		return err
	}
	return message.Commit()
}

func TestConsumesOverASlowNetwork(t *testing.T) {
	t.Parallel()
	for name, network := range map[string]*slowNetwork{
		"300 ms round trip": {dial: workers.Connection{RoundTrip: 300 * time.Millisecond}.DialContext},
		"1.2 s dial":        {dial: workers.Connection{DialDelay: 1200 * time.Millisecond}.DialContext},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := &testEnv{t: t, Broker: testenv.NewBroker(t, testutil.WithBrokers(1), testutil.WithTopic("t", 1),
				testutil.WithTLS(), testutil.WithUser(sarama.SASLTypePlaintext, "user", "password"))}
			b.ProduceNumbered("t", 1, 0, 1)
			require.NoError(t, network.readOne(b, "worker"))
		})
	}
}

func TestWorkersStartUnderAConnectionRateLimit(t *testing.T) {
	const workers = 20
	for name, c := range rounds.Cases(t, map[string]struct{ rejects, distant bool }{
		"delayed": {}, "closed": {rejects: true}, "delayed and distant": {distant: true},
	}, "delayed and distant") {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithBrokers(1), testutil.WithTopic("t", workers))
			b.ProduceNumbered("t", workers, 0, workers)
			network := &slowNetwork{dial: b.DialContext, acceptEvery: time.Second / 4, rejects: c.rejects}
			if c.distant {
				network.dial = newTracedLink(b, "worker-*", 100*time.Millisecond).DialContext
			}
			var wg sync.WaitGroup
			for i := range workers {
				wg.Go(func() { assert.NoError(t, network.readOne(b, fmt.Sprint("worker-", i))) })
			}
			wg.Wait()
			network.mu.Lock()
			defer network.mu.Unlock()
			t.Logf("%d connections", network.accepted)
			assert.LessOrEqual(t, network.accepted, 5*workers)
		})
	}
}

func TestDialWarnsOnceAboutIgnoredSaramaSettings(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		config := b.Config("a")
		config.Net.ReadTimeout = time.Minute
		b.marshaler("a", marshal.WithSaramaConfig(config), marshal.WithLogger(log))
		assert.False(t, seen.Has("warning", "sarama"))

		config.Consumer.IsolationLevel = sarama.ReadCommitted
		config.Consumer.MaxWaitTime = time.Second
		b.marshaler("b", marshal.WithSaramaConfig(config), marshal.WithLogger(log))
		assert.True(t, seen.WaitFor("warning", "sarama"))
		assert.Equal(t, 1, seen.Count("warning", "sarama"))
		assert.True(t, seen.WaitFor("warning", "Consumer.MaxWaitTime"))
		assert.False(t, seen.Has("warning", "IsolationLevel"))
	})
}
