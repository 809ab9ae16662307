package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/neterr"
)

// sarama opens a connection on its own goroutine, using our dialer and the user's SASL settings.
// That goroutine cannot be cancelled, so it is stopped by closing its socket. Once it has finished,
// the client writes its own requests to the connection. sarama uses it again only to renew the SASL
// session.

// opening is a connection that is being opened.
type opening struct {
	addr   string
	d      *dialer
	broker *sarama.Broker
	ctx    context.Context
	cancel context.CancelFunc

	anyCluster bool // the cluster ID is not checked
}

func (c *Client) newOpening(addr string) *opening {
	o := &opening{addr: addr, d: c.set.dialer(), broker: sarama.NewBroker(addr)}
	o.ctx, o.cancel = context.WithTimeout(c.ctx, c.RequestTimeout())
	o.d.ctx = o.ctx
	return o
}

// open connects and authenticates, and records the result for the address.
func (c *Client) open(o *opening) (*conn, error) {
	defer o.cancel()
	if err := c.historyOf(o.addr).backoffErr(); errors.Is(err, ErrAuthentication) {
		return nil, err
	}
	// A proxy dialer may ignore the context, so wait for sarama only once the dial has returned.
	ready, markReady := context.WithCancel(o.ctx)
	o.d.ready = markReady
	config := c.set.config(o.d)
	o.d.session.logInAs(c.set.logins, config)
	if err := openBroker(o.broker, config, o.d); err != nil {
		o.d.fail(err)
	}
	<-ready.Done()
	n, err := c.establish(o)
	switch history := c.historyOf(o.addr); {
	case err == nil:
		history.recordSuccess()
	case o.ctx.Err() == nil && !timedOut(err): // a cancelled dial says nothing about the broker, and a timeout has already waited
		history.recordFailure(err)
	}
	return n, err
}

func (c *Client) establish(o *opening) (*conn, error) {
	if err := o.ctx.Err(); err != nil {
		o.abandon()
		return nil, openError(o.addr, "", noResponse(err))
	}
	stop := context.AfterFunc(o.ctx, o.d.close)
	ok, err := o.broker.Connected()
	if !ok && err == nil {
		err = io.ErrUnexpectedEOF
	}
	if d := o.d.failed(); d != nil {
		err = d // the dialer's error is more specific than sarama's
	}
	if err != nil {
		stop()
		o.d.close()
		_ = o.broker.Close()
		if ctx := o.ctx.Err(); ctx != nil {
			err = noResponse(ctx)
		}
		return nil, openError(o.addr, o.d.hint(err, c.historyOf(o.addr)), err)
	}
	n := &conn{
		addr: o.addr, history: c.historyOf(o.addr), nc: o.d.nc, raw: o.d.raw, broker: o.broker, forget: c.forget,
		form:    kmsg.NewRequestFormatter(kmsg.FormatterClientID(c.set.clientID)),
		session: &o.d.session, readTimeout: c.set.readTimeout, writeTimeout: c.set.writeTimeout,
	}
	if err := n.loginWithKerberos(); err != nil {
		stop()
		n.close()
		if ctx := o.ctx.Err(); ctx != nil {
			err = noResponse(ctx)
		}
		return nil, openError(o.addr, o.d.hint(err, n.history), err)
	}
	if err = n.learnVersions(o.ctx, o.d.versions.take()); err == nil && !o.anyCluster {
		err = c.verifyCluster(o.ctx, n)
	}
	if err != nil {
		stop()
		n.close()
		return nil, openError(o.addr, "", err)
	}
	if !stop() {
		n.close()
		return nil, openError(o.addr, "", noResponse(o.ctx.Err()))
	}
	if !c.register(n) {
		n.close()
		return nil, ErrClosed
	}
	return n, nil
}

// abandon cancels an opening and releases its resources.
func (o *opening) abandon() {
	o.cancel()
	o.d.close()
	if o.d.dialled() {
		_ = o.broker.Close() // waits for sarama's goroutines, which end as their connection is closed
	}
}

