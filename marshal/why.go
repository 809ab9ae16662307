package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	ctl "github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/suggest"
)

const aboutWhy = `
Says who owns a partition, how it got there, what blocks it and what to do. Without -partition, it
lists the problems of a topic or of the whole group. It also counts the waiting dead letters, for at
most 2s. It writes nothing to Kafka.

  marshal why -group billing
  marshal why -group billing -topic orders -partition 3

With -o json, the output is one object with "group", "time" and "problems". With -partition, it
also has "key" and "owner". marshal state -h describes all these. In addition, "history" lists the
last changes of ownership, each with:
  "offset", "time"         its record in the coordination topic
  "topic", "partition"     the partition is -1 for a topic claimed as a whole
  "kind"                   claim, handover, release, eviction, park or seek
  "cause", "text"          the cause, as a code and in words
  "from", "from_instance"  the previous owner
  "to", "to_instance"      the new owner

If the workers have published a dead-letter topic, "dead_letters" describes those that are waiting:
  "count", "at_least"      their number, and whether counting stopped early
  "replaying"              how many of them are part of an unfinished replay
  "oldest"                 its "time", and the "topic", "partition" and "offset" of its message
  "command"                shows their errors
  "error"                  why they could not be counted, such as a missing permission
  "expiry"                 if Kafka can delete them: their "topic", the "time" from which the oldest
                           can expire, all limits in "text", and the "command" that removes them.
                           Once half of the time is over, "warning" is true and "problems" lists it.
                           It needs DescribeConfigs permission on the dead-letter topic

Exit code 0: success, even if it found problems, 1: the group has no such topic or partition,
2: usage error, 3: the coordination topic could not be read, or the group does not exist.
`

func why(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newTool("why", aboutWhy, stdout, stderr)
	group := t.flags.String("group", "", "`name` of the group")
	topic := t.flags.String("topic", "", "`name` of the topic; all topics if omitted")
	partition := t.flags.Int("partition", -1, "`number` of the partition; -1 means all")
	switch err := t.parse(args); {
	case err != nil:
		return err
	case *group == "":
		return usagef("-group is required; marshal groups lists the groups")
	case *partition >= 0 && *topic == "":
		return usagef("-partition needs -topic")
	}
	if err := checkPartition(*partition); err != nil {
		return err
	}
	return t.withAdmin(ctx, func(ctx context.Context, admin *marshal.Admin) error {
		ctx = deadletters.WithMemo(ctx)
		if *partition < 0 {
			return t.explainGroup(ctx, admin, *group, *topic)
		}
		d, err := admin.Why(ctx, *group, *topic, int32(*partition))
		if err != nil {
			return queryError(err)
		}
		t.completeAdvice(d.Problems)
		letters := t.countLetters(ctx, admin, *group, *topic, int32(*partition))
		d.Problems = t.addExpiry(ctx, admin, letters, d.Problems, d.Time)
		if t.json() {
			return printJSON(stdout, struct {
				marshal.Diagnosis
				DeadLetters *waitingLetters `json:"dead_letters,omitempty"`
			}{d, letters})
		}
		return cmp.Or(printDiagnosis(stdout, &d), letters.print(stdout, d.Time))
	})
}

// explainGroup prints the problems of a group, or of one topic if that is not empty.
func (t *tool) explainGroup(ctx context.Context, admin *marshal.Admin, group, topic string) error {
	s, err := admin.State(ctx, group)
	if err != nil {
		return queryError(err)
	}
	if s.Unreadable != "" {
		return unreadableGroup(&s)
	}
	if topic != "" {
		if topics := topicsOfKeys(s.Keys); !slices.Contains(topics, topic) {
			return fmt.Errorf("there is no topic %s in group %s%s", printable(topic), printable(group), suggest.Hint(topic, topics))
		}
		s.Keys = slices.DeleteFunc(s.Keys, func(k marshal.KeyLag) bool { return k.Topic != topic })
		s.Problems = slices.DeleteFunc(s.Problems, func(p marshal.Problem) bool { return p.Topic != "" && p.Topic != topic })
	}
	t.completeAdvice(s.Problems)
	letters := t.countLetters(ctx, admin, group, topic, marshal.AllPartitions)
	s.Problems = t.addExpiry(ctx, admin, letters, s.Problems, s.Time)
	if t.json() {
		return printJSON(t.stdout, struct {
			Group       string            `json:"group"`
			Time        time.Time         `json:"time"`
			Problems    []marshal.Problem `json:"problems"`
			DeadLetters *waitingLetters   `json:"dead_letters,omitempty"`
		}{s.Group, s.Time, s.Problems, letters})
	}
	sum := summarize(&s)
	fmt.Fprintf(t.stdout, "group %s: %s, %d of %s owned, lag %d, %d unfinished, lag time %s\n",
		printable(group), describeMembers(s.Instances), sum.Owned, count(sum.Partitions, "partition"), sum.Lag,
		sum.Unfinished, lagTime(sum.LagTime, "unknown"))
	if topic != "" && s.Keys[0].Dropped {
		fmt.Fprintf(t.stdout, "%s is not counted: %s.\n", printable(topic), droppedNote)
	}
	return cmp.Or(printProblems(t.stdout, s.Problems), letters.print(t.stdout, s.Time))
}

