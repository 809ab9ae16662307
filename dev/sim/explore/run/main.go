// Command run checks every reachable state of a small group. It implements `make explore`.
//
// Its last line is "explore: configs=… states=… violations=…". On a violation, it prints the
// script that leads to it and exits with 1. It also exits with 1 if a search without -states was
// incomplete. -replay FILE runs a printed script again.
//
// With -break, it switches off a protocol rule and searches until a check fails. Exit code 1 then means
// that the broken rule was caught, and 0 that it was missed. Rules can be broken only in a build with
// -tags marshalbreak.
package main

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/dev/sim/explore"
	"github.com/kafka-marshal/marshal/dev/sim/explore/once"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

func main() { os.Exit(run(os.Args[1:], os.Stdout)) }

type options struct {
	configs []*explore.Config
	states  int
	workers int
	broken  rule.Rule
	replay  string
	setup   bool
	once    bool // also search the model of exactly-once output
}

func run(args []string, out io.Writer) int {
	flags := flag.NewFlagSet("explore", flag.ContinueOnError)
	flags.SetOutput(out)
	debug.SetGCPercent(200)
	o := options{}
	var only, broken string
	flags.StringVar(&only, "config", "", "comma-separated names of the configurations to explore; \"list\" prints them")
	flags.IntVar(&o.states, "states", 0, "stop each configuration after this many states; 0 for no limit")
	flags.IntVar(&o.workers, "workers", runtime.GOMAXPROCS(0), "number of configurations to explore in parallel")
	flags.StringVar(&broken, "break", "", "switch off this protocol rule, and search until a check fails")
	flags.StringVar(&o.replay, "replay", "", "run the script in this file and print each step; requires exactly one -config")
	flags.BoolVar(&o.setup, "setup", false, "print the steps of the set-up instead of searching")
	if err := flags.Parse(args); err != nil {
		return 2
	}
	if only == "list" {
		for i := range explore.Configs {
			fmt.Fprintf(out, "%-12s %s\n", explore.Configs[i].Name, explore.Configs[i].About)
		}
		fmt.Fprintf(out, "%-12s %s\n", once.Name, once.About)
		return 0
	}
	for _, name := range strings.FieldsFunc(only, func(r rune) bool { return r == ',' }) {
		if name == once.Name {
			o.once = true
			continue
		}
		c := explore.Named(name)
		if c == nil {
			fmt.Fprintf(out, "explore: unknown configuration %q; -config list prints the names\n", name)
			return 2
		}
		o.configs = append(o.configs, c)
	}
	if only == "" {
		o.once = true
		for i := range explore.Configs {
			o.configs = append(o.configs, &explore.Configs[i])
		}
	}
	if broken != "" {
		r, ok := rule.Parse(broken)
		if !ok || !rule.Breakable {
			fmt.Fprintf(out, "explore: rule %q is unknown, or this build cannot break rules; use go -C dev run -tags marshalbreak ./sim/explore/run -break …\n", broken)
			return 2
		}
		rule.Break(r)
		o.broken = r
	}
	if o.replay != "" || o.setup {
		return o.trace(out)
	}
	if o.broken != rule.None && o.states == 0 {
		for _, o.states = range []int{20_000, 200_000, 2_000_000} { // most broken rules show up early in some configuration, so start with low limits
			if code := o.search(out); code != 0 || o.states == 2_000_000 {
				return code
			}
		}
	}
	return o.search(out)
}

// trace prints each step of a script, or of a set-up.
func (o options) trace(out io.Writer) int {
	if len(o.configs) != 1 {
		fmt.Fprintln(out, "explore: -replay and -setup require exactly one -config")
		return 2
	}
	var script []byte
	if o.replay != "" {
		var err error
		if script, err = os.ReadFile(o.replay); err != nil {
			fmt.Fprintln(out, "explore:", err)
			return 2
		}
	}
	violation, err := explore.Replay(o.configs[0], string(script), func(line string) { fmt.Fprintln(out, line) })
	switch {
	case err != nil:
		fmt.Fprintln(out, "explore:", err)
		return 2
	case violation != "":
		fmt.Fprintln(out, "explore: violation", violation)
		return 1
	}
	fmt.Fprintln(out, "explore: no violation")
	return 0
}

