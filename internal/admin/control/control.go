// Package control sends an operator's command to a group, and waits until the members obey it. The
// commands are pause, resume, drain, undrain and skip, and the replay or discard of dead letters.
// The caller checks the names in the command and provides a way to join the group. The package
// decides when to send the command again, and what its outcome is.
//
// [Command.Execute] is the place to start.
package control

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

const (
	controlPoll     = 10 * time.Millisecond
	controlResend   = 2 * time.Second // a member does not rewrite a lost directive by itself
	checkpointLimit = time.Second
	leaveLimit      = 3 * time.Second
)

// Group joins the group that a command is for.
type Group interface {
	// Join joins without a subscription, and retries failures until ctx ends.
	Join(ctx context.Context, client string) (Member, error)
	// JoinError returns the latest failure of a Join that is in progress, or nil.
	JoinError(client string) error
}

// Member is the temporary member that sends a command.
type Member interface {
	// Update calls f under the group lock, unless the member has lost its view of the group.
	Update(f func(View))
	// Err returns the latest failure to read or write the coordination topic, or nil.
	Err() error
	Close(context.Context) error
}

// View is a member's access to its group. It is valid during one call of Update.
type View struct {
	Log     *history.Log
	Planner *policy.Planner
	Self    lease.InstanceID
	Publish func(lease.Directive)
}

// Result is the outcome of a command so far. Its fields are those of the public ControlResult.
type Result struct {
	Changed, InEffect bool
	Partitions        []Partition
	TooOld, Awaited   []string // client IDs
}

// Partition is a partition that a command applies to.
type Partition struct {
	Topic     string
	Partition int32
	Client    string // its owner
	Stays     string // why a drain cannot move it
}

// Command is one call of a command. It is not safe for concurrent use.
type Command struct {
	Group   Group
	Control extension.Control // At is set once it has been read back
	Result  Result

	after    int64 // the group's last offset before the command was sent
	sent     time.Time
	replayed bool // the message to skip was part of a dead-letter replay
}

// Check evaluates the command against the group's state in log, without sending it. keys are the
// partitions that it applies to. It returns an error if the group could not carry the command out.
func (c *Command) Check(log *history.Log, planner *policy.Planner, keys []lease.Key, now time.Time) (extension.Effect, error) {
	c.Result.Partitions = nil
	for _, k := range keys {
		c.Result.Partitions = append(c.Result.Partitions, Partition{Topic: k.Topic, Partition: k.Partition})
	}
	e := c.evaluate(log, planner, now)
	if old, err := checkLevels(log.World(), c.Control.Verb(), now); err != nil {
		c.Result.TooOld, c.Result.InEffect = old, false
		return e, err
	}
	if !e.Done() && !log.Extension().Controls().Fits(c.Control) {
		return e, errors.New("marshal: the group has reached its limit of pauses, drains and skips; resume or undrain some first")
	}
	return e, nil
}

// IsFinished reports whether the message to skip is among the finished ones that the owner has recorded above the
// committed offset, and is not being replayed.
func (c *Command) IsFinished(log *history.Log) bool {
	_, finished := extension.DecodeRanges(log.Extension().RecordedRanges(c.Control.Key))
	return !c.replayed && finished.Next(c.Control.Offset) > c.Control.Offset
}

// Execute joins the group, writes the command and waits until it is in effect.
func (c *Command) Execute(ctx context.Context) error {
	m, err := join(ctx, c.Group, c.Control.Verb())
	if err != nil {
		return err
	}
	defer leave(m)
	if !pollMember(ctx, m, func(v View) bool { err = c.step(v); return err != nil || c.Result.InEffect }) {
		cause := errors.Join(ctx.Err(), m.Err())
		if !c.Result.Changed {
			return fmt.Errorf("marshal: the %s was not confirmed, but may still take effect: %w", c.Control.Verb(), cause)
		}
		return fmt.Errorf("marshal: the %s is recorded and stays, but %s has not carried it out yet: %w",
			c.Control.Verb(), lease.Printable(strings.Join(c.Result.Awaited, ", ")), cause)
	}
	awaitCheckpoint(ctx, m)
	return err
}

// awaitCheckpoint waits briefly for a snapshot. If no worker runs, only m can write the one that outlasts
// the older records.
func awaitCheckpoint(ctx context.Context, m Member) {
	ctx, cancel := context.WithTimeout(ctx, checkpointLimit)
	defer cancel()
	pollMember(ctx, m, func(v View) bool { return v.Log.Checkpointed() })
}

// pollMember calls done under the group lock, while m is a member, until it returns true or ctx ends.
func pollMember(ctx context.Context, m Member, done func(View) bool) (finished bool) {
	for ; ctx.Err() == nil; clock.Sleep(ctx, controlPoll) {
		m.Update(func(v View) { finished = done(v) })
		if finished {
			return true
		}
	}
	return false
}

