package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	ctl "github.com/kafka-marshal/marshal/internal/admin/control"
)

const aboutGroups = `
Lists the groups in the coordination topic: those that are running, and stopped ones until
retention has removed their records. It writes nothing.

A topic that a group has dropped is left out of its line. No member subscribes to such a topic, and it
is gone or Kafka has no offsets of the group for it. A group whose workers have stopped keeps its lag.

DEAD LETTERS counts those that are waiting, which needs Read on the dead-letter topic. A - means that
the group has no such topic. Counting takes at most 2s for a group, and a fifth of -timeout in all.
A count that failed or ran out of time is shown as in 500+, or as unknown.

With -o json, the output is an array of objects:
  "group", "topics"      its name, and the topics that it consumes or has offsets for
  "status"               running, stopped or unreadable
  "members"              the number of running workers; a silent one counts until its lease expires
  "partitions", "owned"  how many partitions it has, and how many of them have an owner with a lease
  "lag"                  the sum over the partitions whose lag is known
  "unfinished"           the same without the messages that Run has finished out of order
  "lag_ns"               the age of the oldest unfinished message, or -1 if it is unknown
  "problems"             the number of errors and warnings that marshal why explains
  "pauses", "drains"     the number of pauses and drains in force
  "dead_letters"         as in marshal why: "count", "at_least", "replaying", "command", "error", and
                         "oldest" with "time", "topic", "partition" and "offset". It is left out if
                         the group has no dead-letter topic

Exit code 0: success, 1: the output could not be written, 2: usage error,
3: the brokers or the coordination topic could not be read.
`

// groupSummary is one line of marshal groups.
type groupSummary struct {
	Group      string        `json:"group"`
	Status     string        `json:"status"`
	Members    int           `json:"members"`
	Topics     []string      `json:"topics"`
	Partitions int           `json:"partitions"`
	Owned      int           `json:"owned"`
	Lag        int64         `json:"lag"`
	Unfinished int64         `json:"unfinished"`
	LagTime    time.Duration `json:"lag_ns"`
	Problems   int           `json:"problems"`
	Pauses     int           `json:"pauses"`
	Drains     int           `json:"drains"`

	DeadLetters *waitingLetters `json:"dead_letters,omitempty"`

	silent int // of Members, for the table
}

func groups(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newTool("groups", aboutGroups, stdout, stderr)
	all := t.flags.Bool("all", false, "read the whole coordination topic instead of relying on the workers' indexes")
	if err := t.parse(args); err != nil {
		return err
	}
	return t.withAdmin(ctx, func(ctx context.Context, admin *marshal.Admin) error {
		find := admin.Groups
		if *all {
			find = admin.AllGroups
		}
		list, err := find(ctx)
		if err != nil {
			return queryError(err)
		}
		t.noteMissing(list)
		summaries, err := t.summarizeGroups(ctx, admin, list.Names)
		if err != nil {
			return err
		}
		return t.printSummaries(summaries)
	})
}

// noteMissing says so if a list is incomplete.
func (t *tool) noteMissing(list marshal.GroupList) {
	if !list.Since.IsZero() {
		t.notef("there are too many groups to list, so some that have stopped are missing; marshal state -group finds any of them")
	}
}

func summarize(s *marshal.GroupState) groupSummary {
	sum := groupSummary{Group: s.Group, Status: "stopped", Topics: []string{}, Drains: len(s.Drains)}
	if s.Unreadable != "" {
		sum.Status = "unreadable"
	}
	expired := map[string]bool{}
	for _, in := range s.Instances {
		if expired[in.Instance] = in.Overdue; !in.Parked && !in.Overdue && !ctl.IsCommand(in.Client) {
			sum.Status = "running"
			sum.Members++
			if in.Status == "silent" {
				sum.silent++
			}
		}
	}
	dropped := map[string]bool{}
	for _, k := range s.Keys {
		if dropped[k.Topic] = k.Dropped; k.Dropped {
			continue
		}
		_, next := partitions(&k.KeyState)
		sum.Topics = append(sum.Topics, k.Topic)
		sum.Partitions += len(next)
		sum.Lag += max(k.Lag, 0)
		sum.Unfinished += max(k.Unfinished, 0)
		sum.LagTime = max(sum.LagTime, k.LagTime)
		if k.Instance != "" && !expired[k.Instance] {
			sum.Owned += len(next)
		}
	}
	if sum.LagTime == 0 && slices.ContainsFunc(s.Keys, func(k marshal.KeyLag) bool { return !k.Dropped && k.LagTime < 0 && k.Lag > 0 }) {
		sum.LagTime = -1
	}
	sum.Topics = slices.Compact(sum.Topics)
	for _, p := range s.Pauses {
		if !dropped[p.Topic] {
			sum.Pauses++
		}
	}
	for _, p := range s.Problems {
		if p.Severity != "info" {
			sum.Problems++
		}
	}
	return sum
}

func (t *tool) printSummaries(summaries []groupSummary) error {
	if t.json() {
		return printJSON(t.stdout, summaries)
	}
	if len(summaries) == 0 {
		return t.printGroups(nil)
	}
	rows := [][]string{{"GROUP", "STATUS", "MEMBERS", "OWNED", "LAG", "LAG TIME", "PROBLEMS", "DEAD LETTERS", "TOPICS"}}
	for _, s := range summaries {
		if s.silent > 0 {
			s.Status += fmt.Sprintf(", %d silent", s.silent)
		}
		if s.Pauses > 0 {
			s.Status += ", " + count(s.Pauses, "pause")
		}
		if s.Drains > 0 {
			s.Status += ", " + count(s.Drains, "drain")
		}
		rows = append(rows, []string{
			printable(s.Group), s.Status, fmt.Sprint(s.Members), fmt.Sprintf("%d/%d", s.Owned, s.Partitions),
			fmt.Sprint(s.Lag), lagTime(s.LagTime, "-1"), fmt.Sprint(s.Problems), s.DeadLetters.cell(), printable(shortList(s.Topics)),
		})
	}
	defer t.noteLetters(summaries)
	return printTable(t.stdout, rows)
}

// shortList joins the first few names and counts the rest.
func shortList(names []string) string {
	const shown = 6
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}
