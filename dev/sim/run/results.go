package main

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// result is one line of the results file, which sums up one run of the command.
type result struct {
	date, commit       string
	first, last        uint64 // the range of seeds that ran unmodified; mutated schedules reuse those seeds or draw random ones
	schedules, mutated int64
	steps              int64
	violations, zeros  int
	coverage           int
	took               time.Duration
	failed             string // the first schedule with a violation, or ""
}

const resultFormat = "%s commit=%s seeds=%d..%d schedules=%d mutated=%d steps=%d violations=%d zeros=%d coverage=%d took=%s"

func (r *result) String() string {
	line := fmt.Sprintf(resultFormat, r.date, r.commit, r.first, r.last, r.schedules, r.mutated, r.steps, r.violations, r.zeros,
		r.coverage, r.took.Round(time.Second/10))
	if r.failed != "" {
		line += " schedule=" + r.failed
	}
	return line
}

func parseResult(line string) (r result, err error) {
	line, r.failed, _ = strings.Cut(line, " schedule=")
	var took string
	// Sscanf cannot end a value in the middle of a word, so split the range of seeds into two words.
	_, err = fmt.Sscanf(strings.NewReplacer("commit=", "", "..", " ").Replace(line), strings.NewReplacer("commit=", "", "..", " ").Replace(resultFormat), &r.date, &r.commit, &r.first, &r.last, &r.schedules,
		&r.mutated, &r.steps, &r.violations, &r.zeros, &r.coverage, &took)
	if err != nil {
		return r, fmt.Errorf("%q: %w", line, err)
	}
	r.took, err = time.ParseDuration(took)
	return r, err
}

// results are the runs of a results file.
type results []result

// readResults reads a results file, skipping lines that begin with #. A missing file counts as empty.
func readResults(name string) (results, error) {
	if name == "" {
		return nil, nil
	}
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var rs results
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		if line := strings.TrimSpace(lines.Text()); line != "" && line[0] != '#' {
			r, err := parseResult(line)
			if err != nil {
				return nil, err
			}
			rs = append(rs, r)
		}
	}
	return rs, lines.Err()
}

// next returns the seed after the highest one that was run.
func (rs results) next() uint64 {
	next := uint64(1)
	for i := range rs {
		next = max(next, rs[i].last+1)
	}
	return next
}

// sum returns a line with the totals of the results file. A seed that was run again counts only once.
// If a line repeats some seeds, its count of mutated schedules is reduced in the same proportion.
func (rs results) sum() string {
	commits := map[string]bool{}
	var schedules, again, steps int64
	var violations int
	for i := range rs {
		r := &rs[i]
		commits[strings.TrimSuffix(r.commit, "-dirty")] = true
		violations += r.violations
		steps += r.steps
		fresh := int64(float64(r.schedules) * float64(rs[:i].uncoveredSeeds(r.first, r.last)) / float64(r.last+1-r.first))
		schedules += fresh
		again += r.schedules - fresh
	}
	return fmt.Sprintf("sim: accumulated %d schedules (and %d of seeds run again) in %d runs over %d commits, %d steps, %d violations",
		schedules, again, len(rs), len(commits), steps, violations)
}

// uncoveredSeeds counts the seeds from first to last that none of the runs has covered.
func (rs results) uncoveredSeeds(first, last uint64) uint64 {
	for i := range rs {
		r := &rs[i]
		if r.last < first || r.first > last {
			continue
		}
		var n uint64
		if r.first > first {
			n += rs[i+1:].uncoveredSeeds(first, r.first-1)
		}
		if r.last < last {
			n += rs[i+1:].uncoveredSeeds(r.last+1, last)
		}
		return n
	}
	return last + 1 - first
}

// record appends the line for a finished run to the results file.
func (o options) record(t *total) error {
	r := result{
		date: time.Now().UTC().Format(time.RFC3339), commit: o.commit, first: o.first, last: t.guide.NextSeed() - 1,
		schedules: t.schedules, mutated: t.mutated, steps: t.steps, violations: len(t.failed), zeros: len(t.table.Zeros()),
		coverage: t.guide.Seen.Count, took: t.took,
	}
	if len(t.failed) > 0 {
		r.failed = t.failed[0].Schedule.String()
	}
	f, err := os.OpenFile(o.results, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintln(f, r.String()); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}

// headCommit returns the Git commit that is checked out. It adds "-dirty" if any file other than the
// results file has changed.
func headCommit(results string) (string, error) {
	head, err := exec.Command("git", "rev-parse", "--short=12", "HEAD").Output()
	if err != nil {
		return "", fmt.Errorf("finding the current commit: %w", err)
	}
	status, err := exec.Command("git", "status", "--porcelain").Output()
	if err != nil {
		return "", fmt.Errorf("checking for uncommitted changes: %w", err)
	}
	commit := strings.TrimSpace(string(head))
	for line := range strings.Lines(string(status)) {
		if len(line) > 3 && strings.TrimSpace(line[3:]) != filepath.ToSlash(filepath.Clean(results)) {
			return commit + "-dirty", nil
		}
	}
	return commit, nil
}
