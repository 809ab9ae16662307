package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/deadletter"
	"github.com/kafka-marshal/marshal/internal/diagnose"
	"github.com/kafka-marshal/marshal/internal/lease"
	"github.com/kafka-marshal/marshal/internal/stream"
)

const aboutDeadLetters = `
Counts a group's dead letters that have not been replayed, by error. A * stands for a part of the
error that varies, and EXAMPLE is a message to give to marshal peek. It reads the whole dead-letter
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

// letterTool holds the flags that deadletters and replay share.
type letterTool struct {
	*tool
	group        string
	filter       marshal.DeadLetterFilter
	partition    int
	key          string
	since, until string
	idle         *time.Timer // see withPatience
}

// filterFlags are the flags that select dead letters.
var filterFlags = []string{"topic", "partition", "dead-letter-topic", "key", "error", "since", "until"}

func newLetterTool(name, about string, stdout, stderr io.Writer) *letterTool {
	t := &letterTool{tool: newTool(name, about, stdout, stderr)}
	t.acceptJSONFlag()
	f := t.flags
	f.Lookup("timeout").Usage = "time limit for connecting, and for a wait without any progress"
	f.StringVar(&t.group, "group", "", "`name` of the group")
	f.StringVar(&t.filter.DeadLetterTopic, "dead-letter-topic", "", "`topic` to read; defaults to those that the group's workers have published")
	f.StringVar(&t.filter.Topic, "topic", "", "only messages from the topic with this `name`")
	f.IntVar(&t.partition, "partition", -1, "only messages from the partition with this `number`; -1 means all")
	f.StringVar(&t.key, "key", "", "only messages with this `key`, escaped as marshal peek prints it")
	f.StringVar(&t.filter.Error, "error", "", "only errors that contain this `text`; * stands for any text")
	f.StringVar(&t.since, "since", "", "only dead letters written since a `time`, or a duration ago, as in 2h")
	f.StringVar(&t.until, "until", "", "only dead letters written before a `time`, or a duration ago")
	return t
}

func (t *letterTool) parse(args []string) (err error) {
	if err := t.tool.parse(args); err != nil {
		return err
	}
	if err := cmp.Or(requireFlags(t.flags, "group"), checkPartition(t.partition)); err != nil {
		return err
	}
	if len(t.group) > lease.MaxLabel {
		return usagef("-group can have at most %d bytes", lease.MaxLabel)
	}
	// An unset shell variable must not turn a filter into "everything".
	for _, name := range filterFlags {
		if isSet(t.flags, name) && t.flags.Lookup(name).Value.String() == "" {
			return usagef("-%s is empty; leave it out to select all", name)
		}
	}
	if t.partition >= 0 {
		t.filter.Partitions = []int32{int32(t.partition)}
	}
	if t.key != "" {
		key, ok := unescape(t.key)
		if !ok {
			return usagef(`-key %s: write a backslash as \\, and any byte as in \x00`, printable(t.key))
		}
		t.filter.Key = []byte(key)
	}
	if text, ok := unescape(t.filter.Error); ok { // it may have been copied from the table
		t.filter.Error = text
	}
	if t.filter.Since, err = t.parseMoment("since", t.since); err != nil {
		return err
	}
	if t.filter.Until, err = t.parseMoment("until", t.until); err != nil {
		return err
	}
	if t.until != "" && !t.filter.Since.Before(t.filter.Until) {
		return usagef("-since %s is not before -until %s", t.since, t.until)
	}
	return nil
}

// selection returns the flags that make another command select the same dead letters.
func (t *letterTool) selection() string {
	flags := diagnose.Flag("group", t.group)
	for _, name := range filterFlags {
		if isSet(t.flags, name) {
			flags += diagnose.Flag(name, t.flags.Lookup(name).Value.String())
		}
	}
	return flags + t.connectionFlags()
}

// withPatience is like withAdmin for work of any length: the context ends when -timeout has passed
// since the last fetch of messages, or the last call of progressed.
func (t *letterTool) withPatience(ctx context.Context, use func(context.Context, *marshal.Admin) error) error {
	c, end, err := t.dial(ctx)
	if err != nil {
		return err
	}
	defer end()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t.idle = time.AfterFunc(*t.timeout, func() { cancel(context.DeadlineExceeded) })
	defer t.idle.Stop()
	return use(stream.OnProgress(ctx, t.progressed), c.Admin())
}

func (t *letterTool) progressed() { t.idle.Reset(*t.timeout) }

// explain rewords an error of a call under withPatience for the terminal.
func (t *letterTool) explain(ctx context.Context, err error) error {
	if errors.Is(err, deadletter.ErrNoTopic) {
		return fmt.Errorf("%w. If they set DeadLetterTopic but run an older release, name it with -dead-letter-topic", adminError(err))
	}
	reason := "interrupted"
	if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		reason = fmt.Sprintf("no progress for %v (-timeout)", *t.timeout)
	}
	return errors.New(strings.ReplaceAll(adminError(err).Error(), context.Canceled.Error(), reason))
}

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
			return t.export(ctx, letters)
		}
		return t.summarize(ctx, letters)
	})
}

// listError selects the exit code of a failed listing, as queryError does.
func (t *letterTool) listError(ctx context.Context, err error) error {
	if missing, ok := errors.AsType[*marshal.NotFoundError](err); ok && missing.Kind != "group" || errors.Is(err, deadletter.ErrNoTopic) {
		return t.explain(ctx, err)
	}
	return &unreadableError{t.explain(ctx, err)}
}

func (t *letterTool) export(ctx context.Context, letters iter.Seq2[*marshal.DeadLetter, error]) error {
	out := bufio.NewWriter(t.stdout)
	for l, err := range letters {
		if err != nil {
			return cmp.Or(out.Flush(), t.listError(ctx, err))
		}
		line := letterJSON{recordJSON: newRecordJSON(&l.Record), Group: t.group, Attempts: l.Attempts, Error: l.Error, Replaying: l.Replaying}
		line.Source.Topic, line.Source.Partition, line.Source.Offset, line.Source.Timestamp = l.Topic, l.Partition, l.Offset, unixMilli(l.Timestamp)
		t.idle.Stop() // a slow reader of the output is not a slow broker
		if err := printRecordJSON(out, line); err != nil {
			return err
		}
		t.progressed()
	}
	return out.Flush()
}

func (t *letterTool) summarize(ctx context.Context, letters iter.Seq2[*marshal.DeadLetter, error]) error {
	var summary deadletter.Summary
	total, replaying := 0, 0
	for l, err := range letters {
		if err != nil {
			return t.listError(ctx, err)
		}
		summary.Add(l.Error, l.Record.Timestamp, deadletter.Origin{Topic: l.Topic, Partition: l.Partition, Offset: l.Offset})
		if total++; l.Replaying {
			replaying++
		}
	}
	headline := fmt.Sprintf("Group %s has %s%s", printable(t.group), count(total, "waiting dead letter"), t.matching())
	if replaying > 0 {
		headline += fmt.Sprintf("; a replay is under way for %d", replaying)
	}
	if _, err := fmt.Fprintln(t.stdout, headline+"."); err != nil || total == 0 {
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
	_, err := fmt.Fprintf(t.stdout, "\nOnce the cause is fixed, preview a replay: marshal replay -n%s\n", t.selection())
	return err
}

// matching returns the words that say that a count is limited by filters.
func (t *letterTool) matching() string {
	for _, name := range filterFlags {
		if name != "dead-letter-topic" && isSet(t.flags, name) {
			return " matching the filters"
		}
	}
	return ""
}
