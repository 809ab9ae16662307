package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	aboutPause = `
Stops the delivery of a topic, or of one partition, in the whole group until marshal resume.
Messages that were already delivered can still finish. The pause survives handovers, crashes and
restarts. It can be lost if no worker runs for over half of the coordination topic's retention
(by default, after 3.5 days).

  marshal pause -group billing -topic orders -reason "database failover"
`
	aboutResume = `
Ends a marshal pause of a topic or of one partition. One partition of a paused topic can be resumed
on its own. It does not undo an application's own call of Pause.

  marshal resume -group billing -topic orders
`
	aboutDrain = `
Makes a member hand its partitions over and take no others until marshal undrain, even after a
restart. Paused partitions stay paused. What cannot move, such as a manual claim, is listed, and
the member keeps consuming it.

  marshal drain -group billing -client worker-3 -reason "disk replacement"
`
	aboutUndrain = `
Lets a drained member take partitions again.

  marshal undrain -group billing -client worker-3
`
	aboutSkip = `
Marks one message as finished without processing it. No other message is repeated or lost. marshal
why names the offset that blocks a partition, and marshal peek shows its message. marshal replay
undoes the skip, and a later marshal seek cancels it. A skip cancels a handler of Run, but cannot
interrupt a worker's own loop. Restart a worker that stays stuck.

With -dead-letter, the message is first written to the group's dead-letter topic, so that it is counted
and can be replayed after a fix. That needs Read permission on its topic, and Read and Write permission
on the dead-letter topic. If the write fails, nothing is skipped.

  marshal skip -group billing -topic orders -partition 3 -offset 1207 -dead-letter -reason "invalid JSON"
`
	aboutControls = `
The command briefly joins the group, and returns once it is in effect. Repeating it is safe.
marshal log shows who gave it and why.

With -o json, the output is one object. "action", "group", "topic", "partition", "offset", "client",
"by", "reason", "dry_run" and "dead_letter" repeat the request. The other fields are:
  "changed"     it was recorded (with -n, would be); false if it was refused or already in effect
  "in_effect"   the members concerned obey it
  "partitions"  what it applies to, with the current owner in "client"; "stays" says why a drain
                cannot move a partition
  "too_old"     the members whose release is too old for commands
  "awaited"     the members that have not confirmed it
  "notes"       limits and warnings
  "error"       why it failed

Exit code 0: it is in effect (with -n, could be),
1: a name or the offset does not exist, a member is too old, or it was not confirmed in time,
2: usage error, 3: the brokers or a topic could not be read or written.
`
)

// controlReport is the JSON output of a control command.
type controlReport struct {
	Action     string `json:"action"`
	Group      string `json:"group"`
	Topic      string `json:"topic,omitempty"`
	Partition  *int   `json:"partition,omitempty"`
	Offset     *int64 `json:"offset,omitempty"`
	Client     string `json:"client,omitempty"`
	Reason     string `json:"reason,omitempty"`
	DryRun     bool   `json:"dry_run"`
	DeadLetter bool   `json:"dead_letter,omitempty"`
	marshal.ControlResult
	Error string `json:"error,omitempty"`
}

// controller is one run of pause, resume, drain, undrain or skip.
type controller struct {
	*tool
	controlReport
}

// control returns the command with the given name.
func control(action, about string) func(context.Context, []string, io.Writer, io.Writer) error {
	return func(ctx context.Context, args []string, stdout, stderr io.Writer) error {
		c := &controller{newTool(action, about+aboutControls, stdout, stderr), controlReport{Action: action}}
		if err := c.parseFlags(args); err != nil {
			return err
		}
		return c.withAdmin(ctx, c.run)
	}
}

func (c *controller) parseFlags(args []string) error {
	f := c.flags
	f.StringVar(&c.Group, "group", "", "`name` of the group")
	f.StringVar(&c.By, "by", "", "operator's `name` to record; defaults to user@host")
	f.StringVar(&c.Reason, "reason", "", "`text` to record")
	f.BoolVar(&c.DryRun, "n", false, "dry run: check the command and print what it applies to")
	required := []string{"group", "topic"}
	switch c.Action {
	case "drain", "undrain":
		f.StringVar(&c.Client, "client", "", "client `ID` of the member")
		required = []string{"group", "client"}
	case "skip":
		f.StringVar(&c.Topic, "topic", "", "`name` of the topic")
		c.Partition, c.Offset = f.Int("partition", 0, "`number` of the partition"), f.Int64("offset", 0, "`offset` of the message")
		f.BoolVar(&c.DeadLetter, "dead-letter", false, "write the message to the group's dead-letter topic first")
		required = append(required, "partition", "offset")
	default:
		f.StringVar(&c.Topic, "topic", "", "`name` of the topic")
		c.Partition = f.Int("partition", -1, "`number` of the partition; -1 means all")
	}
	if err := c.parse(args); err != nil {
		return err
	}
	if err := requireFlags(f, required...); err != nil {
		return err
	}
	switch {
	case len(c.By) > extension.MaxAuthor || len(c.Reason) > extension.MaxReason:
		return usagef("-by can have at most %d bytes, and -reason %d", extension.MaxAuthor, extension.MaxReason)
	case max(len(c.Group), len(c.Client)) > lease.MaxLabel || len(c.Topic) > lease.MaxTopicName:
		return usagef("-group and -client can have at most %d bytes, and -topic %d", lease.MaxLabel, lease.MaxTopicName)
	case c.Offset != nil && (*c.Offset < 0 || *c.Partition < 0):
		return usagef("-partition and -offset must not be negative")
	case c.Partition != nil:
		return checkPartition(*c.Partition)
	}
	return nil
}

