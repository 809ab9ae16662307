package hooks

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

type stage uint8

const (
	unassigned stage = iota // OnAssigned has not succeeded
	assigned                // OnRevoked or OnLost is due
	closed                  // one of them has started
)

// Claim follows one claim from its start to its end or restart. It is safe for concurrent use, and its
// methods do not block. A nil Claim stands for a consumer without hooks, where a method allows that.
type Claim struct {
	m     *Manager
	key   lease.Key
	token int64

	hooks  Hooks // nil before Begin
	stage  stage
	call   *call // the running hook, or nil
	opened bool  // State has returned Open, and no claim has joined its set since
	timer  *time.Timer

	// OnAssigned
	predecessor  *Claim // the claim whose hooks this one waits for
	waitingSince time.Time
	successors   []*Claim // the claims that wait for this one
	backoff      kafka.Backoff
	retryAt      time.Time
	failures     int
	failure      error // the last one, until an attempt succeeds
	failingSince time.Time

	// the drain and the end
	draining  bool
	settledAt time.Time   // when the drain stopped waiting for messages; zero before
	abandoned bool        // it gave up on some of them
	handlers  func() bool // reports whether cancelled handlers are still running; may be nil
	giveUpAt  time.Time   // when to stop waiting for those
	expired   bool        // the Release no longer waits for hooks
	cause     error       // why the claim ended; nil before

	logFailureAt, remindAt time.Time
}

// update makes a change, and then does what has become due.
func (c *Claim) update(change func()) {
	c.m.registry.mu.Lock()
	defer c.m.registry.mu.Unlock()
	change()
	c.stepSet()
}

// Begin allows OnAssigned to run, because the claim's start offset is known. Call it at most once.
func (c *Claim) Begin(hooks Hooks) { c.update(func() { c.hooks = hooks }) }

// Drain reports that delivery has stopped ahead of a Release. It cancels OnAssigned. c may be nil.
func (c *Claim) Drain() {
	if c != nil {
		c.update(func() { c.draining = true })
	}
}

// Settle reports that the drain no longer waits for messages, so that OnRevoked can run. If it has
// abandoned some, handlers must report whether their cancelled handlers are still running. Otherwise
// handlers is nil. c may be nil.
func (c *Claim) Settle(handlers func() bool) {
	if c == nil {
		return
	}
	c.update(func() {
		if now := time.Now(); c.settledAt.IsZero() && c.cause == nil {
			c.settledAt, c.abandoned = now, handlers != nil
			c.handlers, c.giveUpAt = handlers, now.Add(handlerGrace)
		}
	})
}

// Settled reports whether Settle was called for the current drain. It is false for nil.
func (c *Claim) Settled() bool {
	if c == nil {
		return false
	}
	c.m.registry.mu.Lock()
	defer c.m.registry.mu.Unlock()
	return !c.settledAt.IsZero()
}

// Released reports whether a settled claim's Release need not wait for hooks any longer. It is true for
// nil.
func (c *Claim) Released() bool {
	if c == nil {
		return true
	}
	c.m.registry.mu.Lock()
	defer c.m.registry.mu.Unlock()
	return c.released()
}

func (c *Claim) released() bool {
	return c.cause != nil || c.expired || c.call == nil && c.stage != assigned
}

// Resume reports that the drain was called off, and returns whether the claim can go on. If not, its
// hooks finish as they would for a Release, and State then returns Replace.
func (c *Claim) Resume() (continues bool) {
	c.update(func() {
		if c.m.stopping {
			return
		}
		c.draining = false
		if continues = c.stage != closed && !c.abandoned; continues {
			c.settledAt, c.expired = time.Time{}, false
		}
		if c.setIsLoading() {
			c.opened = false
		}
		// The rest of the set is about to be resumed too. It must not take this for the end of c's drain and
		// start OnRevoked. A claim that still drains is settled again by the caller.
		for _, o := range c.set() {
			if o != c && o.usable() && !o.expired && !o.settledAt.IsZero() {
				o.settledAt = time.Time{}
				c.m.notify()
			}
		}
	})
	return continues
}

// End reports that the claim has ended, and cancels its running hook with cause. handlers reports whether
// its cancelled handlers are still running. Only the first call counts. c may be nil.
func (c *Claim) End(cause error, handlers func() bool) {
	if c == nil {
		return
	}
	m := c.m
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	if c.cause != nil {
		return
	}
	c.cause, c.failure = cause, nil
	if !c.abandoned {
		c.handlers, c.giveUpAt = handlers, time.Now().Add(handlerGrace)
	}
	c.stepSet()
	m.notify()
}

// State says what the caller must do with a claim.
type State uint8

// The states.
const (
	Hold    State = iota // leave it as it is
	Open                 // let it deliver messages
	Replace              // end it and add a new one: it was revoked, but stays here
)

// State returns what to do with the claim now. It is Hold for nil.
func (c *Claim) State() State {
	if c == nil {
		return Hold
	}
	c.m.registry.mu.Lock()
	defer c.m.registry.mu.Unlock()
	switch {
	case c.cause != nil || c.draining || c.m.stopping:
		return Hold
	case !c.settledAt.IsZero() && c.released():
		return Replace
	case !c.usable() || !c.opened && c.setIsLoading():
		return Hold
	}
	c.opened = true
	return Open
}

// usable reports whether the application has the claim's state, and is not about to give it up.
func (c *Claim) usable() bool { return c.stage == assigned && !c.abandoned }

// set returns the claims whose handlers may share state with those of c.
func (c *Claim) set() []*Claim {
	if c.m.config.CoPartition {
		return c.m.sets[c.key.Partition]
	}
	return []*Claim{c}
}

// leaveSet copies the set, because stepSet may be in the middle of it.
func (c *Claim) leaveSet() {
	sets, partition := c.m.sets, c.key.Partition
	sets[partition] = slices.DeleteFunc(slices.Clone(sets[partition]), func(o *Claim) bool { return o == c })
	if len(sets[partition]) == 0 {
		delete(sets, partition)
	}
}

func (c *Claim) setIsLoading() bool {
	return slices.ContainsFunc(c.set(), func(o *Claim) bool { return o.cause == nil && !o.usable() })
}

// Loading explains why hooks keep a new claim from delivering, in words that are fit to publish. It
// returns "" if they do not, or c is nil.
func (c *Claim) Loading() string {
	if c == nil {
		return ""
	}
	c.m.registry.mu.Lock()
	defer c.m.registry.mu.Unlock()
	switch {
	case c.opened || c.draining || c.cause != nil || !c.settledAt.IsZero():
		return ""
	case c.predecessor != nil:
		return extension.ReasonHookBlocked
	case c.failure != nil:
		return extension.ReasonHookFailing
	case c.stage == assigned && c.setIsLoading():
		return extension.ReasonHookOfSet
	}
	return extension.ReasonHookRunning
}
