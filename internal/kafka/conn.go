package kafka

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// conn is a connection to a broker. One goroutine uses it at a time, but any goroutine may close
// it. It is closed after any read or write error, because a late response would otherwise be read
// as the response to the next request.
//
// The socket is used only through net.Conn. Raw system calls would save CPU by leaving the runtime's
// monitor thread asleep, but that thread also preempts the application's goroutines.
type conn struct {
	addr    string
	nc      net.Conn
	raw     net.Conn       // below TLS
	broker  *sarama.Broker // opened the connection and renews its SASL session; closing it ends its goroutine
	forget  func(*conn)
	history *dialHistory // shared by all connections to addr

	form     *kmsg.RequestFormatter
	versions map[int16]versions
	session  *saslSession
	corr     int32
	out      []byte
	borrowed *[]byte // from largeRequests, or nil; it holds the connection's own out meanwhile

	readTimeout, writeTimeout time.Duration

	pool      *pool     // nil while it is being opened
	forFetch  bool      // it was dialed for a fetch, and has not been acquired yet
	dedicated bool      // see need
	openedAt  time.Time // when it joined the pool
	aliveAt   time.Time // when the latest response arrived
	throttle  throttle  // announced in that response

	refusals        map[topicPartition]refusals // see recordResult
	refusalPatience time.Duration               // how long refusals may last
	suspect         bool                        // it may lead to the wrong broker, and is to be replaced

	shut   sync.Once
	closed atomic.Bool
}

// largeRequests holds the memory, as *[]byte, in which requests above largeRequest bytes are encoded. A connection
// borrows it only until it has sent one, so that the many connections of a busy writer cost little.
var largeRequests = sync.Pool{New: func() any { return new([]byte) }}

const largeRequest = 64 << 10

// maxResponseSize is the size limit, in bytes, for responses other than Fetch.
const maxResponseSize = 100 << 20

// close closes the connection and interrupts any running call. It closes the socket first, because
// an orderly shutdown by TLS or sarama could block on a dead peer.
func (n *conn) close() {
	n.shut.Do(func() {
		n.closed.Store(true)
		_ = n.raw.Close()
		_ = n.broker.Close()
		if n.forget != nil {
			n.forget(n)
		}
	})
}