// search explores the selected configurations, o.workers at a time, and prints the results in order.
func (o options) search(out io.Writer) int {
	began := time.Now()
	results := make([]explore.Result, len(o.configs))
	errs := make([]error, len(o.configs))
	done := make([]chan struct{}, len(o.configs))
	for i := range done {
		done[i] = make(chan struct{})
	}
	var next atomic.Int64
	var found atomic.Bool
	var workers sync.WaitGroup
	for range o.workers {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(o.configs); i = int(next.Add(1)) - 1 {
				if !found.Load() {
					results[i], errs[i] = explore.Search(o.configs[i], explore.Options{States: o.states})
					if o.broken != rule.None && results[i].Violation != "" {
						found.Store(true)
					}
					debug.FreeOSMemory() // a search can leave gigabytes of garbage
				}
				close(done[i])
			}
		})
	}
	var all total
	if o.once {
		o.addOnce(&all, out)
		found.Store(o.broken != rule.None && all.caught != nil || found.Load())
	}
	for i := range o.configs {
		<-done[i]
		o.add(&all, out, o.configs[i], &results[i], errs[i])
	}
	workers.Wait()
	return o.report(out, &all, time.Since(began))
}

// total sums up the results of all configurations.
type total struct {
	configs, states, transitions, violations, incomplete, failed int
	caught                                                       *explore.Result
}

// addOnce searches the model of exactly-once output, which is small enough to need no bound.
func (o options) addOnce(t *total, out io.Writer) {
	r := once.Search()
	t.configs++
	t.states += r.States
	t.transitions += r.Transitions
	if r.Violation == "" {
		fmt.Fprintf(out, "%-12s exhausted: states=%d transitions=%d\n", once.Name, r.States, r.Transitions)
		return
	}
	t.violations++
	t.incomplete++
	t.caught = &explore.Result{Config: once.Name, States: r.States, Violation: r.Violation}
	fmt.Fprintf(out, "explore: %s: %s\n%s", once.Name, r.Violation, r.Script)
}

func (o options) add(t *total, out io.Writer, c *explore.Config, r *explore.Result, err error) {
	t.configs++
	if err != nil {
		fmt.Fprintln(out, "explore:", err)
		t.failed++
		return
	}
	if r.States == 0 && r.Violation == "" {
		return // skipped, because another configuration has already caught the broken rule
	}
	t.states += r.States
	t.transitions += r.Transitions
	how := "exhausted"
	if !r.Complete {
		how = "not exhausted"
		t.incomplete++
	}
	if o.broken != rule.None && r.Violation == "" {
		return
	}
	// "logs" counts the distinct contents of the coordination topic, and "locals" the distinct process
	// states. "handing out" gives, for each process, the number of states in which it may deliver.
	fmt.Fprintf(out, "%-12s %s: states=%d transitions=%d depth=%d logs=%d locals=%d per_s=%.0f\n", c.Name, how, r.States, r.Transitions,
		r.Depth, r.Nodes, r.ProcStates, float64(r.States)/r.Took.Seconds())
	fmt.Fprintf(out, "%-12s handing out: %s; records:", "", r.DeliverySummary(c))
	for _, name := range slices.Sorted(maps.Keys(r.Events)) {
		fmt.Fprintf(out, " %s %d,", name, r.Events[name])
	}
	fmt.Fprintln(out)
	if r.Violation != "" {
		t.violations++
		t.caught = r
		fmt.Fprintf(out, "explore: %s: %s\n%s", c.Name, r.Violation, r.Script)
		fmt.Fprintln(out, "rerun:", o.rerunCommand(c))
	}
}

// rerunCommand returns how to reproduce a violation. A configuration of authors prints records, which
// are no script, so it has to be searched again.
func (o options) rerunCommand(c *explore.Config) string {
	command := "go -C dev run ./sim/explore/run -config " + c.Name
	if o.broken != rule.None {
		command = fmt.Sprintf("go -C dev run -tags marshalbreak ./sim/explore/run -config %s -break %s", c.Name, o.broken)
	}
	if len(c.Authors) > 0 {
		return command
	}
	return command + " -replay FILE, with these lines in FILE"
}

func (o options) report(out io.Writer, t *total, took time.Duration) int {
	if o.broken != rule.None {
		if t.caught != nil {
			invariant, _, _ := strings.Cut(t.caught.Violation, ":")
			fmt.Fprintf(out, "explore: rule=%s caught by %s in config %s after %d states\n", o.broken, invariant, t.caught.Config, t.caught.States)
		} else {
			fmt.Fprintf(out, "explore: rule=%s is broken, but no check failed in %d states of each configuration\n", o.broken, o.states)
		}
	}
	fmt.Fprintf(out, "explore: configs=%d states=%d violations=%d exhausted=%d transitions=%d states_per_s=%.0f took=%s\n", t.configs, t.states,
		t.violations, t.configs-t.incomplete-t.failed, t.transitions, float64(t.states)/took.Seconds(), took.Round(time.Second/10))
	if t.failed > 0 {
		return 2
	}
	if t.violations > 0 || o.broken == rule.None && o.states == 0 && t.incomplete > 0 {
		return 1
	}
	return 0
}
