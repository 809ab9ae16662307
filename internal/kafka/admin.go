package kafka

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file sends the requests that describe, create, grow or delete a topic. While ZooKeeper is down, each
// copy of such a request holds one of the broker's few request threads, even after its connection has closed.
// So unlike other requests, they are not repeated when they are overdue.

const (
	// adminWait is how long a broker is asked to wait for a change to a topic.
	adminWait = 3 * time.Second
	// adminPatience is how long a caller waits for a broker that answers other requests promptly.
	adminPatience = adminWait + IOLimit
	// adminLifetime is how long a request stays pending after that. Kafka closes a connection that
	// has been silent for this long.
	adminLifetime = 10 * time.Minute
)

var (
	errPending     = errors.New("no response yet; check that the cluster's controller, or its ZooKeeper, is up")
	errInterrupted = errors.New("stopped waiting for the response")
)

// sendToController sends a request to the controller with sendAdmin.
func (c *Client) sendToController(ctx context.Context, req kmsg.Request, lo, hi int16) (kmsg.Response, error) {
	c.mu.Lock()
	addr, ok := c.brokers[c.controller]
	c.mu.Unlock()
	if !ok {
		return nil, fmt.Errorf("controller: %w", ErrUnknownBroker)
	}
	return c.sendAdmin(ctx, addr, req, lo, hi)
}

// sendDescribe sends a DescribeConfigs request with sendAdmin, to a broker that responds. That is normally
// the home broker, so the next call finds the request pending there.
func (c *Client) sendDescribe(ctx context.Context, req *kmsg.DescribeConfigsRequest) (kmsg.Response, error) {
	n, err := c.newSearch().acquire(ctx, need{})
	if err != nil {
		return nil, err
	}
	n.pool.release(n)
	return c.sendAdmin(ctx, n.addr, req, 0, 4)
}

// sendAdmin sends a request to the broker at addr, or waits for an equal one that is pending there. It returns
// errPending if the response is overdue, and errInterrupted if ctx ends first. The request then stays pending.
func (c *Client) sendAdmin(ctx context.Context, addr string, msg kmsg.Request, lo, hi int16) (kmsg.Response, error) {
	// The request outlives ctx. Connecting beforehand lets the caller see the delays and errors of the dial.
	p, brokerLeft := c.pool(addr), c.watchCoordinators(addr)
	n, err := c.connect(ctx, p, need{}, brokerLeft)
	if err != nil {
		return nil, refused{err}
	}
	p.release(n)

	outcome := c.adminRequests.DoChan(adminKey(addr, msg, hi), func() (any, error) {
		n, err := c.connect(p.stay.ctx, p, provenNow(), brokerLeft)
		if err != nil {
			return nil, refused{err}
		}
		return c.roundTripOnce(p.stay.ctx, n, &request{msg: msg, lo: lo, hi: hi, wait: adminLifetime})
	})

	slowness := 2 * time.Duration(c.latestResponse.Load())
	select {
	case result := <-outcome:
		resp, _ := result.Val.(kmsg.Response)
		return resp, result.Err
	case <-time.After(adminPatience + slowness):
		err = errPending
	case <-ctx.Done():
		err = fmt.Errorf("%w: %w", errInterrupted, ctx.Err())
	}
	return nil, &ConnError{Addr: addr, Op: kmsg.NameForKey(msg.Key()) + " at", Err: err}
}

// provenNow asks for a connection that has just carried a response. A NAT gateway may have forgotten
// an idle one, and a request that is lost there would be repeated only after adminLifetime.
func provenNow() need { return need{aliveSince: time.Now().Add(-IOLimit / 2)} }

// adminKey returns a string that is the same for equal requests to one broker.
func adminKey(addr string, msg kmsg.Request, newestVersion int16) string {
	msg.SetVersion(newestVersion) // so that the encoding has every field
	return fmt.Sprint(addr, msg.Key(), msg.AppendTo(nil))
}