// droppedNote explains marshal.KeyLag.Dropped.
const droppedNote = "the group has dropped the topic, which is gone or has no offsets in Kafka"

// topicsOfKeys returns the topics of sorted keys, including those that the group has dropped.
func topicsOfKeys(keys []marshal.KeyLag) (topics []string) {
	for _, k := range keys {
		topics = append(topics, k.Topic)
	}
	return slices.Compact(topics)
}

// describeMembers counts the workers whose leases have not expired. One that was killed looks alive until it
// has missed two heartbeats. So none is called running while another, which may be its successor, owns nothing.
func describeMembers(members []marshal.InstanceState) string {
	alive, silent, idle := 0, 0, false
	for _, m := range members {
		if ctl.IsCommand(m.Client) {
			continue
		}
		switch m.Status {
		case "alive":
			alive, idle = alive+1, idle || m.Claims == 0
		case "silent":
			silent++
		}
	}
	switch {
	case silent > 0:
		return fmt.Sprintf("%s and %d silent", count(alive, "running member"), silent)
	case idle && alive > 1:
		return count(alive, "member")
	}
	return count(alive, "running member")
}

func printDiagnosis(w io.Writer, d *marshal.Diagnosis) error {
	k := &d.Key
	fmt.Fprintf(w, "%s in group %s\n", keyName(k.Topic, k.Partition), printable(d.Group))
	owner := "none"
	if o := d.Owner; o != nil {
		owner = fmt.Sprintf("%s (%s) on %s, %s, last heartbeat %s", o.Client, o.Instance, o.Host, standing(o), ago(d.Time, o.LastHeartbeat))
	} else if k.Client != "" {
		owner += "; the last was " + k.Client
	}
	rows := [][]string{
		{"Owner:", printable(owner)},
		{"Offsets:", fmt.Sprintf("committed %s, end %s, lag %s", orUnknown(k.Next), orUnknown(k.End), orUnknown(k.Lag))},
		{"Backlog:", fmt.Sprintf("%s unfinished, lag time %s", orUnknown(k.Unfinished), lagTime(k.LagTime, "unknown"))},
	}
	if k.Dropped {
		rows = append(rows, []string{"Not counted:", droppedNote})
	}
	if k.Rate > 0 {
		load := fmt.Sprintf("%.1f messages/s", k.Rate)
		if k.Busy > 0 {
			load += fmt.Sprintf(", keeping %.2f handlers busy", k.Busy)
		}
		rows = append(rows, []string{"Load:", load})
	}
	label := "History:"
	for _, c := range d.History {
		line := fmt.Sprintf("%s (%s) %s: %s", c.Time.UTC().Format(time.RFC3339), ago(d.Time, c.Time), describeMove(&c), c.Text)
		rows, label = append(rows, []string{label, printable(line)}), ""
	}
	if len(d.History) == 0 {
		rows = append(rows, []string{label, "no recent change of owner"})
	}
	if err := printTable(w, rows); err != nil {
		return err
	}
	return printProblems(w, d.Problems)
}

func describeMove(c *marshal.OwnershipChange) string {
	switch c.Kind {
	case "claim":
		return "claimed by " + c.To
	case "handover":
		return "handed over from " + c.From + " to " + c.To
	case "release":
		return "released by " + c.From
	case "eviction":
		return c.From + " was evicted"
	case "park":
		return "parked by " + c.From
	}
	return c.Kind
}

// printProblems prints each distinct problem once, with the partitions that have it. Beyond a limit, it
// prints only the first problem of each code that has not appeared.
func printProblems(w io.Writer, problems []marshal.Problem) error {
	const shown = 20
	var distinct []marshal.Problem
	affected := map[marshal.Problem][]string{}
	for _, p := range problems {
		shared := marshal.Problem{Code: p.Code, Severity: p.Severity, Text: p.Text, Advice: p.Advice, Command: p.Command}
		if affected[shared] == nil {
			distinct = append(distinct, shared)
		}
		name := printable(cmp.Or(p.Client, "group"))
		if p.Topic != "" {
			name = keyName(p.Topic, p.Partition)
		}
		affected[shared] = append(affected[shared], name)
	}
	var b strings.Builder
	printed, hidden := map[string]bool{}, 0
	for i, p := range distinct {
		if i >= shown && printed[p.Code] {
			hidden++
			continue
		}
		printed[p.Code] = true
		fmt.Fprintf(&b, "\n%s %s: %s\n  %s\n", strings.ToUpper(p.Severity), p.Code, shortList(affected[p]), printable(p.Text))
		if p.Advice != "" {
			fmt.Fprintf(&b, "  %s\n", printable(p.Advice))
		}
		if p.Command != "" {
			fmt.Fprintf(&b, "    %s\n", p.Command)
		}
	}
	if len(distinct) == 0 {
		b.WriteString("\nNo problem found.\n")
	} else if hidden > 0 {
		fmt.Fprintf(&b, "\n%d more; use -topic or -o json\n", hidden)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// keyName returns "orders/3", or "orders" for a whole topic.
func keyName(topic string, partition int32) string {
	if partition < 0 {
		return printable(topic)
	}
	return fmt.Sprintf("%s/%d", printable(topic), partition)
}

func orUnknown(n int64) string {
	if n < 0 {
		return "unknown"
	}
	return fmt.Sprint(n)
}
