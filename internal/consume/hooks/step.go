package hooks

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// This file decides when each hook starts. Its functions require the lock.

const (
	handlerGrace = time.Second            // how long OnRevoked and OnLost wait for cancelled handlers
	pollEvery    = 20 * time.Millisecond  // nothing signals that those have returned
	recheckLease = 200 * time.Millisecond // nor that the lease is valid again; thousands of claims may wait for it
)

// never stands for no time at all in the results of this file's functions.
var never time.Time

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// stepSet steps c and the claims that are co-partitioned with it.
func (c *Claim) stepSet() {
	c.step()
	for _, o := range c.set() {
		if o != c {
			o.step()
		}
	}
}

// step does what is due, and sets the timer for the next step. An extra call is harmless.
func (c *Claim) step() {
	now := time.Now()
	var next time.Time
	switch {
	case c.call != nil:
	case c.stage == unassigned:
		next = c.assign(now)
	case c.stage == assigned && c.cause != nil:
		next = c.lose(now)
	case c.stage == assigned && !c.settledAt.IsZero() && !c.expired:
		next = c.revoke(now)
	}
	if c.cause != nil && c.stage != assigned {
		c.leaveSet()
	}
	if c.call != nil {
		next = c.supervise(now)
	} else if c.stage == closed || c.stage == unassigned && c.cause != nil {
		c.m.registry.release(c)
		if c.cause != nil {
			delete(c.m.claims, c)
		}
	}
	switch next = earlier(next, c.remind(now)); {
	case next.IsZero() && c.timer != nil:
		c.timer.Stop()
	case next.IsZero():
	case c.timer == nil:
		c.timer = time.AfterFunc(next.Sub(now), func() { c.update(func() {}) })
	default:
		c.timer.Reset(next.Sub(now))
	}
}

// assign starts OnAssigned, or returns when to try again.
func (c *Claim) assign(now time.Time) time.Time {
	if c.hooks == nil || c.draining || c.abandoned || c.m.stopping || c.cause != nil {
		c.waitFor(nil, now)
		return never
	}
	c.waitFor(c.m.registry.conflict(c), now)
	switch {
	case c.predecessor != nil:
		return never
	case now.Before(c.retryAt):
		return c.retryAt
	case !c.m.config.LeaseValid():
		return now.Add(recheckLease)
	}
	c.m.registry.hold(c)
	c.start(onAssigned, never, c.hooks.OnAssigned)
	return never
}

// waitFor makes c wait for the hooks of another claim, or for none.
func (c *Claim) waitFor(other *Claim, now time.Time) {
	switch before := c.predecessor; before {
	case other:
		return
	case nil:
		c.waitingSince = now
	default:
		before.successors = slices.DeleteFunc(before.successors, func(o *Claim) bool { return o == c })
	}
	if c.predecessor = other; other != nil {
		other.successors = append(other.successors, c)
	}
}

// revoke starts OnRevoked, gives up on it, or returns when to try again.
func (c *Claim) revoke(now time.Time) time.Time {
	m := c.m
	if !m.limit.IsZero() && !now.Before(m.limit) {
		c.expire("OnRevoked of %s cannot run within the time limit for terminating; OnLost runs instead")
		return never
	}
	for _, o := range c.set() {
		switch {
		case o.cause != nil: // its OnLost is waiting for its handlers
			return earlier(now.Add(pollEvery), m.limit)
		case o.settledAt.IsZero() && (o.draining || m.stopping):
			return m.limit
		case !o.handlersRun():
		case now.Before(o.giveUpAt):
			return earlier(now.Add(pollEvery), m.limit)
		default:
			c.expire("OnRevoked of %s cannot run, because a cancelled handler has not returned; OnLost runs instead")
			return never
		}
	}
	if !m.config.LeaseValid() { // the claim may have another owner already
		return earlier(now.Add(recheckLease), m.limit)
	}
	c.stage = closed
	c.start(onRevoked, earlier(now.Add(m.config.DrainTimeout), m.limit), c.hooks.OnRevoked)
	return never
}

func (c *Claim) handlersRun() bool { return c.handlers != nil && c.handlers() }

// lose starts OnLost, or returns when to try again.
func (c *Claim) lose(now time.Time) time.Time {
	if now.Before(c.giveUpAt) && !c.m.closed && c.handlersRun() {
		return now.Add(pollEvery)
	}
	hooks := c.hooks
	c.stage = closed
	c.start(onLost, never, func(context.Context) error { hooks.OnLost(); return nil })
	c.call.dueAt = now.Add(c.m.config.DrainTimeout)
	return never
}

// supervise cancels the running hook, and ends the Release's wait for it, when that is due. It returns
// when to look again.
func (c *Claim) supervise(now time.Time) time.Time {
	call, m := c.call, c.m
	switch {
	case call.hook == onLost:
		return never
	case c.cause != nil:
		call.interrupt(c.cause, now)
		return never
	case call.hook == onRevoked:
	case m.stopping:
		call.interrupt(sentinel.ErrTerminated, now)
	case c.draining:
		call.interrupt(fmt.Errorf("%w: it is being handed over", sentinel.ErrClaimLost), now)
	}
	if c.settledAt.IsZero() || c.expired {
		return never
	}
	deadline, hasDeadline := call.ctx.Deadline()
	if !hasDeadline {
		deadline = c.settledAt.Add(m.config.DrainTimeout)
	}
	switch due := earlier(deadline, m.limit); {
	case now.Before(due):
		return due
	case hasDeadline && !now.Before(deadline) && call.ctx.Err() == nil:
		// The context must end before the Release, and only its own timer gives it the right error.
		return now.Add(time.Millisecond)
	}
	call.interrupt(context.DeadlineExceeded, now)
	if call.hook == onRevoked {
		c.expire("OnRevoked of %s timed out; the next owner may start before the state is saved")
	} else {
		c.expire("OnAssigned of %s has not returned although it was cancelled; the handover no longer waits for it")
	}
	return never
}

// expire lets the Release go on without the hooks. format takes the name of the claim.
func (c *Claim) expire(format string) {
	c.expired = true
	c.warn(fmt.Sprintf(format, problems.KeyName(c.key)), nil)
	c.m.notify()
}

// returned handles the result of the running hook.
func (c *Claim) returned(result *failure, now time.Time) {
	call := c.call
	c.call, c.remindAt = nil, never
	switch {
	case result == nil && call.hook == onAssigned:
		c.stage, c.failure = assigned, nil
	case result == nil:
	case call.hook != onAssigned:
		c.reportFailure(call.hook, result)
	case call.dueAt.IsZero():
		c.retryAt = now.Add(c.backoff.Next())
		c.reportRetry(result, now)
	case result.stack != nil: // an error after a cancellation is expected, but a panic is not
		c.reportFailure(call.hook, result)
	}
	c.m.notify()
}
