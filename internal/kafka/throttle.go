package kafka

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// throttle is a period in which a broker ignores a connection, because a quota was exceeded
// (KIP-219). The broker announces it in the response to the request that exceeded the quota.
type throttle struct {
	length time.Duration
	until  time.Time
	cause  kmsg.Key // of that request
}

// throttleOf returns the throttle that begins with a response, or the zero value.
func throttleOf(resp kmsg.Response, now time.Time) throttle {
	if r, ok := resp.(kmsg.ThrottleResponse); ok {
		if millis, afterResponse := r.Throttle(); afterResponse && millis > 0 {
			length := time.Duration(millis) * time.Millisecond
			return throttle{length: length, until: now.Add(length), cause: kmsg.Key(resp.Key())}
		}
	}
	return throttle{}
}

// remaining returns how much longer the broker will ignore the connection.
func (t throttle) remaining() time.Duration {
	if t.length == 0 {
		return 0
	}
	return max(time.Until(t.until), 0)
}

// worthAvoiding reports whether a request would be overdue, but not on a new connection. Opening one takes
// ApiVersions and Metadata, so if the broker throttles those, any number of dials would not help.
func (t throttle) worthAvoiding() bool {
	return t.remaining() >= IOLimit && t.cause != kmsg.ApiVersions && t.cause != kmsg.Metadata
}

// String describes the throttle and names the quotas that can have caused it.
func (t throttle) String() string {
	quotas := "request_percentage quota"
	switch t.cause {
	case kmsg.Produce:
		quotas = "producer_byte_rate and request_percentage quotas"
	case kmsg.Fetch:
		quotas = "consumer_byte_rate and request_percentage quotas"
	case kmsg.CreateTopics, kmsg.CreatePartitions:
		quotas = "controller_mutation_rate and request_percentage quotas"
	}
	return fmt.Sprintf("throttling this client for %v; check the %s, which all clients with the same user or client.id can share", t.length, quotas)
}

// logThrottle logs the throttle of a connection, if it has one.
func (c *Client) logThrottle(n *conn) {
	if t := n.throttle; t.length > 0 {
		c.loggerFor(t.cause.Name() + " throttled at " + n.addr).Info(fmt.Sprintf("the broker at %s is %v", n.addr, t))
	}
}
