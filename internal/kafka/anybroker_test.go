package kafka

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
)

// slowStartConn delivers one byte at a time until the given time.
type slowStartConn struct {
	net.Conn
	until time.Time
}

func (c slowStartConn) Read(b []byte) (int, error) {
	if time.Now().Before(c.until) {
		time.Sleep(50 * time.Millisecond)
		b = b[:1]
	}
	return c.Conn.Read(b)
}

// This test uses real sockets, because sarama holds a mutex during the handshake, which would stop the fake clock.
func TestSlowHandshakeIsNotReportedAsUnreachable(t *testing.T) {
	t.Parallel()
	cluster := newCluster(t, kfake.NumBrokers(1))
	config := sarama.NewConfig()
	config.Net.Proxy.Enable = true
	config.Net.Proxy.Dialer = dialFunc(func(network, addr string) (net.Conn, error) {
		conn, err := net.Dial(network, addr)
		return slowStartConn{conn, time.Now().Add(IOLimit * 3 / 2)}, err
	})
	ctx := OnDelay(within(t, time.Minute), func(reason error) { t.Errorf("reported: %v", reason) })
	client, err := Dial(ctx, "test", cluster.ListenAddrs(), config)
	require.NoError(t, err)
	require.NoError(t, client.Close())
}

func TestBootstrapAddressIsTriedEarlyAmongManyBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		seed := newCluster(t, kfake.NumBrokers(1)).ListenAddrs()[0]
		c := dial(t, nil, seed)
		c.mu.Lock()
		for id := range int32(100) {
			c.brokers[10+id] = fmt.Sprintf("127.0.0.1:-%d", id)
		}
		c.avoided = seed // as after one failed request
		c.mu.Unlock()
		at := slices.IndexFunc(c.candidates(), func(p *pool) bool { return p.addr == seed })
		require.Equal(t, beforeSeeds, at)
	})
}
