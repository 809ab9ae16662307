package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const aboutDeadLetters = `
Counts a group's dead letters that have not been replayed or discarded, by error. A * stands for a part
of the error that varies, and EXAMPLE is a message to give to marshal peek. It reads the dead-letter
topic with read_committed, which needs Read permission on it, and writes nothing.

  marshal deadletters -group billing
  marshal deadletters -group billing -error "order * not found" -since 2h -json > letters.jsonl

With -json, each dead letter is one line, with the exact bytes of its record in the dead-letter topic:
` + aboutRecordJSON + `  "source"        the "topic", "partition", "offset" and "timestamp" of the message that failed
  "group", "attempts", "error"
  "replaying"     it is part of a replay that has not finished

Exit code 0: success, even if dead letters are waiting, 1: a topic or partition does not exist, or
the group has no dead-letter topic, 2: usage error, 3: the group does not exist, or the brokers or a
topic could not be read.
`

const (
	shownCauses     = 20
	shownErrorRunes = 200
)

// letterJSON is one line of marshal deadletters -json.
type letterJSON struct {
	recordJSON
	Source struct {
		Topic     string `json:"topic"`
		Partition int32  `json:"partition"`
		Offset    int64  `json:"offset"`
		Timestamp int64  `json:"timestamp"`
	} `json:"source"`
	Group     string `json:"group"`
	Attempts  int    `json:"attempts"`
	Error     string `json:"error"`
	Replaying bool   `json:"replaying"`
}

func deadLetters(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newLetterTool("deadletters", aboutDeadLetters, stdout, stderr)
	if err := t.parse(args); err != nil {
		return err
	}
	return t.withPatience(ctx, func(ctx context.Context, admin *marshal.Admin) error {
		letters := admin.DeadLetters(ctx, t.group, t.filter)
		if t.json() {
			return t.export(ctx, admin, letters)
		}
		return t.summarize(ctx, admin, letters)
	})
}

// listError selects the exit code of a failed listing, as queryError does.
func (t *letterTool) listError(ctx context.Context, err error) error {
	if missing, ok := errors.AsType[*marshal.NotFoundError](err); ok && missing.Kind != "group" || errors.Is(err, deadletters.ErrNoTopic) {
		return t.explain(ctx, err)
	}
	return &unreadableError{t.explain(ctx, err)}
}

func (t *letterTool) export(ctx context.Context, admin *marshal.Admin, letters iter.Seq2[*marshal.DeadLetter, error]) error {
	out, found := bufio.NewWriter(t.stdout), false
	for l, err := range letters {
		if err != nil {
			t.reportNoMatch(ctx, admin, "Group", err)
			return cmp.Or(out.Flush(), t.listError(ctx, err))
		}
		found = true
		line := letterJSON{recordJSON: newRecordJSON(&l.Record), Group: t.group, Attempts: l.Attempts, Error: l.Error, Replaying: l.Replaying}
		line.Source.Topic, line.Source.Partition, line.Source.Offset, line.Source.Timestamp = l.Topic, l.Partition, l.Offset, unixMilli(l.Timestamp)
		t.idle.Stop() // a slow reader of the output is not a slow broker
		if err := printRecordJSON(out, line); err != nil {
			return err
		}
		t.progressed()
	}
	if !found {
		t.reportNoMatch(ctx, admin, "Group", nil)
	}
	return out.Flush()
}

func (t *letterTool) summarize(ctx context.Context, admin *marshal.Admin, letters iter.Seq2[*marshal.DeadLetter, error]) error {
	var summary deadletters.Summary
	total, replaying := 0, 0
	for l, err := range letters {
		if err != nil {
			t.reportNoMatch(ctx, admin, "Group", err)
			return t.listError(ctx, err)
		}
		summary.Add(l.Error, l.Record.Timestamp, originOf(l))
		if total++; l.Replaying {
			replaying++
		}
	}
	if total == 0 {
		return printLines(t.stdout, t.reportNoMatch(ctx, admin, "Group", nil))
	}
	headline := fmt.Sprintf("Group %s has %s%s", printable(t.group), count(total, "waiting dead letter"), t.matching())
	if replaying > 0 {
		headline += fmt.Sprintf("; a replay is under way for %d", replaying)
	}
	if _, err := fmt.Fprintln(t.stdout, headline+"."); err != nil {
		return err
	}
	rows, now := [][]string{nil, {"COUNT", "OLDEST", "NEWEST", "EXAMPLE", "ERROR"}}, time.Now()
	causes, other := summary.Causes(shownCauses)
	if other.Error = "(other errors; use -error or -json to see them)"; other.Count > 0 {
		causes = append(causes, other)
	}
	for _, c := range causes {
		example := fmt.Sprintf("%s offset %d", keyName(c.Example.Topic, c.Example.Partition), c.Example.Offset)
		if short := fmt.Sprintf("%.*s", shownErrorRunes, c.Error); len(short) < len(c.Error) {
			c.Error = short + "*"
		}
		rows = append(rows, []string{fmt.Sprint(c.Count), ago(now, c.Oldest), ago(now, c.Newest), example, escape(c.Error)})
	}
	if err := printTable(t.stdout, rows); err != nil {
		return err
	}
	return printLines(t.stdout, []string{
		"",
		"Once the cause is fixed, preview a replay: marshal replay -n" + t.selection(),
		"To give up on them, preview a discard: " + t.discardCommand(),
		"To select some of them, add a filter such as -error with a part of the error.",
	})
}
