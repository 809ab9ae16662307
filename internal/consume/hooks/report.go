package hooks

import (
	"fmt"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// This file describes problems for the log, the events and Healthy. Its methods of Claim require the lock.

// hookError is a problem with a hook.
type hookError struct {
	text   string
	causes []error
}

func (e *hookError) Error() string   { return "marshal: " + e.text }
func (e *hookError) Unwrap() []error { return e.causes }

// warn logs a problem and emits it as an event. result is nil unless a hook has failed.
func (c *Claim) warn(text string, result *failure) {
	err := c.newError(text, result)
	if result != nil && result.stack != nil {
		text += "\n" + string(result.stack)
	}
	c.m.config.Emit(logrus.WarnLevel, event.Event{
		Kind: event.Trouble, Topic: c.key.Topic, Partition: c.key.Partition, Token: c.token, Err: err, Text: text,
	})
}

func (c *Claim) newError(text string, result *failure) error {
	if result == nil {
		return &hookError{text: text}
	}
	return &hookError{text, []error{sentinel.ErrHandlerFailed, result.err}}
}

// reportFailure reports a failed hook that is not retried.
func (c *Claim) reportFailure(name hook, result *failure) {
	effect := ""
	if name == onRevoked {
		effect = " and is not retried, so the state may not be saved"
	}
	c.warn(fmt.Sprintf("%s of %s failed%s: %s", name, problems.KeyName(c.key), effect, result.text), result)
}

// reportRetry records a failure of OnAssigned. It logs the first, and then one in every ReportEvery.
func (c *Claim) reportRetry(result *failure, now time.Time) {
	c.failures++
	if c.failures == 1 {
		c.failingSince = now
	}
	text := fmt.Sprintf("OnAssigned of %s failed (attempt %d), and no message is delivered until it succeeds: %s",
		problems.KeyName(c.key), c.failures, result.text)
	c.failure = c.newError(text, result)
	if !now.Before(c.logFailureAt) {
		c.logFailureAt = now.Add(problems.ReportEvery)
		c.warn(text, result)
	}
}

// heldUpSince returns since when the claim has waited for a hook that should have returned, or zero.
func (c *Claim) heldUpSince() time.Time {
	switch {
	case c.predecessor != nil:
		return c.waitingSince
	case c.call != nil:
		return c.call.dueAt
	}
	return never
}

// describeHoldUp says what a claim with a heldUpSince is waiting for.
func (c *Claim) describeHoldUp() string {
	name := problems.KeyName(c.key)
	switch before := c.predecessor; {
	case before != nil && before.call != nil:
		return fmt.Sprintf("%s cannot start until %s of the previous claim of %s has returned", name, before.call.hook, problems.KeyName(before.key))
	case before != nil:
		return fmt.Sprintf("%s cannot start until the previous claim of %s has ended", name, problems.KeyName(before.key))
	case c.call.hook == onLost:
		return fmt.Sprintf("OnLost of %s has not returned within DrainTimeout", name)
	}
	return fmt.Sprintf("%s of %s is still running; a hook should return when its context ends", c.call.hook, name)
}

// remind logs a lasting hold-up once in every RemindEvery, and returns when to look again.
func (c *Claim) remind(now time.Time) time.Time {
	since := c.heldUpSince()
	if since.IsZero() || c.m.closed {
		return never
	}
	if lasts := since.Add(problems.LastsAfter); now.Before(lasts) {
		return lasts
	}
	if !now.Before(c.remindAt) {
		c.remindAt = now.Add(problems.RemindEvery)
		c.warn(c.describeHoldUp(), nil)
	}
	return c.remindAt
}