// exchange sends r and waits up to timeout for the response. The error is Refused if nothing was sent.
func (n *conn) exchange(ctx context.Context, r *request, timeout time.Duration) (kmsg.Response, error) {
	if wait := r.delayOn(n); wait > 0 {
		clock.Sleep(ctx, wait)
	}
	if err := ctx.Err(); err != nil {
		return nil, refused{err}
	}
	resp, err := n.prepare(r)
	if err != nil {
		return nil, refused{err}
	}
	err = n.interruptible(ctx, func() error {
		if err := n.authenticate(); err != nil {
			return refused{err}
		}
		err := n.flush()
		if err == nil {
			err = n.receive(resp, timeout)
		}
		if err != nil {
			return n.fail(kmsg.NameForKey(resp.Key()), err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// interruptible runs use, and closes the connection if ctx ends meanwhile.
func (n *conn) interruptible(ctx context.Context, use func() error) error {
	stop := context.AfterFunc(ctx, n.close)
	err := use()
	if stop() {
		return err
	}
	n.close()
	if err == nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w: %w", ctx.Err(), err)
}

// prepare encodes r for this broker, and returns an empty response of the same version.
func (n *conn) prepare(r *request) (kmsg.Response, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := n.pick(r.msg, r.lo, r.hi); err != nil {
		return nil, err
	}
	if r.size > largeRequest {
		n.borrowed = largeRequests.Get().(*[]byte)
		n.out, *n.borrowed = *n.borrowed, n.out
	}
	n.out = slices.Grow(n.out[:0], r.size)
	n.encode(r.msg)
	return r.msg.ResponseKind(), nil
}

// encode buffers a request under the next correlation ID.
func (n *conn) encode(req kmsg.Request) {
	n.corr++
	n.out = n.form.AppendRequest(n.out[:0], req, n.corr)
}

// flush writes the buffered request.
func (n *conn) flush() error {
	if err := n.nc.SetWriteDeadline(n.deadline(n.writeTimeout)); err != nil {
		return err
	}
	_, err := n.nc.Write(n.out)
	if n.borrowed != nil {
		n.out, *n.borrowed = *n.borrowed, n.out
		largeRequests.Put(n.borrowed)
		n.borrowed = nil
	}
	return err
}

// deadline returns when timeout ends, not counting the time for which the connection is throttled.
func (n *conn) deadline(timeout time.Duration) time.Time {
	return time.Now().Add(n.throttle.remaining() + timeout)
}

// receive reads the response to the latest request. timeout limits each pause, not the total time.
func (n *conn) receive(resp kmsg.Response, timeout time.Duration) error {
	var header [4]byte
	if err := n.fill(header[:], timeout); err != nil {
		return err
	}
	size, err := responseSize(header, maxResponseSize)
	if err != nil {
		return err
	}
	buf := make([]byte, size)
	if err := n.fill(buf, timeout); err != nil {
		return err
	}
	if err := n.decode(buf, n.corr, resp); err != nil {
		return err
	}
	if n.corr > 1 { // the first request is ApiVersions, which needs no authentication
		n.history.recordResponse()
	}
	return nil
}

// responseSize decodes and checks the size that precedes a response.
func responseSize(header [4]byte, limit int64) (int64, error) {
	size := int64(binary.BigEndian.Uint32(header[:]))
	if size < 4 || size > limit {
		return 0, fmt.Errorf("%w: a response of %d bytes (the limit is %d)", ErrCorrupt, size, limit)
	}
	return size, nil
}

func (n *conn) fill(b []byte, timeout time.Duration) error {
	for len(b) > 0 {
		read, err := n.readSome(b, len(b), n.deadline(timeout))
		if err != nil {
			return err
		}
		b = b[read:]
	}
	return nil
}

// minProgress is the number of bytes that count as progress, so that a trickle still times out.
const minProgress = 4 << 10

// readSome reads at least want or minProgress bytes. After a timeout, reading can continue.
func (n *conn) readSome(b []byte, want int, deadline time.Time) (int, error) {
	if err := n.nc.SetReadDeadline(deadline); err != nil {
		return 0, err
	}
	return io.ReadAtLeast(n.nc, b, min(want, minProgress))
}

// decode decodes a response, which must have the correlation ID corr. resp may point into buf.
func (n *conn) decode(buf []byte, corr int32, resp kmsg.Response) error {
	if got := int32(binary.BigEndian.Uint32(buf)); got != corr {
		return fmt.Errorf("%w: response to request %d, not %d", ErrCorrupt, got, corr)
	}
	if err := decodeBody(buf[4:], resp); err != nil {
		return err
	}
	n.noteResponse(resp)
	return nil
}

// noteResponse records that resp has just arrived.
func (n *conn) noteResponse(resp kmsg.Response) {
	n.aliveAt = time.Now()
	n.throttle = throttleOf(resp, n.aliveAt)
}

// decodeBody decodes the bytes after the correlation ID.
func decodeBody(buf []byte, resp kmsg.Response) error {
	if resp.IsFlexible() && resp.Key() != int16(kmsg.ApiVersions) {
		var err error
		if buf, err = skipTags(buf); err != nil {
			return err
		}
	}
	if err := resp.ReadFrom(buf); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}

// skipTags skips the tagged fields of a response header.
func skipTags(b []byte) ([]byte, error) {
	uvarint := func() uint64 {
		v, w := binary.Uvarint(b)
		b = b[max(w, 0):]
		if w <= 0 {
			b = nil
		}
		return v
	}
	for left := uvarint(); left > 0; left-- {
		uvarint()
		size := uvarint()
		if size > uint64(len(b)) || b == nil {
			return nil, fmt.Errorf("%w: invalid response header", ErrCorrupt)
		}
		b = b[size:]
	}
	if b == nil {
		return nil, fmt.Errorf("%w: invalid response header", ErrCorrupt)
	}
	return b, nil
}

// fail closes the connection after err, and returns a ConnError that describes it.
func (n *conn) fail(op string, err error) error {
	n.close()
	if n.pool != nil && disconnected(err) {
		n.pool.markFailing()
		n.pool.expire(time.Now()) // a restart or an idle timeout has probably closed the others too
	}
	if n.corr <= 2 && n.history.suspectsSettings(err) { // a broker that requires SASL disconnects at the first request after ApiVersions
		err = fmt.Errorf("%w (%s)", err, hintDisconnected)
	}
	return &ConnError{Addr: n.addr, Op: op + " at", Err: err}
}