// step sends the command until it is read back, and then evaluates it. The caller holds the group
// lock.
func (c *Command) step(v View) error {
	w, controls := v.Log.World(), v.Log.Extension().Controls()
	self := w.Instance(v.Self)
	if self == nil { // it is joining again
		return nil
	}
	if c.sent.IsZero() {
		c.after = w.Last()
	}
	for _, recent := range controls.Recent() {
		if !c.Result.Changed && recent.At > c.after && recent.Directive() == c.Control.Directive() {
			c.Control, c.Result.Changed = recent, true
		}
	}
	// The member's latest record gives the time on the clock that stamps the others' heartbeats.
	switch e := c.evaluate(v.Log, v.Planner, time.UnixMilli(self.RenewedTime)); {
	case e.Done():
	case !c.Result.Changed:
		if time.Since(c.sent) >= controlResend {
			c.sent = time.Now()
			v.Publish(c.Control.Directive())
		}
	case !e.Recorded:
		return fmt.Errorf("marshal: a later command has undone the %s; marshal log shows who gave it", c.Control.Verb())
	}
	return nil
}

// hasExpired reports whether a member's lease is known to have expired at a time.
func hasExpired(in *lease.Instance, now time.Time) bool {
	return in.RenewedTime != 0 && in.Overdue(now)
}

// clientsOf returns the sorted client IDs of some members.
func clientsOf(w *lease.World, ids []lease.InstanceID) (clients []string) {
	for _, id := range ids {
		clients = append(clients, w.Instance(id).Client)
	}
	slices.Sort(clients)
	return slices.Compact(clients)
}

// evaluate updates the result from the group's state.
func (c *Command) evaluate(log *history.Log, planner *policy.Planner, now time.Time) extension.Effect {
	w := log.World()
	e := log.Extension().Controls().Effect(w, c.Control, planner.PlanWith(w, log.Extension()).Successor)
	// A member whose lease has expired delivers nothing until it has read a new heartbeat of its own, and so
	// the command. A drain still waits, because the partitions move only with the eviction.
	e.Awaited = slices.DeleteFunc(e.Awaited, func(id lease.InstanceID) bool {
		return c.Control.Kind != extension.Drain && hasExpired(w.Instance(id), now)
	})
	if c.Control.Kind == extension.Skip && log.Extension().Replays().Pending(c.Control.Key, c.Control.Offset) {
		e.Recorded, e.Passed, c.replayed = false, false, true
	} else if c.replayed && e.Passed && !c.sent.IsZero() { // such a skip is not among the recent commands
		c.Result.Changed = true
	}
	c.Result.InEffect = e.Done()
	if c.Result.Changed {
		c.Result.Awaited = clientsOf(w, e.Awaited)
	}
	stays := map[lease.Key]string{}
	for _, s := range e.Staying {
		stays[s.Key] = string(s.Why)
	}
	for i := range c.Result.Partitions {
		p := &c.Result.Partitions[i]
		k := lease.Key{Topic: p.Topic, Partition: p.Partition}
		p.Client, p.Stays = "", stays[k]
		delete(stays, k)
		if _, l, owned := w.Conflict(k); owned {
			p.Client = w.Instance(l.Instance).Client
		}
	}
	for _, s := range e.Staying {
		if why, unlisted := stays[s.Key]; unlisted { // claimed after the command was checked
			c.Result.Partitions = append(c.Result.Partitions, Partition{s.Key.Topic, s.Key.Partition, c.Control.Client, why})
		}
	}
	return e
}

// ObtainSnapshot joins and leaves a group whose history is truncated, which makes a running member
// write a snapshot. It gives up before a joining member would reset a silent group.
func (c *Command) ObtainSnapshot(ctx context.Context) bool {
	return obtainSnapshot(ctx, c.Group, c.Control.Verb())
}

func obtainSnapshot(ctx context.Context, g Group, verb string) bool {
	ctx, cancel := coordlog.WithIdleLimit(ctx, lease.MaxTTL/2)
	defer cancel()
	m, err := join(ctx, g, verb)
	if err == nil {
		leave(m)
	}
	return err == nil
}

// commandClient matches the client IDs of join and of marshal seek, in every release.
var commandClient = regexp.MustCompile(`^marshal-(pause|resume|drain|undrain|skip|seek|replay|discard)-[A-Z2-7]{8}$`)

// IsCommand reports whether a client ID is that of an operator's command. A command is a member while it
// runs, but does none of the group's work.
func IsCommand(client string) bool { return commandClient.MatchString(client) }

// join joins the group without a subscription. Unlike a worker, it does not wait for a missing ACL
// to be granted.
func join(ctx context.Context, g Group, verb string) (Member, error) {
	client := "marshal-" + verb + "-" + rand.Text()[:8]
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watcher.Go(func() {
		for ; ctx.Err() == nil; clock.Sleep(ctx, controlPoll) {
			if err := g.JoinError(client); kafka.Unauthorized(err) {
				cancel(err)
			}
		}
	})
	m, err := g.Join(ctx, client)
	if cause := context.Cause(ctx); err != nil && kafka.Unauthorized(cause) {
		err = fmt.Errorf("marshal: %w", cause)
	}
	return m, err
}

func leave(m Member) {
	ctx, cancel := context.WithTimeout(context.Background(), leaveLimit)
	defer cancel()
	_ = m.Close(ctx) // it owns nothing, so it may as well be evicted
}
