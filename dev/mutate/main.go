// Command mutate runs mutation tests on the pure packages. It makes small changes to their code, one at
// a time, and checks that their tests fail. Run it with `make mutation`, or with `make mutation
// PACKAGE=window` for one package.
//
// Each change is a mutant. find.go lists the kinds of change. skip.go lists the code that is not
// mutated because it has no behaviour worth testing.
//
// All mutants of a package are compiled into one test binary, and an environment variable selects the
// active one. Each test first runs without a mutant, to find out which mutants would have changed a
// value in it. Only those tests then run against the mutant, cheapest first, until one fails. A mutant
// also counts as detected if a test runs out of CPU, memory or time.
//
// A mutant that no test detects is a survivor. survivors.txt lists the survivors that are known to be
// harmless, with the reasons. Any other survivor is printed in the format of that file. A listed mutant
// that a test detects is printed too, so that its line can be removed.
//
// The last line is "mutation: mutants=… killed=… survived=… explained=… percent=…". The
// command exits with 1 if the tests detect fewer than 90% of a package's mutants.
//
// For a quick check, -every 20 tests only every twentieth mutant. -keep DIR leaves the rewritten files
// and the binaries in DIR. Then MUTANT=n DIR/window.test runs the tests of package window against
// mutant number n.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// minDetectedPercent is the percentage of a package's mutants that its tests must detect.
const minDetectedPercent = 90

// purePackages are the packages that are mutated by default, as paths below internal/. They hold
// decision logic and do no I/O.
var purePackages = []string{
	"window", "protocol/history", "protocol/lease", "protocol/policy", "protocol/member", "run/keyqueue",
	"protocol/extension", "consume/offsetrules", "run/outage", "run/isolate", "protocol/txn",
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	os.Exit(mutate(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

type options struct {
	workers, every int
	survivors      string
	keep           string
	in             *regexp.Regexp
	only           map[string]bool // the keys of the mutants to test; nil means all
	maxTestCost    time.Duration
	all            bool
}

func mutate(ctx context.Context, args []string, out, progress io.Writer) int {
	flags := flag.NewFlagSet("mutate", flag.ContinueOnError)
	flags.SetOutput(progress)
	var o options
	var in, only string
	flags.IntVar(&o.workers, "workers", 1, "number of tests or mutants to run in parallel")
	flags.IntVar(&o.every, "every", 1, "test only every nth mutant")
	flags.StringVar(&o.survivors, "survivors", filepath.Join("mutate", "survivors.txt"), "file that lists the known survivors and why they are harmless")
	flags.StringVar(&o.keep, "keep", "", "leave the rewritten files and the test binaries in this folder")
	flags.StringVar(&in, "in", "", "test only the mutants whose line, in the format of survivors.txt, matches this regular expression")
	flags.StringVar(&only, "only", "", "test only the mutants listed in this file, as an earlier run printed them")
	flags.DurationVar(&o.maxTestCost, "dearest", time.Hour, "skip tests that take more CPU time than this; some mutants may survive as a result")
	flags.BoolVar(&o.all, "all", false, "print every mutant and the test that detected it")
	if err := flags.Parse(args); err != nil {
		return 2
	}
	fail := func(err error) int {
		fmt.Fprintln(progress, "mutate:", err)
		return 2
	}
	var err error
	if o.in, err = regexp.Compile(in); err != nil {
		return fail(err)
	}
	if only != "" {
		if o.only, err = readKeys(only); err != nil {
			return fail(err)
		}
	}
	reasons, err := readSurvivors(o.survivors)
	if err != nil {
		return fail(err)
	}
	dir := o.keep
	if dir == "" {
		if dir, err = os.MkdirTemp("", "mutants"); err != nil {
			return fail(err)
		}
		defer os.RemoveAll(dir)
	} else if dir, err = filepath.Abs(dir); err != nil {
		return fail(err)
	}
	pkgs, err := load(patterns(flags.Args()))
	if err != nil {
		return fail(err)
	}
	var sum tally
	good := true
	for _, p := range pkgs {
		t, err := o.mutatePackage(ctx, p, dir, reasons, out, progress)
		if err != nil {
			return fail(err)
		}
		good = good && t.percent() >= minDetectedPercent
		sum.add(t)
	}
	fmt.Fprintln(out, "mutation:", sum)
	if !good {
		return 1
	}
	return 0
}

// patterns converts the arguments to patterns for go list. A name without a slash is looked up in
// purePackages, and otherwise taken as a directory of internal/.
func patterns(names []string) []string {
	var list []string
	if len(names) == 0 {
		for _, folder := range purePackages {
			list = append(list, "../internal/"+folder)
		}
	}
	for _, n := range names {
		if !strings.Contains(n, "/") {
			named := func(folder string) bool { return filepath.Base(folder) == n }
			if i := slices.IndexFunc(purePackages, named); i >= 0 {
				n = purePackages[i]
			}
			n = "../internal/" + n
		}
		list = append(list, n)
	}
	return list
}

// mutatePackage tests the mutants of one package and prints the results.
func (o *options) mutatePackage(ctx context.Context, p *pkg, dir string, reasons map[string]string, out, progress io.Writer) (tally, error) {
	began := time.Now()
	mutants, texts := find(p)
	for _, key := range outdated(p.name, mutants, reasons) {
		fmt.Fprintf(out, "# no such mutant, because its code has changed or was renamed; update its line\n\t%s\n", key)
	}
	binary, err := build(ctx, p, texts, dir)
	if err != nil {
		return tally{}, err
	}
	tests, failing, err := measure(ctx, p, binary, dir, len(mutants), o.workers)
	if err != nil {
		return tally{}, err
	}
	if len(failing) > 0 {
		fmt.Fprintf(out, "%s: these tests fail in the rewritten package without a mutant, and are skipped: %s\n", p.name, strings.Join(failing, " "))
	}
	mutants = o.selected(mutants)
	tests = slices.DeleteFunc(tests, func(t *test) bool { return t.cost > o.maxTestCost })
	fmt.Fprintf(progress, "%s: %d mutants, %d tests, after %s\n", p.name, len(mutants), len(tests), time.Since(began).Round(time.Second))
	done := 0
	err = testMutants(ctx, p, binary, tests, mutants, o.workers, func(m *mutant) {
		if _, known := reasons[m.key()]; !known && !m.outcome.detected() {
			fmt.Fprintf(progress, "%s\n\t%s\n", m.outcome, m.key())
		}
		done++
		if done%200 == 0 {
			fmt.Fprintf(progress, "%s: %d of %d after %s\n", p.name, done, len(mutants), time.Since(began).Round(time.Second))
		}
	})
	if err != nil {
		return tally{}, err
	}
	t := o.report(out, mutants, reasons)
	fmt.Fprintf(out, "%s: %s seconds=%.0f\n", p.name, t, time.Since(began).Seconds())
	return t, nil
}

func (o *options) selected(mutants []*mutant) []*mutant {
	var some []*mutant
	for i, m := range mutants {
		if k := m.key(); i%o.every == 0 && o.in.MatchString(k) && (o.only == nil || o.only[k]) {
			some = append(some, m)
		}
	}
	return some
}
