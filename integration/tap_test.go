//go:build integration

package integration

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil/workers"
)

// tap intercepts the requests of a worker in this process, one at a time, and decides whether each one
// or its response is lost.
type tap struct {
	mu      sync.Mutex
	decide  func(*tapped) tapAction
	pending []*tapped // requests that were sent and have no response yet
}

type tapAction int

const (
	pass         tapAction = iota
	loseRequest            // the connection closes before the request is sent
	loseResponse           // the connection closes when the response arrives
)

// tapped is an intercepted request, which can be sent again later.
type tapped struct {
	kmsg.Request
	conn  *tappedConn
	addr  string
	frame []byte // may be changed in place
}

// through routes a worker's connections through a tap, which intercepts the worker's requests.
func through(t *tap) func(*workers.Worker) {
	return func(w *workers.Worker) {
		w.Config = sarama.NewConfig()
		w.Config.Net.Proxy.Enable, w.Config.Net.Proxy.Dialer = true, t
	}
}

// holds wraps a condition so that it runs under the tap's lock. The condition then never runs
// concurrently with the callback that decides what happens to each intercepted request.
func (t *tap) holds(condition func() bool) func() bool {
	return func() bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		return condition()
	}
}

// Dial implements sarama's Net.Proxy.Dialer.
func (t *tap) Dial(network, addr string) (net.Conn, error) {
	c, err := net.DialTimeout(network, addr, patience)
	if err != nil {
		return nil, err
	}
	return &tappedConn{c, t, addr}, nil
}

type tappedConn struct {
	net.Conn
	tap  *tap
	addr string
}

// Write expects one whole request.
func (c *tappedConn) Write(frame []byte) (int, error) {
	r := &tapped{conn: c, addr: c.addr, frame: bytes.Clone(frame)}
	if err := r.decode(); err != nil {
		return 0, err
	}
	c.tap.mu.Lock()
	decision := c.tap.decide(r)
	if decision == pass {
		c.tap.pending = append(c.tap.pending, r)
	}
	c.tap.mu.Unlock()
	switch decision {
	case pass:
		return c.Conn.Write(r.frame)
	case loseResponse:
		_, _ = exchange(c.Conn, r.frame) // the worker sees a closed connection in any case
	}
	return len(frame), c.Close()
}

func (c *tappedConn) Read(b []byte) (int, error) {
	defer c.forget()
	return c.Conn.Read(b)
}

// Close must not be called from the tap's decide function, which holds the tap's lock.
func (c *tappedConn) Close() error {
	defer c.forget()
	return c.Conn.Close()
}

// forget removes the connection's request from those that are pending.
func (c *tappedConn) forget() {
	c.tap.mu.Lock()
	defer c.tap.mu.Unlock()
	c.tap.pending = slices.DeleteFunc(c.tap.pending, func(r *tapped) bool { return r.conn == c })
}

func (r *tapped) decode() error {
	const keyAt, versionAt, clientIDAt = 4, 6, 12
	be := binary.BigEndian
	r.Request = kmsg.RequestForKey(int16(be.Uint16(r.frame[keyAt:])))
	r.SetVersion(int16(be.Uint16(r.frame[versionAt:])))
	body := r.frame[clientIDAt+2+int(be.Uint16(r.frame[clientIDAt:])):]
	if r.IsFlexible() {
		body = body[1:] // no tagged fields
	}
	return r.ReadFrom(body)
}

func (r *tapped) is(key kmsg.Key) bool { return r.Key() == int16(key) }

// writesOutputs reports whether r is a Produce request in a transaction.
func (r *tapped) writesOutputs() bool {
	produce, ok := r.Request.(*kmsg.ProduceRequest)
	return ok && produce.TransactionID != nil
}

func exchange(c net.Conn, frame []byte) ([]byte, error) {
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		return nil, err
	}
	if _, err := c.Write(frame); err != nil {
		return nil, err
	}
	var size uint32
	if err := binary.Read(c, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	response := make([]byte, size)
	_, err := io.ReadFull(c, response)
	return response, err
}

// deliver sends a transactional request on a new connection, as if the network had delayed it. It returns
// the first error code in the response.
func (r *tapped) deliver() (code int16, err error) {
	c, err := net.DialTimeout("tcp", r.addr, patience)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	response, err := exchange(c, r.frame)
	if err != nil {
		return 0, err
	}
	resp, body := r.ResponseKind(), response[4:]
	if resp.IsFlexible() {
		body = body[1:]
	}
	if err := resp.ReadFrom(body); err != nil {
		return 0, err
	}
	switch resp := resp.(type) {
	case *kmsg.EndTxnResponse:
		code = resp.ErrorCode
	case *kmsg.TxnOffsetCommitResponse:
		code = resp.Topics[0].Partitions[0].ErrorCode
	case *kmsg.ProduceResponse:
		code = resp.Topics[0].Partitions[0].ErrorCode
	}
	return code, nil
}

func (s *fixture) mustDeliver(r *tapped) {
	s.t.Helper()
	code, err := r.deliver()
	require.NoError(s.t, err)
	require.Zero(s.t, code, "error code of the delayed %s", kmsg.NameForKey(r.Key()))
}
