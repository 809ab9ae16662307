package testenv

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// Gigabit is 1 Gbit/s in bytes per second.
const Gigabit = 125_000_000

// Link is a client's network path to a cluster, on the fake clock. Its connections share the
// bandwidth, which limits downloads only.
type Link struct {
	broker    *Broker
	bandwidth int64
	roundTrip time.Duration

	mu         sync.Mutex
	downloaded int64
	freeAt     time.Time // when the downloads so far will have arrived

	requests, dials atomic.Int64
}

// NewLink returns a link with a bandwidth in bytes per second.
func (b *Broker) NewLink(bandwidth int64, roundTrip time.Duration) *Link {
	return &Link{broker: b, bandwidth: bandwidth, roundTrip: roundTrip}
}

// Config returns the configuration of a client that dials through the link.
func (l *Link) Config(clientID string) *sarama.Config {
	config := l.broker.Config(clientID)
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, l
	return config
}

// Dial implements sarama's Net.Proxy.Dialer.
func (l *Link) Dial(network, addr string) (net.Conn, error) {
	return l.DialContext(context.Background(), network, addr)
}

// DialContext connects to a broker, which takes a round trip.
func (l *Link) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	l.dials.Add(1)
	clock.Sleep(ctx, l.roundTrip)
	conn, err := l.broker.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	open, cancel := context.WithCancel(context.Background())
	return &linkConn{Conn: conn, link: l, open: open, cancel: cancel}, nil
}

// Downloaded returns how many bytes the link's clients have received.
func (l *Link) Downloaded() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.downloaded
}

// Requests returns how many requests the link's clients have sent.
func (l *Link) Requests() int64 { return l.requests.Load() }

// Dials returns how many connections the link's clients have opened.
func (l *Link) Dials() int64 { return l.dials.Load() }

// download counts n bytes, and returns how long they take to arrive.
func (l *Link) download(n int) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	wait := max(time.Until(l.freeAt), 0) + time.Duration(n)*time.Second/time.Duration(l.bandwidth)
	l.downloaded, l.freeAt = l.downloaded+int64(n), time.Now().Add(wait)
	return wait
}

// linkConn delays reads only. The first read after a write takes the whole round trip.
type linkConn struct {
	net.Conn
	link   *Link
	wrote  atomic.Bool
	open   context.Context
	cancel context.CancelFunc
}

func (c *linkConn) Write(b []byte) (int, error) {
	c.wrote.Store(true)
	c.link.requests.Add(1)
	return c.Conn.Write(b)
}

func (c *linkConn) Read(b []byte) (int, error) {
	const packet = 64 << 10 // so that a large response does not block the other connections
	n, err := c.Conn.Read(b[:min(len(b), packet)])
	if n > 0 {
		wait := c.link.download(n)
		if c.wrote.Swap(false) {
			wait += c.link.roundTrip
		}
		clock.Sleep(c.open, wait)
	}
	return n, err
}

func (c *linkConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}
