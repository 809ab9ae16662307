package combine

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strconv"
	"testing"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

var (
	seedCount  = flag.Uint64("seeds", 0, "how many seeds each randomized test runs (default 2, or 10 with LONG_TESTS=1)")
	firstSeed  = flag.Uint64("first", 0, "the first of those seeds")
	historyDir = flag.String("logs", "", "a directory for the histories of failed seeds, which are otherwise printed")
)

// seedsToRun returns the value of -seeds, or its default.
func seedsToRun() uint64 {
	return cmp.Or(*seedCount, rounds.Count(10, 2))
}

// TestSimulation runs workers with random options, handler results and faults, and checks what the manual promises.
//
// A seed becomes a plan (sim_plan_test.go). The script (sim_script_test.go) produces messages and causes
// events while workers run the application (sim_handler_test.go and sim_hooks_test.go). The checks are in
// the files sim_check_*_test.go. sim_writes_test.go adds the options and the faults of the producer.
func TestSimulation(t *testing.T) {
	var reached coverage
	t.Cleanup(func() { t.Log(&reached) })
	for i := range seedsToRun() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			s := newSimulation(seed, newPlan(seed))
			defer s.report(t)
			defer reached.add(s)
			s.runInBubble(t)
		})
	}
}

// runInBubble runs the simulation on the fake clock. Its goroutines have the seed as a label, so the
// traceback of a panic or a timeout names the seed.
func (s *simulation) runInBubble(t *testing.T) {
	defer func() {
		if problem := recover(); problem != nil { // synctest panics if goroutines stay blocked
			s.locked(func() { s.violate("no goroutine is left", fmt.Sprint(problem)) })
		}
	}()
	pprof.Do(bg, pprof.Labels("seed", strconv.FormatUint(s.seed, 10)), func(context.Context) {
		bubble(t, s.runScript)
	})
}

// report fails the test for each violation, and then prints the history.
func (s *simulation) report(t *testing.T) {
	for _, v := range s.violations {
		t.Errorf("seed %d (%s) violates %q: %.1000s", s.seed, s.Theme, v.rule, v.text)
	}
	if !t.Failed() {
		return
	}
	t.Logf("to repeat it: make combine FIRST=%d SEEDS=1 COUNT=20", s.seed)
	showHistory(t, fmt.Sprintf("seed-%d.txt", s.seed), &s.record)
}

// showHistory prints a history, or saves it in the directory of -logs.
func showHistory(t *testing.T, file string, history *timedText) {
	if *historyDir == "" {
		t.Logf("history:\n%s", history)
		return
	}
	name := filepath.Join(*historyDir, file)
	must(t, os.MkdirAll(*historyDir, 0o755))
	must(t, os.WriteFile(name, []byte(history.String()), 0o644))
	t.Logf("history: %s", name)
}
