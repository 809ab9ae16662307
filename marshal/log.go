package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/suggest"
)

const aboutLog = `
Prints a group's records from the coordination topic in order, each with its effects and any
protocol violation (see marshal verify). It always replays the whole history; the flags only
filter the output. It writes nothing to Kafka.

  marshal log -group billing -since 1h                                  the last hour
  marshal log -group billing -from 12345                                from an offset
  marshal log -group billing -topic orders -partition 9 -no-heartbeats  the owners of orders/9
  marshal log -group billing -o json                                    one object per line

Heartbeats that changed nothing are hidden unless -all is set. Long lists of partitions are
shortened, except with -topic or -o json. -topic hides records that could not be replayed.

JSON fields of a record:
  "shard", "offset", "time"  its partition and offset in the coordination topic; the broker's time
  "group"                    its group
  "kind"                     join, heartbeat, claim, release, leave, evict, directive, snapshot,
                             base, probe, newer or foreign
  "client", "instance"       its author
  "text", "effects"          the record and its effects in words
  "replayed"                 whether its effects are known
  "findings"                 protocol violations
  "changes"                  its effects, with the fields below

JSON fields of a change:
  "kind"                     member: joined, wants, left, parked, evicted
                             partition: granted, held, refused, released, handed_over, taken_over,
                             kept, progress, sought, unfit, fit
                             operator: pause, resume, drain, undrain, skip, discard
                             other: rebased, announced, ignored, newer
  "topic", "partition"       the partition is -1 for a whole topic, or if none is concerned
  "client", "instance"       the member affected
  "by"                       the other instance: the current owner, previous owner or evictor;
                             or the operator
  "epoch"                    the claim's epoch
  "offset"                   the next offset to read, for progress and sought; the message, for
                             skip; otherwise -1
  "reason"                   why it was refused or ignored, or the operator's reason

Exit code 0: success, even if no record matches, 1: the output could not be written,
2: usage error, 3: the coordination topic could not be read or has no record of the group.
`

// logFilter says which records are shown.
type logFilter struct {
	young        func(*marshal.LogRecord) bool
	topic        string
	partition    int
	all          bool // heartbeats that changed nothing too
	noHeartbeats bool
}

func showLog(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newTool("log", aboutLog, stdout, stderr)
	group := t.flags.String("group", "", "`name` of the group")
	from := t.flags.String("from", "", "first record to show: an `offset`, or a time as in 2006-01-02T15:04:05Z")
	since := t.flags.String("since", "", "show only records since a `time`, or a duration ago, as in 2h; 0 means no limit")
	var f logFilter
	t.flags.StringVar(&f.topic, "topic", "", "show only records that affect this `topic`")
	t.flags.IntVar(&f.partition, "partition", -1, "show only records that affect this partition `number`; requires -topic")
	t.flags.BoolVar(&f.all, "all", false, "also show heartbeats that changed nothing")
	t.flags.BoolVar(&f.noHeartbeats, "no-heartbeats", false, "hide all heartbeats, except those with violations")
	if err := t.parse(args); err != nil {
		return err
	}
	switch {
	case *group == "":
		return usagef("-group is required")
	case f.partition < -1:
		return usagef("-partition %d: use a partition number, or -1 for all", f.partition)
	case f.partition >= 0 && f.topic == "":
		return usagef("-partition needs -topic")
	case f.all && f.noHeartbeats:
		return usagef("-all and -no-heartbeats cannot be combined")
	}
	var err error
	if f.young, err = t.shows(*from, *since); err != nil {
		return err
	}
	c, end, err := t.dial(ctx)
	if err != nil {
		return err
	}
	defer end()
	var records, young, shown int
	var newest marshal.LogRecord
	topics := map[string]bool{}
	reading := coordlog.LogProgress(ctx, func(text string) {
		if shown == 0 { // later notes would disturb a pager
			t.flags.note(text)
		}
	})
	for rec, err := range c.Log(reading, *group) {
		if err != nil {
			return &unreadableError{err}
		}
		records++
		newest = rec
		for _, c := range rec.Changes {
			if c.Kind == "granted" || c.Kind == "progress" {
				topics[c.Topic] = true
			}
		}
		if !f.young(&rec) {
			continue
		}
		young++
		if !f.wants(&rec) {
			continue
		}
		shown++
		if err := f.print(t, &rec); err != nil {
			return err
		}
	}
	switch {
	case records == 0:
		return &unreadableError{noRecord(ctx, c, *group, *t.topic)}
	case young == 0:
		fmt.Fprintf(stderr, "marshal log: no records in that range; the newest record of group %s is at offset %d, written %s\n", *group, newest.Offset, newest.Time.UTC().Format(time.RFC3339))
		if _, ok := parseUnixTime(*from); ok && bareNumber.MatchString(*from) {
			t.notef("-from %s was read as an offset; for a Unix time, use -since %[1]s", *from)
		}
	case shown == 0:
		hint := ""
		if f.topic != "" && !topics[f.topic] {
			hint = suggest.Hint(f.topic, slices.Collect(maps.Keys(topics)))
		}
		fmt.Fprintf(stderr, "marshal log: none of %s matched; check -topic, -partition, -no-heartbeats and -all%s\n", count(young, "record"), hint)
	}
	return nil
}

