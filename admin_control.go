package marshal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/admin/inspection"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// AllPartitions stands for a whole topic in the Pause and Resume methods of [Admin] and [Consumer], in
// [Marshaler.Claim] and in a [DeadLetterFilter]. Calls that need one partition, such as Seek, refuse it.
const AllPartitions int32 = -1

// ErrMemberTooOld means that an [Admin] has refused a command, because a running member of the group has
// Marshal 0.3.0 or earlier. Such a member could ignore the command, or make the group forget it. The error
// names those members, and so does ControlResult.TooOld. Stop them, and repeat the command.
var ErrMemberTooOld = sentinel.ErrMemberTooOld

// ControlOptions are the options of an [Admin]'s commands.
type ControlOptions struct {
	// By names the operator in the coordination topic, in at most 256 bytes. It is not
	// authenticated. The default is user@host.
	By string
	// Reason is recorded with the command. It is optional, and at most 1,024 bytes long.
	Reason string
	// DryRun checks the command and reports what it applies to, without writing anything.
	DryRun bool
}

// ControlResult describes the outcome of a command. It is also returned with an error.
type ControlResult struct {
	By string `json:"by"`
	// Changed reports that the command was recorded or, in a dry run, would be. It is false if the
	// command was refused or was already in effect.
	Changed bool `json:"changed"`
	// InEffect reports that the members concerned obey the command.
	InEffect bool `json:"in_effect"`
	// Partitions lists what the command applies to. For a drain, that is what the member owned.
	Partitions []ControlledPartition `json:"partitions"`
	TooOld     []string              `json:"too_old,omitempty"` // client IDs; see [ErrMemberTooOld]
	Awaited    []string              `json:"awaited,omitempty"` // client IDs that have not confirmed it
	Notes      []string              `json:"notes,omitempty"`   // limits and warnings, for display

	// [Admin.Discard] sets these counts of dead letters. Replaying counts the selected ones that it
	// leaves out. A dry run discards none. [Admin.CancelReplay] sets Selected.
	Selected  int `json:"selected,omitempty"`
	Discarded int `json:"discarded,omitempty"`
	Replaying int `json:"replaying,omitempty"`
}

