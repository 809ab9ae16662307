package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

const shownCauses = 20

// errorTable returns the lines of a table that counts dead letters by error. It shows whole errors,
// because they often differ only in the cause at their end.
func errorTable(summary *deadletters.Summary) []string {
	rows, now := [][]string{{"COUNT", "OLDEST", "NEWEST", "EXAMPLE", "ERROR"}}, time.Now()
	causes, other := summary.Causes(shownCauses)
	if other.Error = "(other errors; marshal deadletters -json shows them)"; other.Count > 0 {
		causes = append(causes, other)
	}
	for _, c := range causes {
		rows = append(rows, []string{
			fmt.Sprint(c.Count), ago(now, c.Oldest), ago(now, c.Newest), messageName(c.Example), escape(c.Error),
		})
	}
	return tableLines(rows)
}

// selectionReport is what replay and discard report about the dead letters that they chose from.
type selectionReport struct {
	Waiting int          `json:"waiting"`
	Errors  []errorCount `json:"errors,omitempty"`
}

type errorCount struct {
	Error string `json:"error"`
	Count int    `json:"count"`
}

// newSurvey returns a Survey for a command that writes. Only a dry run lists the errors.
func (t *letterTool) newSurvey() *deadletters.Survey {
	if t.control.DryRun {
		return &deadletters.Survey{Errors: &deadletters.Summary{}}
	}
	return &deadletters.Survey{}
}

func newSelectionReport(s *deadletters.Survey) selectionReport {
	r := selectionReport{Waiting: s.Waiting}
	if s.Errors == nil {
		return r
	}
	causes, other := s.Errors.Causes(shownCauses)
	if other.Error = "*"; other.Count > 0 {
		causes = append(causes, other)
	}
	for _, c := range causes {
		r.Errors = append(r.Errors, errorCount{c.Error, c.Count})
	}
	return r
}

// errorParagraph returns the paragraph in which a dry run shows the errors of n dead letters.
func errorParagraph(s *deadletters.Survey, n int, which string) []string {
	if s.Errors == nil || n == 0 {
		return nil
	}
	return append([]string{"", fmt.Sprintf("The errors of the %s %s:", count(n, "dead letter"), which)}, errorTable(s.Errors)...)
}

// unmatchedText follows the number of waiting dead letters that a command's filters leave out.
const unmatchedText = "not matched by the filters, and left waiting"

// messageName returns "orders/3 offset 1042".
func messageName(o deadletter.Origin) string {
	return fmt.Sprintf("%s offset %d", keyName(o.Topic, o.Partition), o.Offset)
}

func tableLines(rows [][]string) []string {
	var b strings.Builder
	_ = printTable(&b, rows) // a Builder does not fail
	return strings.Split(strings.TrimSuffix(b.String(), "\n"), "\n")
}
