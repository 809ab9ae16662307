package workers

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"
)

// network simulates the link between a process and the brokers. While it is cut, no data gets through
// and no connection is refused, as if packets were dropped.
type network struct {
	mu        sync.Mutex
	connected chan struct{} // closed while the network is connected
}

func newNetwork() *network {
	n := &network{connected: make(chan struct{})}
	close(n.connected)
	return n
}

// toggle cuts the network, or reconnects it.
func (n *network) toggle() {
	n.mu.Lock()
	defer n.mu.Unlock()
	select {
	case <-n.connected:
		n.connected = make(chan struct{})
	default:
		close(n.connected)
	}
}

func (n *network) state() chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.connected
}

const (
	dialTimeout  = 10 * time.Second
	deadlinePoll = 20 * time.Millisecond // how often await checks its deadline
)

// Dial implements sarama's Net.Proxy.Dialer.
func (n *network) Dial(kind, addr string) (net.Conn, error) {
	limit := time.NewTimer(dialTimeout)
	defer limit.Stop()
	select {
	case <-n.state():
	case <-limit.C:
		return nil, &net.OpError{Op: "dial", Net: kind, Err: os.ErrDeadlineExceeded}
	}
	c, err := net.DialTimeout(kind, addr, dialTimeout)
	if err != nil {
		return nil, err
	}
	return &networkConn{Conn: c, n: n, closed: make(chan struct{})}, nil
}

// networkConn is one connection over a network.
type networkConn struct {
	net.Conn
	n      *network
	once   sync.Once
	closed chan struct{}

	mu              sync.Mutex
	readBy, writeBy time.Time
}

// Read reads from the connection. While the network is cut, it withholds the data that arrives.
func (w *networkConn) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if late := w.await(&w.readBy); late != nil {
		return 0, late
	}
	return n, err
}

func (w *networkConn) Write(p []byte) (int, error) {
	if err := w.await(&w.writeBy); err != nil {
		return 0, err
	}
	return w.Conn.Write(p)
}

// await waits until the network is connected, the connection is closed, or the deadline has passed.
func (w *networkConn) await(by *time.Time) error {
	select {
	case <-w.n.state():
		return nil
	default:
	}
	again := time.NewTicker(deadlinePoll)
	defer again.Stop()
	for {
		select {
		case <-w.n.state():
			return nil
		case <-w.closed:
			return net.ErrClosed
		case <-again.C:
		}
		w.mu.Lock()
		late := !by.IsZero() && time.Now().After(*by)
		w.mu.Unlock()
		if late {
			return os.ErrDeadlineExceeded
		}
	}
}

func (w *networkConn) SetDeadline(t time.Time) error {
	return errors.Join(w.SetReadDeadline(t), w.SetWriteDeadline(t))
}

func (w *networkConn) SetReadDeadline(t time.Time) error {
	w.mu.Lock()
	w.readBy = t
	w.mu.Unlock()
	return w.Conn.SetReadDeadline(t)
}

func (w *networkConn) SetWriteDeadline(t time.Time) error {
	w.mu.Lock()
	w.writeBy = t
	w.mu.Unlock()
	return w.Conn.SetWriteDeadline(t)
}

func (w *networkConn) Close() error {
	w.once.Do(func() { close(w.closed) })
	return w.Conn.Close()
}
