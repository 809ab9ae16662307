// Command mutants breaks one protocol rule at a time, and runs each checker that must catch the
// resulting bug. The checkers are the explorer, the simulator, the fuzz test and the scripted tests.
// The flags, the output and package mutants call a checker a "net".
//
// Run it with `make mutants-list`. Add BREAK=rule to break only one rule, or NET=fuzz,script to run
// only some checkers.
//
// It prints a table with the columns "mutant", "net", "caught by", "after" and "seconds". The last line
// is "mutants: rules=… nets=… caught=… missed=…". It exits with 1 if a checker misses a mutant
// that it is listed for.
//
// The working directory must be dev/. Each checker is built once, with the build tag that allows a rule to be broken.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/mutants"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

func main() { os.Exit(run(os.Args[1:], os.Stdout)) }

func run(args []string, out io.Writer) int {
	flags := flag.NewFlagSet("list", flag.ContinueOnError)
	flags.SetOutput(out)
	only := flags.String("break", "", "break only this rule")
	nets := flags.String("net", "", "run only these checkers, separated by commas: explorer, simulator, fuzz, script")
	seeds := flags.Int("seeds", 3000, "number of seeds after which the simulator gives up")
	states := flags.Int("states", 300_000, "number of states after which the explorer gives up")
	if err := flags.Parse(args); err != nil {
		return 2
	}
	if _, ok := rule.Parse(*only); *only != "" && !ok {
		fmt.Fprintf(out, "mutants: no rule is called %q\n", *only)
		return 2
	}
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		fmt.Fprintln(out, "mutants:", err)
		return 2
	}
	defer os.RemoveAll(dir)
	l := runner{builder: builder{dir: dir, seeds: strconv.Itoa(*seeds), states: strconv.Itoa(*states)}, out: out}
	l.row("mutant", "net", "caught by", "after", "seconds")
	for _, m := range mutants.List() {
		if *only != "" && m.Rule.String() != *only {
			continue
		}
		if err := l.runCheckers(m, *nets); err != nil {
			fmt.Fprintln(out, "mutants:", err)
			return 2
		}
	}
	for _, missed := range l.missed {
		fmt.Fprintln(out, missed)
	}
	fmt.Fprintf(out, "mutants: rules=%d nets=%d caught=%d missed=%d took=%s\n", l.rules, l.caught+len(l.missed), l.caught, len(l.missed),
		l.took.Round(time.Second))
	if len(l.missed) > 0 || l.caught == 0 {
		return 1
	}
	return 0
}

// runner runs the checkers and counts their results.
type runner struct {
	builder builder
	out     io.Writer
	rules   int
	caught  int
	missed  []string
	took    time.Duration
}

// runCheckers runs the checkers that must catch m, and prints a row for each. If only is not empty, it
// is a comma-separated list of the checkers to run.
func (l *runner) runCheckers(m mutants.Mutant, only string) error {
	l.rules++
	for _, n := range m.Nets {
		if only != "" && !slices.Contains(strings.Split(only, ","), n.String()) {
			continue
		}
		command, err := l.builder.command(m, n)
		if err != nil {
			return err
		}
		began := time.Now()
		text, _ := command.CombinedOutput() // the output decides, not the exit code
		took := time.Since(began)
		l.took += took
		found := caughtBy.FindSubmatch(text)
		by, after := "missed", ""
		if found != nil {
			l.caught++
			by, after = string(found[1]), string(found[2])
		} else {
			l.missed = append(l.missed, fmt.Sprintf("mutants: %s misses %s:\n%s", n, m.Rule, tail(text)))
		}
		l.row(m.Rule, n, by, after, fmt.Sprintf("%.1f", took.Seconds()))
	}
	return nil
}

// row prints one row of the table.
func (l *runner) row(mutant, net any, by, after, seconds string) {
	fmt.Fprintf(l.out, "%-15v %-10v %-22s %-24s %7s\n", mutant, net, by, after, seconds)
}

// caughtBy matches the line that a checker prints when it catches a mutant. The groups are the check
// that failed, and how many seeds, states or logs that took.
var caughtBy = regexp.MustCompile(`(?m)caught by (.+?) (?:after|at) (.+)$`)

// tail returns the last 20 lines of a checker's output.
func tail(text []byte) string {
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-20):], "\n")
}

// builder builds the binary of each checker once.
type builder struct {
	dir    string
	seeds  string
	states string
	built  []string
}

// command returns the command that runs checker n on mutant m.
func (b *builder) command(m mutants.Mutant, n mutants.Net) (*exec.Cmd, error) {
	name := m.Rule.String()
	switch n {
	case mutants.Explorer:
		return b.program("dev/sim/explore/run", "-break", name, "-config", m.Config, "-workers", "1", "-states", b.states)
	case mutants.Simulator:
		return b.program("dev/sim/run", "-break", name, "-lines", "1", "-seeds", b.seeds)
	case mutants.Fuzz:
		return b.test("internal/protocol/lease", "TestBrokenByFuzz", name)
	default:
		return b.test(m.Script, "TestBrokenRules", name)
	}
}

func (b *builder) program(folder string, args ...string) (*exec.Cmd, error) {
	path, err := b.build(folder, "build")
	return exec.Command(path, args...), err
}

func (b *builder) test(folder, name, sub string) (*exec.Cmd, error) {
	path, err := b.build(folder, "test", "-c")
	return exec.Command(path, "-test.v", "-test.run", "^"+name+"$/^"+sub+"$"), err
}

func (b *builder) build(folder string, how ...string) (string, error) {
	path := filepath.Join(b.dir, strings.ReplaceAll(folder, "/", "-")+"-"+how[0])
	if slices.Contains(b.built, path) {
		return path, nil
	}
	// Build in the folder itself, so that its own module supplies the dependencies.
	args := slices.Concat([]string{"-C", "../" + folder}, how, []string{"-tags", "marshalbreak", "-o", path, "."})
	if text, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %s: %w\n%s", folder, err, text)
	}
	b.built = append(b.built, path)
	return path, nil
}
