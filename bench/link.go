package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// A user of testutil/realkafka/kafka.sh.
const saslUser, saslPassword = "worker", "worker-secret"

// network describes the link between a client and the brokers.
type network struct {
	roundTrip time.Duration
	rate      float64 // bytes a second in each direction, for all connections together; 0 for no limit
}

var secureNetwork = network{roundTrip: 20 * time.Millisecond}

// listenLinks starts a relay to each target, and returns their addresses as the value of -link. The
// relays run in the parent process, so that their CPU time does not count against a client.
func (n network) listenLinks(targets ...string) (addrs string, stop func(), err error) {
	var listeners []net.Listener
	stop = func() {
		for _, l := range listeners {
			_ = l.Close()
		}
	}
	var all []string
	up, down := &wire{network: n}, &wire{network: n}
	for _, target := range targets {
		l, err := listenLink(target, up, down)
		if err != nil {
			stop()
			return "", nil, err
		}
		listeners, all = append(listeners, l), append(all, l.Addr().String())
	}
	return strings.Join(all, ","), stop, nil
}

// relayOf returns the address of a broker's relay. The brokers differ in their ports.
func relayOf(broker string) (string, error) {
	port := broker[strings.LastIndex(broker, ":"):]
	i := slices.IndexFunc(addresses(), func(addr string) bool { return strings.HasSuffix(addr, port) })
	if i < 0 {
		return "", fmt.Errorf("there is no relay to %s; -brokers must list every broker", broker)
	}
	return strings.Split(*link, ",")[i], nil
}

// listenLink relays connections to target, until the listener is closed.
func listenLink(target string, up, down *wire) (net.Listener, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", target)
			if err != nil {
				_ = near.Close() // the client reports it
				continue
			}
			go down.relay(near, far)
			go up.relay(far, near)
		}
	}()
	return l, nil
}

type packet struct {
	due  time.Time
	size int
	data [64 << 10]byte
}

var packets = sync.Pool{New: func() any { return new(packet) }}

// wire is one direction of a network.
type wire struct {
	network
	mu     sync.Mutex
	freeAt time.Time // when it has sent all packets so far
}

// maxQueueing is how far a connection may run ahead of the wire. It covers the lateness of timers, and is
// short so that a large response does not hold up the other connections.
const maxQueueing = 10 * time.Millisecond

// send returns the time at which a packet of this size will have been sent.
func (w *wire) send(size int) time.Time {
	now := time.Now()
	if w.rate == 0 {
		return now
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.freeAt.Before(now) {
		w.freeAt = now
	}
	w.freeAt = w.freeAt.Add(time.Duration(float64(size) / w.rate * float64(time.Second)))
	return w.freeAt
}

// relay copies src to dst, half a round trip later. As on a network, the delays overlap.
func (w *wire) relay(dst, src net.Conn) {
	inFlight := make(chan *packet, 1024)
	defer close(inFlight)
	go func() {
		defer dst.Close()
		for p := range inFlight {
			time.Sleep(time.Until(p.due))
			_, _ = dst.Write(p.data[:p.size]) // the opposite relay notices a broken dst
			packets.Put(p)
		}
	}()
	for {
		p := packets.Get().(*packet)
		n, err := src.Read(p.data[:])
		if err != nil {
			return
		}
		sent := w.send(n)
		p.due, p.size = sent.Add(w.roundTrip/2), n
		inFlight <- p
		time.Sleep(time.Until(sent) - maxQueueing)
	}
}

// linkDialer reaches the only broker through the link.
type linkDialer struct{}

func (linkDialer) Dial(network, _ string) (net.Conn, error) { return net.Dial(network, *link) }

func trustBroker() (*tls.Config, error) {
	pem, err := os.ReadFile(*caFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s has no certificate", *caFile)
	}
	return &tls.Config{RootCAs: roots}, nil
}
