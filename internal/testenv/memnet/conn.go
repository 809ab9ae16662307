package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// maxIdleBuffer is the most memory that an empty stream keeps, so that tests can measure the heap.
const maxIdleBuffer = 64 << 10

// stream is one direction of a connection.
type stream struct {
	mu                         sync.Mutex
	changed                    sync.Cond
	data                       bytes.Buffer
	readerClosed, writerClosed bool
	closeHidden                bool // the reader does not see that the writer has closed
	deadline                   time.Time
}

func newStream() *stream {
	s := new(stream)
	s.changed.L = &s.mu
	return s
}

func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

type memoryConn struct {
	in, out       *stream
	local, remote net.Addr
}

func (c *memoryConn) Read(b []byte) (int, error) {
	s := c.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.readerClosed:
			return 0, net.ErrClosed
		case !s.deadline.IsZero() && !time.Now().Before(s.deadline):
			return 0, os.ErrDeadlineExceeded
		case s.data.Len() > 0:
			n, err := s.data.Read(b)
			if s.data.Len() == 0 && s.data.Cap() > maxIdleBuffer {
				s.data = bytes.Buffer{}
			}
			return n, err
		case s.writerClosed && !s.closeHidden:
			return 0, io.EOF
		case s.deadline.IsZero():
			s.changed.Wait()
		default:
			timer := time.AfterFunc(time.Until(s.deadline), func() { s.update(func() {}) })
			s.changed.Wait()
			timer.Stop()
		}
	}
}

func (c *memoryConn) Write(b []byte) (n int, err error) {
	c.out.update(func() {
		if err = net.ErrClosed; !c.out.writerClosed {
			n, err = c.out.data.Write(b)
		}
	})
	return n, err
}

func (c *memoryConn) Close() error {
	c.in.update(func() { c.in.readerClosed = true })
	c.out.update(func() { c.out.writerClosed = true })
	return nil
}

func (c *memoryConn) SetReadDeadline(t time.Time) error {
	c.in.update(func() { c.in.deadline = t })
	return nil
}

func (c *memoryConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *memoryConn) SetWriteDeadline(time.Time) error { return nil } // writes never block
func (c *memoryConn) LocalAddr() net.Addr              { return c.local }
func (c *memoryConn) RemoteAddr() net.Addr             { return c.remote }