// ControlledPartition is a partition that a command applies to.
type ControlledPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`        // -1 for a topic claimed as a whole
	Client    string `json:"client,omitempty"` // its owner when the call returned
	Stays     string `json:"stays,omitempty"`  // why a drain cannot move it
}

// Pause stops the delivery of a partition in the whole group, until [Admin.Resume]. With
// [AllPartitions] it pauses the topic, including partitions that are added later. Messages that
// were already delivered can still be committed.
//
// The pause survives handovers, crashes and a restart of every member. It can be lost if no worker runs
// for more than half of the coordination topic's retention.
func (a *Admin) Pause(ctx context.Context, group, topic string, partition int32, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	return a.control(ctx, group, extension.Control{Kind: extension.Pause, Key: lease.Key{Topic: topic, Partition: partition}}, o)
}

// Resume ends an [Admin.Pause] for one partition, even if its whole topic was paused, or for
// [AllPartitions]. It does not undo [Consumer.Pause].
func (a *Admin) Resume(ctx context.Context, group, topic string, partition int32, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	return a.control(ctx, group, extension.Control{Kind: extension.Resume, Key: lease.Key{Topic: topic, Partition: partition}}, o)
}

// Drain makes the member with a client ID hand its partitions over and take no others until
// [Admin.Undrain], even after a restart. The member keeps consuming what cannot move, such as manual
// claims. That is not an error; ControlledPartition.Stays gives the reason.
func (a *Admin) Drain(ctx context.Context, group, client string, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	return a.control(ctx, group, extension.Control{Kind: extension.Drain, Client: client}, o)
}

// Undrain ends an [Admin.Drain]. It does not wait for partitions to move back.
func (a *Admin) Undrain(ctx context.Context, group, client string, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	return a.control(ctx, group, extension.Control{Kind: extension.Undrain, Client: client}, o)
}

// Skip marks one message as finished without processing it. No other message is repeated or lost.
// The offset must be below the partition's end, but the partition needs no owner. A later Seek of
// the partition cancels the skip, unless it comes from the partition's OnAssigned.
//
// A skip cancels a handler of Run, but cannot interrupt other code. Restart a worker that stays stuck.
// To keep the message for later, use [Admin.SkipToDeadLetter].
func (a *Admin) Skip(ctx context.Context, group, topic string, partition int32, offset int64, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	return a.control(ctx, group, extension.Control{Kind: extension.Skip, Key: lease.Key{Topic: topic, Partition: partition}, Offset: offset}, o)
}

// SkipToDeadLetter is like [Admin.Skip], but first writes the message to the group's dead-letter topic, where it
// is counted and can be replayed like any other. If the workers have published several such topics, it uses
// the latest. It needs Read on the message's topic, and Read and Write on the dead-letter topic.
//
// If the write fails, nothing is skipped. No dead letter is written for a message that is finished or skipped
// already, or if a search of up to 5 s finds a waiting one. So repeating the call is safe.
func (a *Admin) SkipToDeadLetter(ctx context.Context, group, topic string, partition int32, offset int64, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	c := a.newCommand(group, extension.Control{Kind: extension.Skip, Key: lease.Key{Topic: topic, Partition: partition}, Offset: offset}, o)
	c.deadLetter = true
	return c.run(ctx, o)
}

// adminCommand is one call of a command. It checks the command's names against the group.
type adminCommand struct {
	control.Command
	admin *Admin
	group string
	notes []string

	deadLetter bool // the message to skip must become a dead letter
	finished   bool // it is finished or skipped already
}

func (a *Admin) control(ctx context.Context, group string, what extension.Control, o ControlOptions) (ControlResult, error) {
	return a.newCommand(group, what, o).run(ctx, o)
}

func (a *Admin) newCommand(group string, what extension.Control, o ControlOptions) *adminCommand {
	what.By, what.Reason = cmp.Or(o.By, control.OperatorName()), o.Reason
	return &adminCommand{admin: a, group: group, Command: control.Command{Group: controlledGroup{a.cluster, group}, Control: what}}
}

func (c *adminCommand) run(ctx context.Context, o ControlOptions) (ControlResult, error) {
	a, group, what := c.admin, c.group, c.Control
	if err := what.Validate(); err != nil {
		return c.publicResult(), fmt.Errorf("marshal: %s: %w", what.Verb(), err)
	}
	err := a.call(ctx, func(ctx context.Context) error {
		// Checking without joining keeps a misspelled name from creating a group.
		prepare := func(v *groupView) error { return c.prepare(ctx, v) }
		err := a.replay(ctx, group, time.Time{}, prepare)
		if inspection.NeedsSnapshot(err) && !o.DryRun && c.ObtainSnapshot(ctx) {
			err = a.replay(ctx, group, time.Time{}, prepare)
		}
		if err == nil && c.deadLetter {
			if err := c.setAside(ctx, o.DryRun); err != nil {
				return fmt.Errorf("%w (nothing was skipped; use a plain skip if the message may be lost)", err)
			}
		}
		if err != nil || c.Result.InEffect {
			return err
		}
		if o.DryRun {
			c.Result.Changed = true
			return nil
		}
		return c.Execute(ctx)
	})
	return c.publicResult(), err
}

func (c *adminCommand) publicResult() ControlResult {
	r := c.Result
	partitions := make([]ControlledPartition, len(r.Partitions))
	for i, p := range r.Partitions {
		partitions[i] = ControlledPartition(p)
	}
	return ControlResult{
		By: c.Control.By, Changed: r.Changed, InEffect: r.InEffect, Partitions: partitions, TooOld: r.TooOld, Awaited: r.Awaited, Notes: c.notes,
	}
}

// prepare checks the command against the group, and finds the partitions that it applies to.
func (c *adminCommand) prepare(ctx context.Context, v *groupView) error {
	s, key := v.state(), c.Control.Key
	var err error
	if c.Control.NamesClient() {
		err = checkClient(s, v.Log.Extension().Controls().Recent(), c.Control.Client)
	} else if err = c.admin.checkKey(ctx, s, key); err == nil && c.Control.Kind == extension.Skip {
		c.Control.TopicID, err = c.findMessage(ctx)
	}
	if err != nil {
		return err
	}
	var keys []lease.Key
	for _, k := range s.Keys {
		if c.Control.Kind == extension.Drain && k.Instance != "" && k.Client == c.Control.Client ||
			key.Partition == AllPartitions && k.Topic == key.Topic {
			keys = append(keys, lease.Key{Topic: k.Topic, Partition: k.Partition})
		}
	}
	if !c.Control.NamesClient() && key.Partition != AllPartitions {
		keys = []lease.Key{key}
	}
	e, err := c.Check(v.Log, &v.Planner, keys, v.Time)
	if err == nil {
		c.notes = explain.ControlNotes(c.Control, e, v.diagnosis().Caveats(c.Control), v.Time)
		c.finished = e.Recorded || c.IsFinished(v.Log)
	}
	return err
}

// checkClient returns an error unless a client ID belongs to a member, is drained, or was named by
// a recent command, which may be repeated after the member has stopped.
func checkClient(s State, recent []extension.Control, client string) error {
	var known []string
	for _, in := range s.Instances {
		known = append(known, in.Client)
	}
	for _, d := range s.Drains {
		known = append(known, d.Client)
	}
	for _, c := range recent {
		if c.NamesClient() {
			known = append(known, c.Client)
		}
	}
	if !slices.Contains(known, client) {
		return notFound("client", client, "group "+s.Group, known)
	}
	return nil
}

// findMessage checks that the message to skip has been written, and returns its topic's ID. A skip
// above the end would drop a future message.
func (c *adminCommand) findMessage(ctx context.Context) (lease.TopicID, error) {
	client, k := c.admin.cluster.client, c.Control.Key
	topics, err := client.Topics(ctx, k.Topic)
	if err = cmp.Or(err, topics[k.Topic].Err); err != nil {
		return lease.TopicID{}, fmt.Errorf("marshal: describing topic %s: %w", lease.Printable(k.Topic), err)
	}
	switch end := client.Offsets(ctx, []kafka.OffsetQuery{{Topic: k.Topic, Partition: k.Partition, At: sarama.OffsetNewest}})[0]; {
	case end.Err != nil:
		err = fmt.Errorf("marshal: looking up the end of %s: %w", problems.KeyName(k), end.Err)
	case c.Control.Offset >= end.Offset:
		err = notFound("offset", fmt.Sprint(c.Control.Offset), fmt.Sprintf("%s, whose next message will get offset %d", problems.KeyName(k), end.Offset), nil)
	}
	return topics[k.Topic].ID, err
}

// setAside writes the dead letter of the message to skip, unless it needs none.
func (c *adminCommand) setAside(ctx context.Context, dryRun bool) error {
	a, key, offset := c.admin, c.Control.Key, c.Control.Offset
	if c.finished {
		c.notes = append(c.notes, "No dead letter is written, because the message is finished or skipped already.")
		return nil
	}
	backlog, err := a.backlog(ctx, c.group, "")
	if err != nil {
		return err
	}
	m, unreadable := a.Peek(ctx, key.Topic, key.Partition, offset)
	if _, missing := errors.AsType[*NotFoundError](unreadable); unreadable != nil && !missing {
		return unreadable
	}
	m, waiting, err := backlog.Find(ctx, key, offset, m)
	switch {
	case err != nil:
		return prefixed(err)
	case m == nil:
		return fmt.Errorf("%w; a worker that still has an expired message writes its dead letter when it hands the partition over", unreadable)
	case waiting:
		c.notes = append(c.notes, "The message has a waiting dead letter already.")
		return nil
	}
	topic := backlog.Newest
	if err = deadletter.CheckLoop(m); err == nil && !dryRun {
		err = deadletters.Write(ctx, a.cluster.client, topic, m, deadletter.Failure{
			Group: c.group, Partitions: a.cluster.client.PartitionCount(key.Topic),
			Error: deadletter.Shorten(strings.TrimSuffix("skipped by an operator: "+c.Control.Reason, ": ")),
		})
	}
	if err != nil {
		return fmt.Errorf("marshal: writing to dead-letter topic %s: %w", lease.Printable(topic), err)
	}
	c.notes = append(c.notes, "The message's dead letter goes to topic "+topic+".")
	return nil
}

// controlledGroup implements control.Group.
type controlledGroup struct {
	cluster *KafkaCluster
	name    string
}

func (g controlledGroup) Join(ctx context.Context, client string) (control.Member, error) {
	m, err := g.cluster.NewMarshalerContext(ctx, client, g.name)
	if err != nil {
		return nil, err
	}
	return controlMember{m}, nil
}

func (g controlledGroup) JoinError(client string) error {
	g.cluster.mu.Lock()
	defer g.cluster.mu.Unlock()
	for m := range g.cluster.marshalers {
		if m.clientID == client {
			return m.lastError()
		}
	}
	return nil
}

// controlMember implements control.Member.
type controlMember struct{ *Marshaler }

func (m controlMember) Err() error { return m.lastError() }

func (m controlMember) Update(f func(control.View)) {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	if m.member != nil {
		f(control.View{Log: m.group.Log(), Planner: m.group.planner, Self: m.instance, Publish: m.publishDirective})
	}
}

func (m controlMember) publishDirective(d lease.Directive) {
	m.handle(m.member.Publish(d, m.cluster.clock.Now()))
}
