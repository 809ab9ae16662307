// Package hooks runs the application's hooks for each claim, and decides when the claim may
// deliver messages and when it may be released.
//
// The caller reports what happens to a claim, and asks for the result after each Config.Wake. A claim
// moves through its stages in one direction:
//
//	unassigned --OnAssigned returns nil--> assigned --OnRevoked or OnLost starts--> closed
//
// So exactly one of the last two hooks follows a successful OnAssigned. A claim that is needed again
// after it has closed is replaced by a new one.
//
// Read claim.go first, and then step.go. Each hook runs on a goroutine of its own, under no lock. The
// package's one lock is taken after the group's and before the runner's.
package hooks

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// Config holds the consumer's options with the same names. Its functions are called under the
// package's lock, and must not block.
type Config struct {
	DrainTimeout, RetryBackoffMin, RetryBackoffMax time.Duration
	CoPartition                                    bool
	Revokes                                        bool // the application has an OnRevoked

	Group  string
	Owners []Owner // the consumer first, and then what contains it

	LeaseValid func() bool
	Wake       func() // a result of Claim.State or Claim.Released may have changed
	Emit       func(logrus.Level, event.Event)
}

// Registry keeps the hooks of successive claims of a partition from overlapping, even if they belong
// to different Managers. The zero value is ready to use.
type Registry struct {
	mu      sync.Mutex                      // also guards the Managers and their claims
	holders map[groupTopic]map[int32]*Claim // the claims that have called a hook and may call another

	callers sync.Map     // the running *call of each goroutine ID
	running atomic.Int32 // how many those are
}

type groupTopic struct{ group, topic string }

func (c *Claim) topic() groupTopic { return groupTopic{c.m.config.Group, c.key.Topic} }

// conflict returns another claim that holds c's partition, or nil.
func (r *Registry) conflict(c *Claim) *Claim {
	topic := r.holders[c.topic()]
	if c.key.Partition == lease.WholeTopic {
		for _, other := range topic {
			if other != c {
				return other
			}
		}
	}
	for _, other := range []*Claim{topic[c.key.Partition], topic[lease.WholeTopic]} {
		if other != nil && other != c {
			return other
		}
	}
	return nil
}

func (r *Registry) hold(c *Claim) {
	if r.holders == nil {
		r.holders = map[groupTopic]map[int32]*Claim{}
	}
	if r.holders[c.topic()] == nil {
		r.holders[c.topic()] = map[int32]*Claim{}
	}
	r.holders[c.topic()][c.key.Partition] = c
}

// release lets the claims that wait for c go on.
func (r *Registry) release(c *Claim) {
	topic := r.holders[c.topic()]
	if topic[c.key.Partition] != c {
		return
	}
	delete(topic, c.key.Partition)
	if len(topic) == 0 {
		delete(r.holders, c.topic())
	}
	for _, next := range slices.Clone(c.successors) {
		next.step()
	}
}

// Manager runs the hooks of one consumer's claims. It is safe for concurrent use. A nil Manager stands for
// a consumer without hooks, except in Add and AwaitReleased.
type Manager struct {
	config   Config
	registry *Registry

	claims   map[*Claim]struct{} // until they have ended and their last hook has returned
	sets     map[int32][]*Claim  // with CoPartition, by partition; a claim that has ended stays until OnLost starts
	stopping bool
	limit    time.Time     // while stopping, when to stop waiting for hooks; zero for never
	closed   bool          // Close has returned
	changed  chan struct{} // closed at the next change; nil if no caller waits
}

// New returns a Manager.
func New(registry *Registry, config Config) *Manager {
	return &Manager{config: config, registry: registry, claims: map[*Claim]struct{}{}, sets: map[int32][]*Claim{}}
}

