package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/kafka-marshal/marshal"
	ctl "github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const aboutDiscard = `
Gives up on some of a group's waiting dead letters, so that why and deadletters no longer count them
and replay leaves them out. It needs a filter, or -all. It works with no worker running, and marshal
log shows who discarded how many, and why.

  marshal discard -group billing -error "unexpected end of JSON input" -n
  marshal discard -group billing -error "unexpected end of JSON input" -reason "sent by a test"
  marshal discard -group billing -topic orders -partition 3 -offset 1042
  marshal discard -group billing -all

It deletes nothing from Kafka: marshal replay with -topic, -partition and -offset still reaches each
message. Dead letters of an unfinished replay are left out, because the workers deliver them anyway.

With -json, the output is one object. "group", "by", "reason" and "dry_run" repeat the request.
  "waiting"    the number of dead letters that were waiting at the start, whatever the filters
  "selected"   how many of them match the filters, which the next three fields add up to
  "discarded"
  "pending"    not confirmed; with -n, would be discarded
  "replaying"  left out, because they are part of an unfinished replay
  "errors"     with -n, each "error" of the pending ones with its "count"; * stands for any text
  "notes"      what can make the dead letters show as waiting again
  "error"

Exit code 0: success, even if no dead letter matched, 1: a name does not exist, a member is too old, or
some dead letters were not discarded, 2: usage error, 3: the brokers or a topic could not be read or
written.
`

// discardReport is the JSON output of marshal discard.
type discardReport struct {
	Group  string `json:"group"`
	By     string `json:"by"`
	Reason string `json:"reason,omitempty"`
	DryRun bool   `json:"dry_run"`
	selectionReport
	Selected  int      `json:"selected"`
	Discarded int      `json:"discarded"`
	Pending   int      `json:"pending"`
	Replaying int      `json:"replaying"`
	Notes     []string `json:"notes,omitempty"`
	Error     string   `json:"error,omitempty"`
}

// onlySeparators matches what is left of "$SERVICE: $REASON" if neither variable is set.
var onlySeparators = regexp.MustCompile(`^[\s*]*[:;,.=/_-][\s*:;,.=/_-]*$`)

func discard(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newLetterTool("discard", aboutDiscard, stdout, stderr)
	t.acceptControlFlags("count what would be discarded, and list its errors")
	all := t.flags.Bool("all", false, "allow discarding without a filter")
	if err := t.parse(args); err != nil {
		return err
	}
	if !*all && !t.isFiltered() {
		return usagef("this would discard every waiting dead letter of the group; add a filter such as -error, or -all")
	}
	if !*all && onlySeparators.MatchString(t.filter.Error) {
		return usagef("-error %q has only separators, so it may match every error; check for a variable that is not set, or add -all", t.filter.Error)
	}
	return t.withPatience(ctx, func(ctx context.Context, admin *marshal.Admin) error {
		survey := t.newSurvey()
		r, err := admin.Discard(deadletters.WithSurvey(ctx, survey), t.group, t.filter, t.control)
		report := discardReport{
			Group: t.group, By: r.By, Reason: t.control.Reason, DryRun: t.control.DryRun, Notes: r.Notes, selectionReport: newSelectionReport(survey),
			Selected: r.Selected, Discarded: r.Discarded, Pending: r.Selected - r.Discarded - r.Replaying, Replaying: r.Replaying,
		}
		var lines []string
		switch {
		case r.Selected == 0:
			lines = t.reportNoMatch(ctx, admin, "Nothing to do: group", err)
		case err == nil || r.Discarded > 0:
			lines = append(report.describe(), errorParagraph(survey, report.Pending, "to discard")...)
		}
		if err = t.discardFailure(ctx, &report, err); err != nil {
			report.Error = err.Error()
		}
		if t.json() {
			return cmp.Or(err, printRecordJSON(stdout, report))
		}
		return cmp.Or(err, printLines(stdout, lines))
	})
}

// discardFailure returns the command's error, which selects the exit code.
func (t *letterTool) discardFailure(ctx context.Context, r *discardReport, err error) error {
	_, missing := errors.AsType[*marshal.NotFoundError](err)
	switch {
	case err == nil && (r.Replaying == 0 || r.DryRun):
		return nil
	case err == nil:
		return fmt.Errorf("could not discard %s of an unfinished replay; let it finish, or end it for one message with marshal skip, or for all with: %s",
			count(r.Replaying, "dead letter"), t.cancelCommand())
	case r.Discarded > 0, missing, errors.Is(err, deadletters.ErrNoTopic), errors.Is(err, ctl.ErrScattered), errors.Is(err, marshal.ErrMemberTooOld):
		return t.explain(ctx, err)
	}
	return &unreadableError{t.explain(ctx, err)}
}

func (r *discardReport) describe() []string {
	waiting, group := count(r.Waiting, "dead letter"), printable(r.Group)
	lines := []string{fmt.Sprintf("Discarded %d of %s in group %s. Nothing was deleted from Kafka.", r.Discarded, waiting, group)}
	if r.DryRun {
		lines[0] = fmt.Sprintf("Dry run: would discard %d of %s in group %s.", r.Pending, waiting, group)
	}
	if r.Replaying > 0 {
		lines = append(lines, fmt.Sprintf("  %d left out: part of an unfinished replay", r.Replaying))
	}
	if unmatched := r.Waiting - r.Selected; unmatched > 0 {
		lines = append(lines, fmt.Sprintf("  %d %s", unmatched, unmatchedText))
	}
	for _, note := range r.Notes {
		lines = append(lines, printable(note))
	}
	return lines
}

func printLines(w io.Writer, lines []string) error {
	if len(lines) == 0 {
		return nil
	}
	_, err := fmt.Fprintln(w, strings.Join(lines, "\n"))
	return err
}