func timedOut(err error) bool {
	timeout, ok := errors.AsType[net.Error](err)
	return ok && timeout.Timeout()
}

func noResponse(err error) error { return fmt.Errorf("no response: %w", err) }

// dialer opens one connection for sarama, and keeps it for the client.
type dialer struct {
	net   net.Dialer
	proxy interface {
		Dial(network, addr string) (net.Conn, error)
	}
	tls       *tls.Config  // nil without TLS
	file      FileSettings // renews tls
	rawTokens bool         // SASL tokens arrive without a Kafka header, so they can be shorter than one
	ctx       context.Context
	ready     func()

	session  saslSession
	versions overheardVersions

	mu       sync.Mutex
	raw      net.Conn // the socket, or the proxy's connection
	nc       net.Conn // raw, wrapped in TLS if that is enabled
	closed   bool
	err      error
	head     []byte    // the first bytes that the peer sent
	activeAt time.Time // when the dial began or last made progress
}

func (d *dialer) markProgress() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.activeAt = time.Now()
}

// silence returns how long the dial has made no progress.
func (d *dialer) silence() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Since(d.activeAt)
}

// Dial connects, unless d.ctx ends first.
func (d *dialer) Dial(network, addr string) (net.Conn, error) {
	nc, err := d.dial(network, addr)
	if err != nil {
		d.fail(err)
		return nil, err
	}
	return &handshakeConn{Conn: nc, d: d}, nil
}

func (d *dialer) dial(network, addr string) (net.Conn, error) {
	raw, err := d.connect(network, addr)
	if err != nil {
		return nil, err
	}
	if err := d.hold(raw); err != nil {
		_ = raw.Close()
		return nil, err
	}
	nc := raw
	if d.tls != nil {
		cfg := d.file.currentTLS(d.tls)
		if cfg.ServerName == "" {
			cfg = cfg.Clone()
			cfg.ServerName, _, _ = net.SplitHostPort(addr)
		}
		ctx, cancel := context.WithTimeout(d.ctx, d.net.Timeout)
		defer cancel()
		t := tls.Client(raw, cfg)
		if err := t.HandshakeContext(ctx); err != nil {
			_ = raw.Close()
			return nil, err
		}
		nc = t
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.nc, d.activeAt = nc, time.Now()
	return nc, nil
}

func (d *dialer) connect(network, addr string) (net.Conn, error) {
	switch p := d.proxy.(type) {
	case nil:
		return d.net.DialContext(d.ctx, network, addr)
	case interface {
		DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	}:
		ctx, cancel := context.WithTimeout(d.ctx, d.net.Timeout)
		defer cancel()
		return p.DialContext(ctx, network, addr)
	default:
		return p.Dial(network, addr)
	}
}

// hold stores the connection so that close can reach it. It fails if close was already called.
func (d *dialer) hold(raw net.Conn) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return net.ErrClosed
	}
	d.raw, d.activeAt = raw, time.Now()
	return nil
}

// close closes the connection, and makes a dial that is still running fail.
func (d *dialer) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	if d.raw != nil {
		_ = d.raw.Close()
	}
}

// fail ends the wait for the dial. The first error is kept, because later ones follow from it.
func (d *dialer) fail(err error) {
	d.mu.Lock()
	d.err = cmp.Or(d.err, err)
	d.mu.Unlock()
	d.ready()
}

func (d *dialer) recordFirstBytes(head []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.head = append(d.head, head...)
}

// sentAlert reports whether the peer's first bytes were a TLS alert.
func (d *dialer) sentAlert() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.head) > 1 && d.head[0] == 0x15 && d.head[1] == 3
}

func (d *dialer) failed() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err
}

func (d *dialer) dialled() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.raw != nil
}

// answered reports whether the peer has completed a TLS handshake or sent anything else.
func (d *dialer) answered() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.tls != nil && d.nc != nil || len(d.head) > 0
}

