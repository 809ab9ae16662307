package forward

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) {
	testutil.VerifyNoLeaks(m)
}

const patience = time.Minute

var quietLog = log.New(io.Discard, "", 0)

// message returns a message of orders/3 with fencing token 7. headers alternates between names and values.
func message(offset int64, value string, headers ...string) *marshal.Message {
	m := sarama.ConsumerMessage{Topic: "orders", Partition: 3, Offset: offset, Value: []byte(value), Timestamp: time.UnixMilli(1_700_000_000_123)}
	for i := 0; i < len(headers); i += 2 {
		m.Headers = append(m.Headers, &sarama.RecordHeader{Key: []byte(headers[i]), Value: []byte(headers[i+1])})
	}
	return marshal.NewTestMessage(m, 7)
}

// forwarderTo returns a Forwarder that posts to address and emits replies to "invoices". It is not
// running: the test calls its handle method directly.
func forwarderTo(t *testing.T, address string, change ...func(*Config)) *Forwarder {
	target, err := url.Parse(address)
	require.NoError(t, err)
	config := Config{URL: target, ContentType: DefaultContentType, OutputTopic: "invoices", Timeout: patience}
	for _, f := range change {
		f(&config)
	}
	f := New(config, marshal.RunOptions{Concurrency: 8, MaxAttempts: 3})
	t.Cleanup(f.client.closeIdleConnections)
	return f
}

// serve starts a service, and returns a Forwarder to it.
func serve(t *testing.T, handler http.HandlerFunc, change ...func(*Config)) *Forwarder {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return forwarderTo(t, server.URL+"/orders", change...)
}

// hangUp reads the request, writes raw bytes and closes the connection.
func hangUp(w http.ResponseWriter, r *http.Request, raw string) {
	_, _ = io.Copy(io.Discard, r.Body)
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, raw)
}

// effect names what Run does with a handler's result.
func effect(err error) string {
	_, keyWaits := marshal.IsRetryAfter(err)
	_, workerWaits := marshal.IsUnavailable(err)
	_, postponed := marshal.IsPostponed(err)
	switch {
	case err == nil:
		return "commit"
	case marshal.IsPermanent(err):
		return "dead letter"
	case keyWaits:
		return "key waits"
	case workerWaits:
		return "worker waits"
	case postponed:
		return "postponed"
	}
	return "attempt"
}

// pipeListener is a listener in memory, which works under testing/synctest.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func newPipeListener() *pipeListener { return &pipeListener{make(chan net.Conn), make(chan struct{})} }

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l *pipeListener) Close() error {
	close(l.closed) // http.Server calls it once
	return nil
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, errors.New("connection refused")
	}
}

// serveInMemory is like serve, for a test on the fake clock.
func serveInMemory(t *testing.T, handler http.HandlerFunc, change ...func(*Config)) *Forwarder {
	listener, server := newPipeListener(), &http.Server{Handler: handler}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	return forwarderTo(t, "http://service/orders", append(change, func(c *Config) { c.Dial = listener.dial })...)
}
