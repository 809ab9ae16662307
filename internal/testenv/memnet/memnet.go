// Package memnet runs a test on a fake clock and an in-memory network. It imports no other package of
// this module, so that the tests of every package can use it.
package memnet

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/IBM/sarama"
)

// HarnessClientID is the client ID that is exempt from the faults of testutil. A sarama client that
// prepares a test needs it: sarama holds a mutex while it waits for a response, which would stop the
// fake clock.
const HarnessClientID = "testutil-harness"

// networks holds the *Network of each simulated test.
var networks sync.Map

// Simulate runs test with a fake clock and an in-memory network. testutil.NewCluster then listens on
// that network. Time passes only while everything waits, so durations do not depend on the machine.
func Simulate(t *testing.T, test func(*testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		networks.Store(t, &Network{listeners: map[string]*memoryListener{}, redirects: map[string]string{}})
		t.Cleanup(func() {
			networks.Delete(t)
			if t.Skipped() {
				t.Error("go test reports a skip inside a simulated test as a pass; skip before the simulation starts")
			}
		})
		test(t)
	})
}

// SimulateSubtest is [Simulate] in a subtest. A simulated test cannot have subtests of its own.
func SimulateSubtest(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { Simulate(t, test) })
}

// Of returns the network of a simulated test, and nil for any other test.
func Of(tb testing.TB) *Network {
	t, _ := tb.(*testing.T) // another implementation may not be usable as a map key
	n, _ := networks.Load(t)
	simulated, _ := n.(*Network)
	return simulated
}

// Configure makes config use the network of a simulated test, unless it has a dialer. A nil config
// stands for sarama's defaults.
func Configure(t testing.TB, config *sarama.Config) *sarama.Config {
	if config == nil {
		config = sarama.NewConfig()
	}
	if n := Of(t); n != nil && !config.Net.Proxy.Enable {
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, n
	}
	return config
}

// Network connects listeners and dialers in memory. Unlike net.Pipe, it buffers writes as TCP does.
// The Listen and Dial methods of a nil Network use real sockets.
type Network struct {
	mu        sync.Mutex
	ports     uint16
	listeners map[string]*memoryListener
	redirects map[string]string
	conns     []*memoryConn // the client end of each connection
}

// Listen listens on an IP address. Port 0 selects one that was never used.
func (n *Network) Listen(kind, addr string) (net.Listener, error) {
	if n == nil {
		return net.Listen(kind, addr)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	at := netip.MustParseAddrPort(addr)
	if at.Port() == 0 {
		n.ports++
		at = netip.AddrPortFrom(at.Addr(), 9000+n.ports)
	}
	if n.listeners[at.String()] != nil {
		return nil, &net.OpError{Op: "listen", Net: kind, Addr: net.TCPAddrFromAddrPort(at), Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}
	}
	l := &memoryListener{network: n, addr: net.TCPAddrFromAddrPort(at), queue: make(chan net.Conn, 1024)}
	n.listeners[at.String()] = l
	return l, nil
}

// Dial implements sarama's Net.Proxy.Dialer.
func (n *Network) Dial(kind, addr string) (net.Conn, error) {
	return n.DialContext(context.Background(), kind, addr)
}

// DialContext connects to a listener, or fails as a refused connection does.
func (n *Network) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	if n == nil {
		return new(net.Dialer).DialContext(ctx, kind, addr)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if to, ok := n.redirects[addr]; ok {
		addr = to
	}
	l := n.listeners[addr]
	if l == nil {
		refused := &net.OpError{Op: "dial", Net: kind, Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
		if at, err := netip.ParseAddrPort(addr); err == nil {
			refused.Addr = net.TCPAddrFromAddrPort(at)
		}
		return nil, refused
	}
	up, down := newStream(), newStream()
	near := &memoryConn{in: down, out: up, local: &net.TCPAddr{}, remote: l.addr}
	l.queue <- &memoryConn{in: up, out: down, local: l.addr, remote: near.local}
	n.conns = append(n.conns, near)
	return near, nil
}

// Redirect makes new connections to one address reach another, as a wrong DNS record does.
func (n *Network) Redirect(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.redirects[from] = to
}

// Cut closes every connection from the listening end.
func (n *Network) Cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		_ = (&memoryConn{in: c.out, out: c.in}).Close()
	}
}

// HideCloses makes the connections so far fall silent when their server closes them, as after a power cut.
func (n *Network) HideCloses() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		c.in.update(func() { c.in.closeHidden = true })
	}
}

// Dials returns the number of connections that were ever opened.
func (n *Network) Dials() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.conns)
}

type memoryListener struct {
	network *Network
	addr    net.Addr
	queue   chan net.Conn
}

func (l *memoryListener) Addr() net.Addr { return l.addr }

func (l *memoryListener) Accept() (net.Conn, error) {
	if c, ok := <-l.queue; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *memoryListener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr.String()] == l {
		delete(l.network.listeners, l.addr.String())
		close(l.queue)
		for c := range l.queue {
			_ = c.Close()
		}
	}
	return nil
}