func (c *controller) call(ctx context.Context, admin *marshal.Admin) (marshal.ControlResult, error) {
	o := marshal.ControlOptions{By: c.By, Reason: c.Reason, DryRun: c.DryRun}
	switch c.Action {
	case "pause":
		return admin.Pause(ctx, c.Group, c.Topic, int32(*c.Partition), o)
	case "resume":
		return admin.Resume(ctx, c.Group, c.Topic, int32(*c.Partition), o)
	case "drain":
		return admin.Drain(ctx, c.Group, c.Client, o)
	case "undrain":
		return admin.Undrain(ctx, c.Group, c.Client, o)
	}
	if c.DeadLetter {
		return admin.SkipToDeadLetter(ctx, c.Group, c.Topic, int32(*c.Partition), *c.Offset, o)
	}
	return admin.Skip(ctx, c.Group, c.Topic, int32(*c.Partition), *c.Offset, o)
}

// withInstance matches the instance ID that marshal why and marshal log print after a client ID.
var withInstance = regexp.MustCompile(` \([0-9a-f]{8}\)$`)

// clientSpellings returns the client IDs that -client can stand for. An ID may have white space or
// look like one with an instance, so the exact text comes first.
func (c *controller) clientSpellings() []string {
	return slices.Compact([]string{cmp.Or(c.flags.untrimmed["client"], c.Client), c.Client, withInstance.ReplaceAllString(c.Client, "")})
}

func (c *controller) run(ctx context.Context, admin *marshal.Admin) (err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, c.Client = range c.clientSpellings() {
			c.ControlResult, err = c.call(ctx, admin)
			if missing, ok := errors.AsType[*marshal.NotFoundError](err); !ok || missing.Kind != "client" {
				return
			}
		}
	}()
	select {
	case <-done:
	case <-time.After(2 * time.Second):
		if c.DryRun {
			<-done
			break
		}
		c.notef("not in effect yet; waiting up to %v. A dead owner takes its lease, and a handover up to DrainTimeout", *c.timeout)
		<-done
	}
	if err != nil {
		err = c.failure(err)
		c.Error = err.Error()
	}
	if c.json() {
		return cmp.Or(err, printJSON(c.stdout, c.controlReport))
	}
	if err != nil {
		return err
	}
	return c.print()
}

// failure selects the exit code of an error.
func (c *controller) failure(err error) error {
	if _, missing := errors.AsType[*marshal.NotFoundError](err); missing || c.Changed || errors.Is(err, marshal.ErrMemberTooOld) ||
		errors.Is(err, deadletters.ErrNoTopic) {
		return adminError(err)
	}
	return &unreadableError{adminError(err)}
}

// headline says in one line what happened.
func (c *controller) headline() string {
	target := printable(c.Client)
	if c.Partition != nil {
		target = keyName(c.Topic, int32(*c.Partition))
	}
	if c.Offset != nil {
		target = fmt.Sprintf("offset %d of %s", *c.Offset, target)
	}
	target += " in group " + printable(c.Group)
	words := map[string]struct{ done, unchanged string }{
		"pause": {"Paused", "already paused"}, "resume": {"Resumed", "not paused"}, "skip": {"Skipped", "already finished"},
		"drain": {"Drained", "already drained"}, "undrain": {"Undrained", "not drained"},
	}[c.Action]
	line := words.done + " " + target
	if !c.Changed {
		line = fmt.Sprintf("Nothing to do: %s is %s", target, words.unchanged)
	} else if c.DryRun {
		line = fmt.Sprintf("Dry run: would %s %s", c.Action, target)
	}
	staying := 0
	for _, p := range c.Partitions {
		if p.Stays != "" {
			staying++
		}
	}
	if staying > 0 {
		line += fmt.Sprintf(", BUT it keeps %d of its %s", staying, count(len(c.Partitions), "claim"))
	}
	return line + "."
}

// outcome describes what the command means for one partition.
func (c *controller) outcome(p marshal.ControlledPartition) string {
	switch {
	case p.Stays != "":
		return "cannot move (" + p.Stays + ")"
	case p.Client == "":
		return "no owner"
	case c.Action != "drain":
		return "owned by " + p.Client
	case c.DryRun:
		return "would move"
	}
	return "moved to " + p.Client
}

func (c *controller) print() error {
	lines := []string{c.headline()}
	byOutcome := map[string][]string{}
	for _, p := range c.Partitions {
		byOutcome[c.outcome(p)] = append(byOutcome[c.outcome(p)], keyName(p.Topic, p.Partition))
	}
	for _, outcome := range slices.Sorted(maps.Keys(byOutcome)) {
		names := shortList(byOutcome[outcome])
		if c.Action == "drain" {
			names = strings.Join(byOutcome[outcome], ", ")
		}
		lines = append(lines, "  "+printable(outcome)+": "+names)
	}
	for _, note := range c.Notes {
		lines = append(lines, printable(note))
	}
	switch {
	case !c.InEffect:
	case c.Action == "pause":
		lines = append(lines, "To undo: "+explain.Command("resume", c.Group, lease.Key{Topic: c.Topic, Partition: int32(*c.Partition)})+c.connectionFlags())
	case c.Action == "skip" && c.Changed:
		key := lease.Key{Topic: c.Topic, Partition: int32(*c.Partition)}
		lines = append(lines, fmt.Sprintf("To undo, if the group uses Run: %s -offset %d%s", explain.Command("replay", c.Group, key), *c.Offset, c.connectionFlags()))
	case c.Action == "drain":
		lines = append(lines, "To undo: "+explain.MemberCommand("undrain", c.Group, c.Client)+c.connectionFlags())
	}
	_, err := fmt.Fprintln(c.stdout, strings.Join(lines, "\n"))
	return err
}
