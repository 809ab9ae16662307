package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const aboutDeadLetters = `
Counts a group's dead letters that have not been replayed or discarded, by error. A * stands for a part
of the error that varies, and EXAMPLE is a message to give to marshal peek. An error stands between ^
and $ if it would otherwise select other rows too when you pass it to -error. The command reads the
dead-letter topic with read_committed, which needs Read permission on it, and writes nothing.
With DescribeConfigs permission, it also says when the topic's retention can delete the oldest of them.

  marshal deadletters -group billing
  marshal deadletters -group billing -error "order * not found" -since 2h -json > letters.jsonl
  marshal deadletters -group billing -superseded

A dead letter is superseded if its partition has a later message with the same key, as for marshal
replay -no-superseded. To find out, the command reads the source partitions for at most 5s. If that
is too short, or it lacks Read permission on them, it says so and shows the rest. -superseded reads
them for as long as it takes, and lists only the superseded dead letters. If retention has removed
a message or its topic has grown, the answer may be unknown, and replay -no-superseded then leaves it out too.
` + supersededAdvice + `

With -json, each dead letter is one line, with the exact bytes of its record in the dead-letter topic:
` + aboutRecordJSON + `  "source"        the "topic", "partition", "offset" and "timestamp" of the message that failed
  "group", "attempts", "error"
  "replaying"     it is part of a replay that has not finished
  "superseded"    true or false, or null if that could not be checked

Exit code 0: success, even if dead letters are waiting, 1: a topic or partition does not exist, or
the group has no dead-letter topic, 2: usage error, 3: the group does not exist, or the brokers or a
topic could not be read.
`

// letterJSON is one line of marshal deadletters -json.
type letterJSON struct {
	recordJSON
	Source struct {
		Topic     string `json:"topic"`
		Partition int32  `json:"partition"`
		Offset    int64  `json:"offset"`
		Timestamp int64  `json:"timestamp"`
	} `json:"source"`
	Group      string `json:"group"`
	Attempts   int    `json:"attempts"`
	Error      string `json:"error"`
	Replaying  bool   `json:"replaying"`
	Superseded *bool  `json:"superseded"`
}

// lister is one run of marshal deadletters.
type lister struct {
	*letterTool
	onlySuperseded bool

	found                                 deadletters.Tally // the dead letters that match the filter
	superseded, expired, moved, unchecked int               // among them
	compareErr                            error             // why some are unchecked
}

func deadLetters(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	l := &lister{letterTool: newLetterTool("deadletters", aboutDeadLetters, stdout, stderr)}
	l.flags.BoolVar(&l.onlySuperseded, "superseded", false, "list the dead letters that a later message of the same key supersedes")
	if err := l.parse(args); err != nil {
		return err
	}
	switch {
	case l.json():
		return l.withPatience(ctx, l.export)
	case l.onlySuperseded:
		return l.withPatience(ctx, l.listSuperseded)
	}
	return l.withPatience(ctx, l.summarize)
}

// fail reports a failed listing, and selects its exit code as queryError does.
func (l *lister) fail(ctx context.Context, admin *marshal.Admin, err error) error {
	l.reportNoMatch(ctx, admin, "Group", err)
	if missing, ok := errors.AsType[*marshal.NotFoundError](err); ok && missing.Kind != "group" || errors.Is(err, deadletters.ErrNoTopic) {
		return l.explain(ctx, err)
	}
	return &unreadableError{l.explain(ctx, err)}
}

func (l *lister) export(ctx context.Context, admin *marshal.Admin) error {
	out := bufio.NewWriter(l.stdout)
	for letter, err := range l.letters(ctx, admin) {
		if err != nil {
			return cmp.Or(out.Flush(), l.fail(ctx, admin, err))
		}
		l.idle.Stop() // a slow reader of the output is not a slow broker
		if err := printRecordJSON(out, newLetterJSON(l.group, letter)); err != nil {
			return err
		}
		l.progressed()
	}
	if l.found.Count == 0 {
		l.reportNoMatch(ctx, admin, "Group", nil)
	}
	for _, line := range l.describeUnchecked() {
		l.notef("%s", line)
	}
	if err := out.Flush(); err != nil {
		return err
	}
	for _, line := range l.describeExpiry(ctx, admin, true) {
		l.notef("%s", line)
	}
	return nil
}

// describeExpiry says when the dead letters can expire, if they can. With onlyWarning it is silent before
// half of their time is over.
func (l *lister) describeExpiry(ctx context.Context, admin *marshal.Admin, onlyWarning bool) []string {
	switch e := l.findExpiry(ctx, admin, &l.found, time.Now()); {
	case e != nil && e.Warning:
		return []string{"Warning: " + e.Text, deadletters.ExpiringAdvice + " " + e.Command}
	case e != nil && !onlyWarning:
		return []string{e.Text}
	}
	return nil
}

func newLetterJSON(group string, l judgedLetter) letterJSON {
	line := letterJSON{recordJSON: newRecordJSON(&l.Record), Group: group, Attempts: l.Attempts, Error: l.Error, Replaying: l.Replaying}
	line.Source.Topic, line.Source.Partition, line.Source.Offset, line.Source.Timestamp = l.Topic, l.Partition, l.Offset, unixMilli(l.Timestamp)
	if l.Known {
		line.Superseded = &l.Superseded
	}
	return line
}

func (l *lister) summarize(ctx context.Context, admin *marshal.Admin) error {
	var summary deadletters.Summary
	for letter, err := range l.letters(ctx, admin) {
		if err != nil {
			return l.fail(ctx, admin, err)
		}
		summary.Add(letter.Error, letter.Record.Timestamp, originOf(letter.DeadLetter))
	}
	if l.found.Count == 0 {
		return printLines(l.stdout, l.reportNoMatch(ctx, admin, "Group", nil))
	}
	headline := fmt.Sprintf("Group %s has %s%s", printable(l.group), count(l.found.Count, "waiting dead letter"), l.matching())
	if l.found.Replaying > 0 {
		headline += fmt.Sprintf("; a replay is under way for %d", l.found.Replaying)
	}
	return printLines(l.stdout, slices.Concat([]string{headline + ".", ""}, errorTable(&summary), []string{
		"",
		"Once the cause is fixed, preview a replay: marshal replay -n" + l.selection(),
		"To give up on them, preview a discard: " + l.discardCommand(),
		"To select some of them, add a filter such as -error with a part of the error.",
	}, l.describeSuperseded(), paragraph(l.describeExpiry(ctx, admin, false))))
}
