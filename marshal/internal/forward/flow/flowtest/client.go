package flowtest

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow"
)

const idleTimeout = time.Second

// client stands in for the forwarder's HTTP client.
type client struct {
	model     *Model
	server    *Server
	began     time.Duration
	lifetimes flow.Lifetimes
	idle      []*pooled
}

type pooled struct {
	*Connection
	age     flow.Connection
	done    func(flow.Result) // nil while it is idle
	expires time.Duration     // when its request times out, or its idle time ends
}

func (c *client) now() time.Duration { return c.model.now - c.began }

// post makes a request, and later calls done.
func (c *client) post(message, key int, done func(flow.Result)) {
	p := c.connect()
	if p == nil {
		c.model.After(time.Millisecond, func() { done(flow.Result{Outcome: flow.Down}) })
		return
	}
	p.done, p.expires = done, c.now()+Timeout
	c.lifetimes.Sending(&p.age, c.now())
	p.Send(message, key, func(r Response) {
		p.done, p.expires = nil, c.now()+idleTimeout
		if c.lifetimes.Keeps(&p.age, r.Status != 0, c.now()) && !r.Closes {
			c.idle = append(c.idle, p)
		} else {
			p.Close()
		}
		done(flow.Result{Outcome: r.outcome(), Delay: r.RetryAfter})
	})
}

func (c *client) connect() *pooled {
	for len(c.idle) > 0 {
		p := c.idle[len(c.idle)-1]
		if c.idle = c.idle[:len(c.idle)-1]; !p.closed {
			return p
		}
	}
	p := &pooled{Connection: c.server.Connect()}
	if p.Connection == nil {
		return nil
	}
	c.model.After(idleTimeout, func() { c.watch(p) })
	return p
}

// watch applies the timeouts. One timer for each connection costs far less than two for each request.
func (c *client) watch(p *pooled) {
	switch {
	case p.closed:
	case c.now() < p.expires:
		c.model.After(min(p.expires-c.now(), idleTimeout), func() { c.watch(p) })
	case p.done == nil:
		p.Close()
		c.idle = slices.DeleteFunc(c.idle, func(other *pooled) bool { return other == p })
	default:
		p.Close()
		c.lifetimes.Keeps(&p.age, false, c.now())
		p.done(flow.Result{Outcome: flow.TimedOut})
	}
}

func (r Response) outcome() flow.Outcome {
	switch r.Status {
	case 0:
		return flow.Broken
	case 200:
		return flow.Accepted
	case 401:
		return flow.Deferred
	case 429:
		return flow.Throttled
	case 502, 504:
		return flow.BadGateway
	case 503:
		return flow.Unavailable
	}
	return flow.Failed
}
