package test

import (
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// misleadingDialer connects to a different address than the requested one, as a wrong DNS record does.
type misleadingDialer struct {
	network *memnet.Network

	mu       sync.Mutex
	from, to string
	conns    []net.Conn
}

func (d *misleadingDialer) Dial(network, addr string) (net.Conn, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if addr == d.from {
		addr = d.to
	}
	c, err := d.network.Dial(network, addr)
	if err == nil {
		d.conns = append(d.conns, c)
	}
	return c, err
}

// mislead closes all connections, and redirects new connections from one address to another until restore is called.
func (d *misleadingDialer) mislead(from, to string) (restore func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.from, d.to = from, to
	for _, c := range d.conns {
		_ = c.Close()
	}
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.from = ""
	}
}

func TestWorkerRecoversAfterABrokerAddressLeadsToTheWrongHost(t *testing.T) {
	for name, otherCluster := range map[string]bool{"another broker": false, "another cluster": true} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic("t", 1))
			require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, 0))
			wrong, sign := b.Addrs()[1], "t/0 cannot be read"
			if otherCluster {
				other := testutil.NewCluster(t, testutil.WithTopic("t", 1), testutil.WithKfake(kfake.ClusterID("other")))
				wrong, sign = other.Addrs()[0], `leads to Kafka cluster "other"`
			}
			dialer, config := &misleadingDialer{network: memnet.Of(t)}, b.Config("a")
			config.Net.Proxy.Dialer = dialer
			logger, logs := testenv.CaptureLogs(t)
			m := b.marshaler("a", marshal.WithSaramaConfig(config), marshal.WithLogger(logger), marshal.WithLease(patience, 0))
			c := b.consumer(m, marshal.ConsumerOptions{}, "t")
			deliver := func() {
				offset, err := b.Fill("t", 0, 1, 20)
				require.NoError(t, err)
				msg := testenv.FetchUncommitted(t, c, 1)[0]
				assert.Equal(t, offset, msg.Offset)
				require.NoError(t, msg.Commit())
			}
			deliver()

			restore := dialer.mislead(b.Addrs()[0], wrong)
			eventually(t, sign, func() bool { return logs.Has("warning", sign) })
			restore()
			deliver()
			healthy(t, c)
			assert.False(t, logs.Has("warning", "now using cluster"))
		})
	}
}
