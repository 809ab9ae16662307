package workers

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// latentConn delays the bytes of a connection in both directions. As on a real network, the delays
// of pipelined requests overlap.
type latentConn struct {
	net.Conn // the caller's end of a pipe, which implements the deadlines
	remote   net.Conn
	cancel   context.CancelFunc
	relays   sync.WaitGroup
}

func withLatency(remote net.Conn, oneWay time.Duration) net.Conn {
	near, far := net.Pipe()
	ctx, cancel := context.WithCancel(context.Background())
	c := &latentConn{Conn: near, remote: remote, cancel: cancel}
	c.relay(ctx, remote, far, oneWay)
	c.relay(ctx, far, remote, oneWay)
	return c
}

// relay copies src to dst with a delay, and closes dst when src ends.
func (c *latentConn) relay(ctx context.Context, dst, src net.Conn, delay time.Duration) {
	type packet struct {
		due  time.Time
		data []byte
	}
	inFlight := make(chan packet, 256)
	c.relays.Go(func() {
		defer close(inFlight)
		buf := make([]byte, 32<<10)
		for {
			n, err := src.Read(buf)
			if err != nil {
				return
			}
			inFlight <- packet{time.Now().Add(delay), bytes.Clone(buf[:n])}
		}
	})
	c.relays.Go(func() {
		defer dst.Close()
		for p := range inFlight {
			if clock.Sleep(ctx, time.Until(p.due)) {
				_, _ = dst.Write(p.data) // the opposite relay notices a broken dst
			}
		}
	})
}

// Close drops the bytes in flight and waits for the relays to stop.
func (c *latentConn) Close() error {
	c.cancel()
	err := errors.Join(c.remote.Close(), c.Conn.Close())
	c.relays.Wait()
	return err
}
