package kafka

import (
	"slices"
	"time"
)

// lookups counts the recent metadata requests.
type lookups struct {
	since time.Time
	count int
}

// add counts a request. It reports true, and starts over, if three have been spread over one to four seconds.
func (l *lookups) add(now time.Time) (repeated bool) {
	if now.Sub(l.since) > 2*IOLimit {
		*l = lookups{since: now}
	}
	l.count++
	repeated = l.count >= 3 && now.Sub(l.since) >= IOLimit/2
	if repeated {
		*l = lookups{}
	}
	return repeated
}

// crossCheckIfRepeated starts a cross-check in the background if callers keep asking for metadata. They do
// that when its routes fail, and a broker that is cut off would give them the same routes for ever.
func (c *Client) crossCheckIfRepeated(topics []string) {
	c.mu.Lock()
	repeated := c.lookups.add(time.Now())
	c.mu.Unlock()
	if repeated && c.crossChecking.CompareAndSwap(false, true) {
		topics = slices.Clone(topics)
		c.background(func() {
			defer c.crossChecking.Store(false)
			c.CrossCheck(c.ctx, topics...)
		})
	}
}