// hint returns the likely configuration mistake behind err, or "". It judges by the peer's first
// bytes, or their absence. A broker that has worked before and disconnects only a few times is
// probably restarting, and gets no hint.
func (d *dialer) hint(err error, history *dialHistory) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch h := string(d.head); {
	case h == "HTTP":
		return "this port serves HTTP, not Kafka"
	case errors.As(err, new(tls.RecordHeaderError)):
		return "this port does not use TLS"
	case isRemoteAlert(err):
		return "the broker rejected the TLS handshake: check the client certificate"
	case errors.Is(err, errNotKafka):
		return fmt.Sprintf("it starts with %q", h)
	case history.suspectsSettings(err):
		return hintDisconnected
	}
	return ""
}

const hintDisconnected = "the broker closed the connection: check TLS, SASL and the credentials, and the broker's max.connections.per.ip"

func disconnected(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || neterr.Reset(err)
}

// handshakeConn is the connection as sarama sees it. It tells the dialer when the first bytes
// arrive. After any error it closes the connection, because sarama would otherwise retry with an
// older version, wait for another timeout, and then report success.
//
// It also checks the size of each response, because sarama allocates whatever size a response
// declares, up to 4 GiB, before it reads the body.
type handshakeConn struct {
	net.Conn
	d    *dialer
	done bool
	err  error
	size [4]byte
	have int   // how many bytes of size have been read
	left int64 // unread bytes of the current response
}

// The size limits for the responses that sarama reads, which hold API versions or SASL tokens.
const (
	minHandshakeResponse = 4 // a correlation ID
	maxHandshakeResponse = 1 << 20
)

var (
	errNotKafka = errors.New("not a Kafka response")
	errWantsTLS = errors.New("this port requires TLS")
)

func (h *handshakeConn) Write(b []byte) (int, error) {
	h.d.session.wrote(b)
	h.d.versions.wrote(b)
	n, err := h.Conn.Write(b)
	return n, h.check(err)
}

func (h *handshakeConn) SetReadDeadline(t time.Time) error { return h.check(h.Conn.SetReadDeadline(t)) }
func (h *handshakeConn) SetWriteDeadline(t time.Time) error {
	return h.check(h.Conn.SetWriteDeadline(t))
}

// check returns err. If that is not nil, it first ends the dial and closes the connection.
func (h *handshakeConn) check(err error) error {
	if err != nil {
		h.d.fail(err)
		h.d.close()
	}
	return err
}

func (h *handshakeConn) Read(b []byte) (int, error) {
	if h.err != nil {
		return 0, h.err
	}
	n, err := h.Conn.Read(b)
	first := !h.done
	if first {
		h.done = true
		h.d.recordFirstBytes(b[:min(n, 4)])
		defer h.d.ready()
	}
	if !h.checkSizes(b[:n]) {
		n, err = 0, errNotKafka
		if first && h.d.sentAlert() {
			err = errWantsTLS
		}
		h.err = err
	} else if n == 0 {
		h.err = err
	}
	_ = h.check(h.err)
	h.d.markProgress()
	h.d.session.read(b[:n])
	h.d.versions.read(b[:n])
	return n, err
}

// checkSizes tracks the boundaries between responses. It returns false if a size is out of range.
func (h *handshakeConn) checkSizes(b []byte) bool {
	for len(b) > 0 {
		if h.left > 0 {
			n := min(int64(len(b)), h.left)
			h.left -= n
			b = b[n:]
			continue
		}
		h.size[h.have] = b[0]
		h.have++
		b = b[1:]
		if h.have < len(h.size) {
			continue
		}
		h.have, h.left = 0, int64(binary.BigEndian.Uint32(h.size[:]))
		if h.left > maxHandshakeResponse || h.left < minHandshakeResponse && !h.d.rawTokens {
			return false
		}
	}
	return h.have == 0 || h.size[0] == 0
}

func tlsConfig(c *tls.Config) *tls.Config {
	if c == nil {
		return &tls.Config{MinVersion: tls.VersionTLS12}
	}
	return c
}
