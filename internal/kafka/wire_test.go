package kafka

import (
	"encoding/binary"
	"net"
	"sync"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// wire wraps the listeners of an embedded broker (kfake.ListenFn(w.Listen)), and lets a test intercept
// the broker's responses. The broker writes each response with one Write, after it has acted on the
// request.
type wire struct {
	network *memnet.Network

	mu          sync.Mutex
	interceptor func(c net.Conn, key int16, frame []byte) (handled bool)
}

// intercept passes each response to f. If f returns true, it has handled the response, and the response
// is not forwarded.
func (w *wire) intercept(f func(c net.Conn, key int16, frame []byte) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.interceptor = f
}

func (w *wire) Listen(network, addr string) (net.Listener, error) {
	l, err := w.network.Listen(network, addr)
	return &wireListener{l, w}, err
}

type wireListener struct {
	net.Listener
	w *wire
}

func (l *wireListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &wireConn{Conn: c, w: l.w, keys: map[int32]int16{}}, nil
}

type wireConn struct {
	net.Conn
	w    *wire
	mu   sync.Mutex
	head []byte // the start of the request that is being read
	left int
	keys map[int32]int16 // the API key of each request, by correlation ID
}

func (c *wireConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range p[:n] {
		if len(c.head) < 12 {
			c.head = append(c.head, b)
			switch len(c.head) {
			case 4:
				c.left = int(binary.BigEndian.Uint32(c.head))
				continue
			case 12:
				c.keys[int32(binary.BigEndian.Uint32(c.head[8:]))] = int16(binary.BigEndian.Uint16(c.head[4:]))
			}
		}
		if len(c.head) > 4 {
			if c.left--; c.left == 0 {
				c.head = c.head[:0]
			}
		}
	}
	return n, err
}

func (c *wireConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	key, ok := c.keys[int32(binary.BigEndian.Uint32(p[4:]))]
	c.mu.Unlock()
	c.w.mu.Lock()
	f := c.w.interceptor
	c.w.mu.Unlock()
	if ok && f != nil && f(c.Conn, key, p) {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
