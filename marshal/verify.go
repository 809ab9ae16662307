package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
)

const aboutVerify = `
Replays the coordination records of one group or of all groups and reports protocol violations.
Late and duplicate records are not violations. The command writes nothing to Kafka.

  two owners     a member acts on a partition it was never granted, or a snapshot has two owners
  regression     a committed offset, an epoch or a fencing token goes backwards
  disagreement   a snapshot or a member's history hash does not match the replay
  foreign        a record is unreadable, or its author never joined the group

With -group, only that group's partition of the coordination topic is read; omit it to also find
records in the wrong partition. A bad record is reported until retention deletes it, unless
-since excludes it.

With -o json, the output is one object:
  "groups"               the number of groups with a readable record
  "records", "replayed"  the number of records read, and replayed
  "unreplayed"           the groups that could not be replayed because no snapshot is left
  "findings", "wrong"    the number of violations, and of records with violations
  "older"                the number of violations excluded by -since
  "found"                the first 1,000 records with violations, as in marshal log

Exit code 0: no violations, 1: violations found, 2: usage error,
3: the coordination topic could not be read, or the given group could not be replayed.
`

// mostFound is how many records with findings a report names; the others are counted.
const mostFound = 1000

// report is what verify has found.
type report struct {
	Groups     int                 `json:"groups"`
	Records    int64               `json:"records"`
	Replayed   int64               `json:"replayed"`
	Unreplayed []string            `json:"unreplayed"` // groups whose world state could not be rebuilt: no snapshot is left
	Findings   int64               `json:"findings"`
	Wrong      int64               `json:"wrong"` // records with findings
	Older      int64               `json:"older"` // findings before -since
	Found      []marshal.LogRecord `json:"found"` // the first thousand
}

var errFindings = errors.New("verification failed")

func verify(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newTool("verify", aboutVerify, stdout, stderr)
	group := t.flags.String("group", "", "`name` of the group; all groups if omitted")
	since := t.flags.String("since", "", "report only violations since a `time`, or a duration ago, as in 2h; 0 means no limit")
	if err := t.parse(args); err != nil {
		return err
	}
	young, err := t.shows("", *since)
	if err != nil {
		return err
	}
	c, end, err := t.dial(ctx)
	if err != nil {
		return err
	}
	defer end()
	r := report{Unreplayed: []string{}, Found: []marshal.LogRecord{}}
	replayed := map[string]bool{} // for each group with records in the coordination topic, whether any was applied
	for rec, err := range c.Log(coordlog.LogProgress(ctx, t.flags.note), *group) {
		if err != nil {
			return &unreadableError{err}
		}
		r.add(&rec, replayed, young(&rec))
	}
	r.Groups = len(replayed)
	for _, g := range slices.Sorted(maps.Keys(replayed)) {
		if !replayed[g] {
			r.Unreplayed = append(r.Unreplayed, g)
		}
	}
	missing := *group != "" && r.Records == 0
	unverified := r.Findings == 0 && (missing || *group != "" && len(r.Unreplayed) > 0)
	if !unverified || t.json() { // "0 findings" would contradict the error
		if err := r.print(t); err != nil {
			return err
		}
	}
	switch {
	case r.Findings > 0:
		return fmt.Errorf("%w: %s", errFindings, r.found())
	case missing:
		return &unreadableError{noRecord(ctx, c, *group, *t.topic)}
	case unverified:
		return &unreadableError{fmt.Errorf("cannot replay group %s: its oldest records were deleted and no snapshot is left; a running group writes one every ten minutes", *group)}
	}
	return nil
}

// add counts a record, and what is wrong with it if it is young enough.
func (r *report) add(rec *marshal.LogRecord, replayed map[string]bool, young bool) {
	r.Records++
	if rec.Kind != "foreign" { // that one can neither be replayed nor makes a group
		replayed[rec.Group] = replayed[rec.Group] || rec.Replayed
		if rec.Replayed {
			r.Replayed++
		}
	}
	switch {
	case len(rec.Findings) == 0:
	case !young:
		r.Older += int64(len(rec.Findings))
	default:
		r.Findings += int64(len(rec.Findings))
		r.Wrong++
		if len(r.Found) < mostFound {
			r.Found = append(r.Found, *rec)
		}
	}
}

// found counts the findings in words.
func (r *report) found() string {
	if r.Findings == 0 {
		return "0 findings"
	}
	return count(r.Findings, "finding") + " in " + count(r.Wrong, "record")
}

func (r *report) print(t *tool) error {
	if t.json() {
		return printJSON(t.stdout, r)
	}
	if len(r.Found) > 0 {
		rows := [][]string{{"SHARD", "OFFSET", "TIME", "GROUP", "RECORD", "FINDING"}}
		for i := range r.Found {
			f := &r.Found[i]
			for _, finding := range f.Findings {
				rows = append(rows, []string{fmt.Sprint(f.Shard), fmt.Sprint(f.Offset), f.Time.UTC().Format(time.RFC3339), printable(f.Group), f.Kind, printable(finding)})
			}
		}
		if err := printTable(t.stdout, rows); err != nil {
			return err
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s, %s, %d of them replayed: %s", count(r.Groups, "group"), count(r.Records, "record"), r.Replayed, r.found())
	if r.Wrong > mostFound {
		fmt.Fprintf(&b, " (showing the first %d records)", mostFound)
	}
	if r.Older > 0 {
		fmt.Fprintf(&b, " (%s not counted: older than -since)", count(r.Older, "finding"))
	}
	b.WriteString("\n")
	if len(r.Unreplayed) > 0 {
		fmt.Fprintf(&b, "not replayed, no snapshot is left: %s\n", printable(strings.Join(r.Unreplayed, ", ")))
	}
	_, err := io.WriteString(t.stdout, b.String())
	return err
}
