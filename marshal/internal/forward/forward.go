// Package forward is the handler of "marshal forward". It posts each message to an HTTP service, and
// turns the response into a result for Consumer.Run. It uses only Marshal's exported API.
// docs/forward.md is its specification.
//
// request.go and response.go translate between messages and HTTP, and suspects.go decides which
// message crashes the service. Those three use no clock or socket.
package forward

import (
	"context"
	"fmt"
	"math"
	"net"
	"net/url"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kafka-marshal/marshal"
)

// Config describes the service, and how to treat its responses.
type Config struct {
	URL         *url.URL
	Headers     *HeaderFile   // may be nil
	ContentType string        // for records that have none
	OutputTopic string        // receives the replies, if set
	Timeout     time.Duration // of one request; it must be positive
	MaxAttempts int           // counted breaks that make a dead letter; 0 for no limit
	Concurrency int           // Run's, and so the most connections that are kept open

	dial func(ctx context.Context, network, addr string) (net.Conn, error) // nil for TCP
}

// Forwarder posts messages to one service.
type Forwarder struct {
	config   Config
	client   *client
	stopping context.Context

	// gate lets ordinary requests run together, and a suspect's request alone. It admits them in order,
	// so neither kind starves.
	gate *semaphore.Weighted

	mu       sync.Mutex
	suspects suspects
}

// wholeGate is the weight of a request that runs alone.
const wholeGate = math.MaxInt32

// New returns a Forwarder. stopping is Run's context: once it ends, no call waits for its turn.
func New(stopping context.Context, config Config) *Forwarder {
	return &Forwarder{config: config, client: newClient(config), stopping: stopping, gate: semaphore.NewWeighted(wholeGate)}
}

// Close closes the connections. Call it after Run has returned.
func (f *Forwarder) Close() { f.client.closeIdleConnections() }

// Handle is a marshal.Handler.
func (f *Forwarder) Handle(ctx context.Context, m *marshal.Message) error {
	id := messageID{partition{m.Topic, m.Partition}, m.Token(), m.Offset}
	f.mu.Lock()
	kind := f.suspects.next(id)
	f.mu.Unlock()

	r, v := f.try(ctx, m, id, kind)
	if r.outcome == broken && kind == ordinary && r.reused {
		// The service may only have closed an idle connection as the request left. That is no failure.
		kind = recheck
		r, v = f.try(ctx, m, id, kind)
	}

	switch r.outcome {
	case accepted:
		if len(r.reply) == 0 {
			return nil
		}
		return m.Emit(marshal.Output{Topic: f.config.OutputTopic, Key: m.Key, Value: r.reply})
	case rejected:
		return marshal.Permanent(r.err)
	case keyWaits:
		return marshal.RetryAfter(r.err, r.delay)
	case down:
		return marshal.Unavailable(r.err, r.delay)
	case broken:
		return brokenResult(r.err, kind, v)
	case abandoned:
		return marshal.Postpone(probeInterval)
	}
	return r.err
}

// try makes one request, and records what it shows about the message and the service.
func (f *Forwarder) try(ctx context.Context, m *marshal.Message, id messageID, kind requestKind) (result, verdict) {
	weight := int64(1)
	if kind != ordinary {
		weight = wholeGate
	}
	if !f.enter(ctx, weight) {
		return result{outcome: abandoned}, verdict{}
	}
	defer f.gate.Release(weight)

	r := f.client.post(ctx, m, kind)
	if r.outcome == broken && f.stopping.Err() != nil { // the service is probably stopping too
		r.outcome = abandoned
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return r, f.suspects.record(id, kind, r.outcome, f.config.MaxAttempts)
}

// enter waits for the gate, and reports whether it got in. The wait does not count towards the timeout.
func (f *Forwarder) enter(ctx context.Context, weight int64) bool {
	if f.gate.TryAcquire(weight) {
		return true
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(f.stopping, cancel)()
	return f.gate.Acquire(ctx, weight) == nil
}

// brokenResult is the handler's result after a connection has broken. It never uses up Run's attempts,
// which would also count the breaks that other messages have caused.
func brokenResult(cause error, kind requestKind, v verdict) error {
	switch {
	case v.guilty:
		return marshal.Permanent(brokenConnection{fmt.Errorf("this message probably crashes the service: the connection broke "+
			"%d times while it was sent alone", v.counted)})
	case kind == ordinary:
		// The pause keeps a service that drops every request from turning the whole backlog into suspects.
		return marshal.Unavailable(brokenConnection{fmt.Errorf("the connection broke, so the message will be sent alone: %w", cause)}, probeInterval)
	}
	return marshal.RetryAfter(brokenConnection{fmt.Errorf("the connection broke while the message was sent alone: %w", cause)}, v.delay)
}
