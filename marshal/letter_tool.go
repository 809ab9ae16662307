package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// letterTool holds the flags that deadletters, replay and discard share.
type letterTool struct {
	*tool
	group        string
	filter       marshal.DeadLetterFilter
	partition    int
	offset       int64
	key          string
	since, until string
	control      marshal.ControlOptions // see acceptControlFlags
	idle         *time.Timer            // see withPatience
}

// filterFlags are the flags that select dead letters.
var filterFlags = []string{"topic", "partition", "offset", "dead-letter-topic", "key", "error", "since", "until"}

func newLetterTool(name, about string, stdout, stderr io.Writer) *letterTool {
	t := &letterTool{tool: newTool(name, about, stdout, stderr)}
	t.acceptJSONFlag()
	f := t.flags
	f.Lookup("timeout").Usage = "time limit for connecting, and for a wait without any progress" + aboutSearchLimit
	f.StringVar(&t.group, "group", "", "`name` of the group")
	f.StringVar(&t.filter.DeadLetterTopic, "dead-letter-topic", "", "`topic` to read; defaults to those that the group's workers have published")
	f.StringVar(&t.filter.Topic, "topic", "", "only messages from the topic with this `name`")
	f.IntVar(&t.partition, "partition", -1, "only messages from the partition with this `number`; -1 means all")
	f.Int64Var(&t.offset, "offset", 0, "only the message at this `offset`; needs -topic and -partition")
	f.StringVar(&t.key, "key", "", "only messages with this `key`, escaped as marshal peek prints it")
	f.StringVar(&t.filter.Error, "error", "", "only errors that contain this `text`; * stands for any text, and ^row$ is one row of marshal deadletters")
	f.StringVar(&t.since, "since", "", "only dead letters written since a `time`, or a duration ago, as in 2h")
	f.StringVar(&t.until, "until", "", "only dead letters written before a `time`, or a duration ago")
	return t
}

// acceptControlFlags defines the flags of a command that writes.
func (t *letterTool) acceptControlFlags(aboutDryRun string) {
	t.flags.StringVar(&t.control.By, "by", "", "operator's `name` to record; defaults to user@host")
	t.flags.StringVar(&t.control.Reason, "reason", "", "`text` to record")
	t.flags.BoolVar(&t.control.DryRun, "n", false, "dry run: "+aboutDryRun)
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
	if len(t.control.By) > extension.MaxAuthor || len(t.control.Reason) > extension.MaxReason {
		return usagef("-by can have at most %d bytes, and -reason %d", extension.MaxAuthor, extension.MaxReason)
	}
	if err := t.checkFilters(); err != nil {
		return err
	}
	if t.partition >= 0 {
		t.filter.Partitions = []int32{int32(t.partition)}
	}
	if err := t.parseOffset(); err != nil {
		return err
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
	if isBareZero(t.until) { // whether it means now or no limit, it is no filter
		return nil
	}
	if t.filter.Until, err = t.parseMoment("until", t.until); err != nil {
		return err
	}
	if t.until != "" && !t.filter.Since.Before(t.filter.Until) {
		return usagef("-since %s is not before -until %s", t.since, t.until)
	}
	return nil
}

// checkFilters refuses what a shell variable that is not set leaves of a filter, which must not come to
// mean "everything" or "nothing".
func (t *letterTool) checkFilters() error {
	for _, name := range filterFlags {
		if isSet(t.flags, name) && t.flags.Lookup(name).Value.String() == "" {
			return usagef("-%s is empty; leave it out to select all", name)
		}
	}
	if text := strings.ReplaceAll(t.filter.Error, "*", ""); text != "" && typed.Trim(text) == "" {
		return usagef("-error is blank, so it matches nearly every error; check for a variable that is not set, or leave it out")
	}
	if isBareZero(t.since) {
		return usagef("-since 0 is ambiguous: leave it out to start at the earliest dead letter, or write 0s for now")
	}
	return nil
}

func (t *letterTool) parseOffset() error {
	if !isSet(t.flags, "offset") {
		return nil
	}
	for _, name := range []string{"topic", "partition"} {
		if !isSet(t.flags, name) {
			return usagef("-%s is required with -offset", name)
		}
	}
	if t.offset < 0 || t.partition < 0 {
		return usagef("-partition and -offset must not be negative")
	}
	t.filter.Offsets = []int64{t.offset}
	return nil
}

// isFiltered reports whether a flag can leave out some of the dead letters that are read.
func (t *letterTool) isFiltered() bool { return filterAsFlags(deadletters.Filter(t.filter)) != "" }

// matching returns the words that say that a count is limited by filters.
func (t *letterTool) matching() string {
	if t.isFiltered() {
		return " matching the filters"
	}
	return ""
}

// discardCommand returns the dry run of a discard of the same dead letters.
func (t *letterTool) discardCommand() string {
	if t.isFiltered() {
		return "marshal discard -n" + t.selection()
	}
	return "marshal discard -n -all" + t.selection()
}

// selection returns the flags that make another command select the same dead letters. It leaves out
// the filters that are named.
func (t *letterTool) selection(without ...string) string {
	flags := explain.Flag("group", t.group)
	for _, name := range filterFlags {
		if !isSet(t.flags, name) || slices.Contains(without, name) {
			continue
		}
		value := t.flags.Lookup(name).Value.String()
		if name == "error" { // parse has unescaped it
			value = escape(t.filter.Error)
		}
		flags += explain.Flag(name, value)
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
	if !isSet(t.flags, "timeout") {
		ctx = coordlog.OnProgress(ctx, func(coordlog.Progress) { t.progressed() })
	}
	return use(reader.OnProgress(ctx, t.progressed), c.Admin())
}

func (t *letterTool) progressed() { t.idle.Reset(*t.timeout) }

// explain rewords an error of a call under withPatience for the terminal.
func (t *letterTool) explain(ctx context.Context, err error) error {
	if errors.Is(err, deadletters.ErrNoTopic) {
		return fmt.Errorf("%w. If they set DeadLetterTopic but run an older release, name it with -dead-letter-topic", adminError(err))
	}
	reason := "interrupted"
	if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		reason = fmt.Sprintf("no progress for %v (-timeout)", *t.timeout)
	}
	return errors.New(strings.ReplaceAll(adminError(err).Error(), context.Canceled.Error(), reason))
}