// Add registers a new claim. No hook runs before Claim.Begin.
func (m *Manager) Add(key lease.Key, token int64) *Claim {
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	c := &Claim{m: m, key: key, token: token, backoff: kafka.Backoff{Min: m.config.RetryBackoffMin, Max: m.config.RetryBackoffMax}}
	if m.stopping {
		c.cause = sentinel.ErrTerminated
		return c
	}
	m.claims[c] = struct{}{}
	if m.config.CoPartition {
		for _, o := range m.sets[key.Partition] {
			o.opened = false // it waits for the state of c
		}
		m.sets[key.Partition] = append(m.sets[key.Partition], c)
	}
	return c
}

// Stop begins a termination that ends with ctx. It cancels the running calls of OnAssigned and starts
// no others. OnRevoked must return shortly before ctx's deadline, to leave time for the Release.
func (m *Manager) Stop(ctx context.Context) {
	if m == nil {
		return
	}
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	m.stopping = true
	if end, ok := ctx.Deadline(); ok {
		m.limit = end.Add(-min(time.Until(end)/5, time.Second))
	}
	for c := range m.claims {
		c.step()
	}
}

// RevokeTimeout returns how much longer a drain may take because of OnRevoked.
func (m *Manager) RevokeTimeout() time.Duration {
	if m == nil || !m.config.Revokes {
		return 0
	}
	return m.config.DrainTimeout
}

// ShareOfMessages returns how much of a termination's time limit the wait for messages may take. The rest is
// kept for OnRevoked, so that a stuck message does not keep the state from being saved.
func (m *Manager) ShareOfMessages(limit time.Duration) time.Duration {
	return limit - min(max(limit, 0)/5, m.RevokeTimeout())
}

// AwaitReleased waits until Claim.Released is true for every claim, or ctx ends.
func (m *Manager) AwaitReleased(ctx context.Context) { m.await(ctx, (*Claim).released) }

const (
	maxCloseWait = 10 * time.Second       // if the termination has no deadline
	minCloseWait = 500 * time.Millisecond // for an OnLost that starts when the time is already up
)

// Close waits for the last hooks, within the time limit of Stop, and warns of those that are still
// running. The caller must have ended all claims.
func (m *Manager) Close(ctx context.Context) {
	if m == nil {
		return
	}
	finished := func(*Claim) bool { return false } // a finished claim is no longer listed
	m.registry.mu.Lock()
	wait := maxCloseWait
	if !m.limit.IsZero() {
		wait = time.Until(m.limit)
	}
	m.registry.mu.Unlock()
	long, cancelLong := context.WithTimeout(ctx, wait)
	defer cancelLong()
	short, cancelShort := context.WithTimeout(context.WithoutCancel(ctx), minCloseWait)
	defer cancelShort()
	m.await(long, finished)
	m.await(short, finished)

	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	m.closed = true
	for c := range m.claims {
		c.step()
		if c.call != nil {
			c.warn(fmt.Sprintf("the consumer has terminated while %s of %s is still running", c.call.hook, problems.KeyName(c.key)), nil)
		}
	}
}

// await waits until done is true for every claim, or ctx ends.
func (m *Manager) await(ctx context.Context, done func(*Claim) bool) {
	for changed := m.watch(done); changed != nil; changed = m.watch(done) {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// watch returns nil if done is true for every claim, and otherwise a channel for the next change.
func (m *Manager) watch(done func(*Claim) bool) <-chan struct{} {
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	for c := range m.claims {
		if !done(c) {
			if m.changed == nil {
				m.changed = make(chan struct{})
			}
			return m.changed
		}
	}
	return nil
}

// notify wakes the caller's loop and await.
func (m *Manager) notify() {
	if m.changed != nil {
		close(m.changed)
		m.changed = nil
	}
	m.config.Wake()
}

// Problems returns the lasting problems with hooks, sorted by their text.
func (m *Manager) Problems() (errs []error) {
	if m == nil {
		return nil
	}
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	now := time.Now()
	for c := range m.claims {
		if c.failure != nil && now.Sub(c.failingSince) >= problems.LastsAfter {
			errs = append(errs, c.failure)
		}
		if since := c.heldUpSince(); !since.IsZero() && now.Sub(since) >= problems.LastsAfter {
			errs = append(errs, &hookError{text: c.describeHoldUp()})
		}
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errs
}
