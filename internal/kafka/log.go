package kafka

import (
	"slices"
	"time"
)

// Logger receives what a Client has to say outside of the result of a call. Neither function may
// block.
type Logger struct {
	Info, Warn func(text string)
}

// logInterval is the shortest time between two lines about the same subject.
const logInterval = time.Minute

// SetLogger sets the client's logger. Until then, the client logs nothing.
func (c *Client) SetLogger(l Logger) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.log = l
}

// loggerFor returns the client's logger, or one that discards its lines if subject was logged within
// the last logInterval.
func (c *Client) loggerFor(subject string) Logger {
	c.mu.Lock()
	defer c.mu.Unlock()
	for other, at := range c.loggedAt {
		if time.Since(at) >= logInterval {
			delete(c.loggedAt, other)
		}
	}
	if _, recent := c.loggedAt[subject]; recent || c.log.Warn == nil {
		return Logger{Info: func(string) {}, Warn: func(string) {}}
	}
	c.loggedAt[subject] = time.Now()
	return c.log
}

// warnOnce logs a warning, unless the client has logged one with this subject before.
func (c *Client) warnOnce(subject, text string) {
	c.mu.Lock()
	warn := c.log.Warn
	if warn == nil || slices.Contains(c.warned, subject) {
		c.mu.Unlock()
		return
	}
	c.warned = append(c.warned, subject)
	c.mu.Unlock()
	warn(text)
}
