package follow

import (
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
)

// maxSilence is how long a poll may go unanswered before its broker is in doubt. A host that is powered off
// closes no connection. This is less than kafka.IOLimit, after which other requests try new connections.
const maxSilence = 2 * coordlog.PollWait

// contact is what a rationalizer knows of whether its broker still has the log that it has read. It is safe for
// concurrent use.
type contact struct {
	mu         sync.Mutex
	verifiedAt time.Time // when the last response from that log arrived
	failed     bool      // a poll has got no response since then
}

func (c *contact) verify(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.verifiedAt, c.failed = now, false
}

func (c *contact) fail() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failed = true
}

// unverifiedSince is as in kafka.History.
func (c *contact) unverifiedSince(now time.Time) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed || now.Sub(c.verifiedAt) > maxSilence {
		return c.verifiedAt
	}
	return time.Time{}
}