// noRecord returns the error for a group without records, with the nearest names that have some.
func noRecord(ctx context.Context, c *marshal.KafkaCluster, group, topic string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	list, _ := c.Admin().Groups(ctx) // a partial list still helps
	hint := cmp.Or(suggest.Hint(group, list.Names), "; marshal groups lists the groups")
	return fmt.Errorf("there is no record of group %s in partition %d of %s%s", printable(group), lease.ShardOf(group), topic, hint)
}

// shows tells which records are young enough to be shown.
func (t *tool) shows(from, since string) (func(*marshal.LogRecord) bool, error) {
	d, isDuration := parseDuration(since)
	limited := isSet(t.flags, "since") && (!isDuration || d != 0)
	name, value, forms := "since", since, momentForms
	switch {
	case from != "" && limited:
		return nil, usagef("-from and -since cannot be combined")
	case from == "" && !limited:
		return func(*marshal.LogRecord) bool { return true }, nil
	case from != "":
		// A number is always an offset, even if it could be a Unix time.
		if offset, err := parseInteger("from", strings.TrimPrefix(from, "offset ")); err == nil && offset >= 0 {
			return func(r *marshal.LogRecord) bool { return r.Offset >= offset }, nil
		}
		if p, ok := parsePlace(from); ok && p.topic != "" {
			return nil, usagef("-from %s: -from counts the records of the coordination topic; select a partition with -topic", printable(from))
		}
		name, value, forms = "from", from, "an offset, or a time as in 2006-01-02T15:04:05Z"
	}
	m, err := t.requireMoment(name, value, forms)
	if err != nil {
		return nil, err
	}
	return func(r *marshal.LogRecord) bool { return !r.Time.Before(m.at) }, nil
}

// wants reports whether a record is to be shown, if it is young enough.
func (f *logFilter) wants(r *marshal.LogRecord) bool {
	if r.Kind == "heartbeat" && len(r.Findings) == 0 && (f.noHeartbeats || !f.all && r.Replayed && len(r.Effects) == 0) {
		return false
	}
	if f.topic == "" {
		return true
	}
	for i := range r.Changes {
		if f.touches(&r.Changes[i]) {
			return true
		}
	}
	return false
}

// touches reports whether a change is of the topic, and of the partition or its whole topic, that are asked for.
func (f *logFilter) touches(c *marshal.LogChange) bool {
	return c.Topic == f.topic && (f.partition < 0 || c.Partition < 0 || int(c.Partition) == f.partition)
}

func (f *logFilter) print(t *tool, r *marshal.LogRecord) error {
	if t.json() {
		return printJSON(t.stdout, r)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%d  %s  %s\n", r.Offset, r.Time.UTC().Format("2006-01-02T15:04:05.000Z"), printable(r.Text))
	if !r.Replayed {
		b.WriteString("    (not replayed: it precedes the oldest remaining snapshot, or follows a record of a newer protocol version)\n")
	}
	if f.topic == "" {
		for _, e := range r.Effects {
			fmt.Fprintf(&b, "    %s\n", printable(e))
		}
	} else {
		for i := range r.Changes {
			if f.touches(&r.Changes[i]) {
				fmt.Fprintf(&b, "    %s\n", printable(change(&r.Changes[i])))
			}
		}
	}
	for _, finding := range r.Findings {
		fmt.Fprintf(&b, "    VIOLATION: %s\n", printable(finding))
	}
	_, err := io.WriteString(t.stdout, b.String())
	return err
}

// change describes what happened to one key.
func change(c *marshal.LogChange) string {
	var b strings.Builder
	b.WriteString(c.Topic)
	if c.Partition >= 0 {
		fmt.Fprintf(&b, "/%d", c.Partition)
	} else {
		b.WriteString(" (whole)")
	}
	fmt.Fprintf(&b, ": %s", strings.ReplaceAll(c.Kind, "_", " "))
	if c.Offset >= 0 {
		fmt.Fprintf(&b, " %d", c.Offset)
	}
	by := ""
	switch {
	case c.By == "":
	case c.Kind == "refused":
		by = ", held by " + c.By
	case c.Kind == "granted", c.Kind == "handed_over", c.Kind == "taken_over":
		by = ", from " + c.By
	default:
		by = ", by " + c.By
	}
	if c.Reason != "" && by == "" {
		fmt.Fprintf(&b, ", %s", c.Reason)
	}
	if c.Instance != "" {
		fmt.Fprintf(&b, ", %s (%s)", c.Client, c.Instance)
	}
	b.WriteString(by)
	if c.Epoch > 0 {
		fmt.Fprintf(&b, ", epoch %d", c.Epoch)
	}
	return b.String()
}
