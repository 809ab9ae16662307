package main

import (
	"fmt"
	"io"
	"path/filepath"
)

// tally counts the mutants of a package, or of several.
type tally struct {
	mutants, killed, endless, survived, unreached, explained int
}

func (t *tally) add(o tally) {
	t.mutants += o.mutants
	t.killed += o.killed
	t.endless += o.endless
	t.survived += o.survived
	t.unreached += o.unreached
	t.explained += o.explained
}

// percent returns the percentage of mutants that were detected, or 100 if there are no mutants.
func (t tally) percent() float64 {
	if t.mutants == 0 {
		return 100
	}
	return 100 * float64(t.killed) / float64(t.mutants)
}

func (t tally) String() string {
	return fmt.Sprintf("mutants=%d killed=%d endless=%d survived=%d unreached=%d explained=%d percent=%.1f",
		t.mutants, t.killed, t.endless, t.survived, t.unreached, t.explained, t.percent())
}

// report counts the mutants by outcome. It prints the survivors that the survivors file does not list,
// and the listed mutants that a test detects.
func (o *options) report(out io.Writer, mutants []*mutant, reasons map[string]string) tally {
	t := tally{mutants: len(mutants)}
	for _, m := range mutants {
		why, known := reasons[m.key()]
		place := fmt.Sprintf("%s:%d #%d", filepath.Base(m.file), m.line, m.id)
		switch {
		case m.outcome.detected():
			t.killed++
		case known:
			t.explained++
		}
		switch m.outcome {
		case endless:
			t.endless++
		case survived:
			t.survived++
		case unreached:
			t.survived++
			t.unreached++
		}
		if m.outcome.detected() != known && !o.all {
			continue
		}
		fmt.Fprintf(out, "# %s: %s", place, m.outcome)
		if m.outcome.detected() {
			fmt.Fprintf(out, " by %s", m.killedBy)
		}
		switch {
		case m.outcome.detected() && known:
			fmt.Fprint(out, ", so it needs no reason any longer")
		case known:
			fmt.Fprintf(out, ": %s", why)
		}
		fmt.Fprintf(out, "\n\t%s\n", m.key())
	}
	return t
}
