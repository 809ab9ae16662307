package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// supersededAdvice is printed wherever an operator has to decide about superseded messages.
const supersededAdvice = `Replay events, such as orders or payments: a later one does not replace them.
Leave out replaced states, such as an old address: a replay would overwrite the newer one.`

const (
	// compareLimit is how long deadletters compares without -superseded. A source partition can hold days
	// of messages after a dead letter.
	compareLimit    = 5 * time.Second
	shownSuperseded = 1000
	shownKeyRunes   = 60
)

// judgedLetter is a waiting dead letter, and whether its message is superseded.
type judgedLetter struct {
	*marshal.DeadLetter
	deadletters.Verdict
}

// letters yields the dead letters that the flags select, and counts their verdicts.
func (l *lister) letters(ctx context.Context, admin *marshal.Admin) iter.Seq2[judgedLetter, error] {
	return func(yield func(judgedLetter, error) bool) {
		var verdicts deadletters.Verdicts
		for letter, err := range admin.DeadLetters(ctx, l.group, l.filter) {
			if err == nil && verdicts == nil {
				if verdicts, l.compareErr = l.compare(ctx, admin); l.onlySuperseded {
					err = l.compareErr
				}
			}
			if err != nil {
				yield(judgedLetter{}, err)
				return
			}
			v := verdicts.Of(&letter.Record)
			l.found.Add(&letter.Record, originOf(letter), letter.Replaying)
			switch {
			case v.Superseded:
				l.superseded++
			case v.Expired:
				l.expired++
			case v.Moved:
				l.moved++
			case !v.Known:
				l.unchecked++
			}
			if (v.Superseded || !l.onlySuperseded) && !yield(judgedLetter{letter, v}, nil) {
				return
			}
		}
	}
}

// compare finds the superseded messages with a dry run of a replay, so that the two commands cannot
// disagree. With an error, it returns the verdicts that it has reached.
func (l *lister) compare(ctx context.Context, admin *marshal.Admin) (deadletters.Verdicts, error) {
	defer l.progressed()
	limit := min(compareLimit, *l.timeout/2)
	if !l.onlySuperseded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	var survey deadletters.Survey
	options := marshal.ReplayOptions{DryRun: true, Force: true}
	r, err := admin.Replay(deadletters.WithSurvey(ctx, &survey), l.group, l.filter, options)
	switch {
	case r.Superseded >= 0: // the comparison is complete, so an error concerns only a replay
		err = nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		err = fmt.Errorf("the check stopped after %v; -superseded has no such limit", limit)
	}
	return survey.Verdicts(), err
}

// describeUnchecked says why some dead letters have no verdict, if any have none.
func (l *lister) describeUnchecked() (lines []string) {
	if l.expired > 0 {
		lines = append(lines, fmt.Sprintf("Possibly superseded: %d of %d. %s", l.expired, l.found.Count, deadletters.WhyExpired))
	}
	if l.moved > 0 {
		lines = append(lines, fmt.Sprintf("Possibly superseded: %d of %d. %s", l.moved, l.found.Count, deadletters.WhyMoved))
	}
	if l.unchecked == 0 {
		return lines
	}
	reason := "they were replayed or discarded while this command ran"
	if l.compareErr != nil {
		reason = adminError(l.compareErr).Error()
	} else if l.found.Count > deadletters.MaxReplay {
		reason = fmt.Sprintf("one run checks at most %d; add a filter such as -since", deadletters.MaxReplay)
	}
	return append(lines, fmt.Sprintf("%s could not be checked for superseded messages: %s", count(l.unchecked, "dead letter"), reason))
}

// describeSuperseded returns the paragraph that ends the summary.
func (l *lister) describeSuperseded() (lines []string) {
	if l.superseded > 0 {
		lines = append(lines, fmt.Sprintf("Superseded by a later message of the same key: %d of %d.", l.superseded, l.found.Count),
			supersededAdvice, "To list them: "+l.supersededCommand())
	}
	return paragraph(append(lines, l.describeUnchecked()...))
}

// paragraph puts an empty line before the lines, if there are any.
func paragraph(lines []string) []string {
	if len(lines) == 0 {
		return nil
	}
	return slices.Insert(lines, 0, "")
}

// supersededCommand returns the command that lists the superseded ones among the same dead letters.
func (t *letterTool) supersededCommand() string {
	return "marshal deadletters -superseded" + t.selection()
}

// listSuperseded prints a line for each superseded dead letter.
func (l *lister) listSuperseded(ctx context.Context, admin *marshal.Admin) error {
	type row struct {
		source deadletter.Origin
		cells  []string
	}
	var found []row
	for letter, err := range l.letters(ctx, admin) {
		if err != nil {
			return l.fail(ctx, admin, err)
		}
		if source := originOf(letter.DeadLetter); len(found) < shownSuperseded {
			text, _ := deadletter.Divide(letter.Error)
			found = append(found, row{source, []string{
				messageName(source), fmt.Sprint("offset ", letter.By), escape(shortKey(letter.Record.Key)), escape(text),
			}})
		}
	}
	if l.found.Count == 0 {
		return printLines(l.stdout, l.reportNoMatch(ctx, admin, "Group", nil))
	}
	lines := []string{fmt.Sprintf("Group %s has %d superseded of %s%s.", printable(l.group), l.superseded, count(l.found.Count, "waiting dead letter"), l.matching())}
	lines = slices.Concat(lines, l.describeUnchecked(), l.describeExpiry(ctx, admin, true))
	if len(found) == 0 {
		return printLines(l.stdout, lines)
	}
	slices.SortFunc(found, func(a, b row) int {
		return cmp.Or(cmp.Compare(a.source.Topic, b.source.Topic), cmp.Compare(a.source.Partition, b.source.Partition), cmp.Compare(a.source.Offset, b.source.Offset))
	})
	rows := [][]string{{"MESSAGE", "SUPERSEDED BY", "KEY", "ERROR"}}
	for _, r := range found {
		rows = append(rows, r.cells)
	}
	lines = slices.Concat(lines, []string{""}, tableLines(rows))
	if more := l.superseded - len(found); more > 0 {
		lines = append(lines, fmt.Sprintf("%d more; -json lists them all", more))
	}
	return printLines(l.stdout, append(lines, "", supersededAdvice,
		"For events, preview a replay: marshal replay -n"+l.selection(),
		"For states, preview a replay without these: marshal replay -n -no-superseded"+l.selection()))
}

// shortKey cuts a key that is too long for a table.
func shortKey(key []byte) string {
	if short := fmt.Sprintf("%.*s", shownKeyRunes, key); len(short) < len(key) {
		return short + "…"
	}
	return string(key)
}
