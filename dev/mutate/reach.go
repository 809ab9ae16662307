package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// test is one test of a package, with the mutants that it can detect.
type test struct {
	name    string
	cost    time.Duration // CPU time without a mutant
	reached []byte        // by mutant ID: 1 if the mutant would change a value that is computed during the test
}

// baselineLimits are the limits for a run without a mutant.
var baselineLimits = limits{seconds: 120, kib: 8 << 20}

// measure runs each test in its own process without a mutant, up to workers in parallel, and returns
// the tests cheapest first. Some tests fail in the rewritten package, for example because they count
// allocations. Those cannot detect a mutant, so measure returns their names separately.
func measure(ctx context.Context, p *pkg, binary, dir string, mutants, workers int) (tests []*test, failing []string, err error) {
	cmd, out := command(ctx, p, binary, baselineLimits, "-test.list", ".")
	if err := cmd.Run(); err != nil {
		return nil, nil, fmt.Errorf("list the tests of %s: %w\n%s", p.path, err, out)
	}
	var all []*test
	for _, name := range regexp.MustCompile(`(?m)^(Test|Fuzz|Example)\w*$`).FindAllString(out.String(), -1) {
		all = append(all, &test{name: name})
	}
	work := make(chan *test)
	var wg sync.WaitGroup
	var mu sync.Mutex
	for range workers {
		wg.Go(func() {
			for t := range work {
				passed, runErr := t.measure(ctx, p, binary, dir, mutants)
				mu.Lock()
				switch {
				case runErr != nil:
					err = runErr
				case passed:
					tests = append(tests, t)
				default:
					failing = append(failing, t.name)
				}
				mu.Unlock()
			}
		})
	}
	for _, t := range all {
		work <- t
	}
	close(work)
	wg.Wait()
	slices.SortFunc(tests, func(a, b *test) int { return cmp.Or(cmp.Compare(a.cost, b.cost), cmp.Compare(a.name, b.name)) })
	slices.Sort(failing)
	return tests, failing, err
}

// measure runs one test, records its cost and the mutants that it reaches, and reports whether it passed.
func (t *test) measure(ctx context.Context, p *pkg, binary, dir string, mutants int) (passed bool, err error) {
	file := filepath.Join(dir, p.name+"."+t.name+".reached")
	if err := os.WriteFile(file, make([]byte, max(mutants, 1)), 0o600); err != nil {
		return false, err
	}
	cmd, _ := command(ctx, p, binary, baselineLimits, "-test.run", "^"+t.name+"$")
	cmd.Env = append(cmd.Env, "MUTANT_REACHED="+file, "GOMAXPROCS=1")
	if err := cmd.Run(); err != nil {
		return false, ctx.Err()
	}
	t.cost = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	t.reached, err = os.ReadFile(file)
	return err == nil, err
}

// batch is a set of tests that run in one process.
type batch struct {
	pattern string
	cost    time.Duration
}

// batches splits the tests that can detect a mutant into batches, cheapest first. Most mutants are
// detected by a cheap test, and then the expensive tests need not run.
func batches(tests []*test, id int) []batch {
	var all []batch
	var names []string
	var cost time.Duration
	maxCost := 50 * time.Millisecond
	end := func() {
		if len(names) > 0 {
			all = append(all, batch{"^(" + strings.Join(names, "|") + ")$", cost})
			names, cost, maxCost = nil, 0, 6*maxCost
		}
	}
	for _, t := range tests {
		if t.reached[id] == 0 {
			continue
		}
		if cost+t.cost > maxCost {
			end()
		}
		names, cost = append(names, t.name), cost+t.cost
	}
	end()
	return all
}
