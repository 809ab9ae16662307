package main

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/dev/mutate/point"
)

// outcome is the result of running the tests against a mutant.
type outcome uint8

const (
	unreached outcome = iota // the mutant would not change any value that is computed during the tests
	survived                 // the mutant changes a value during some tests, but they all pass
	killed                   // a test fails or crashes
	endless                  // a test exceeds its limit of CPU, memory or time
)

var outcomeNames = [...]string{unreached: "not reached", survived: "unnoticed", killed: "killed", endless: "endless"}

func (f outcome) String() string { return outcomeNames[f] }

// detected reports whether the tests caught the mutant.
func (f outcome) detected() bool { return f == killed || f == endless }

var failedTest = regexp.MustCompile(`(?m)^--- FAIL: (\w+)`)

// testMutants runs the tests against each mutant, with up to workers mutants in parallel, and records
// the outcomes. It calls onDone after each mutant.
func testMutants(ctx context.Context, p *pkg, binary string, tests []*test, mutants []*mutant, workers int, onDone func(*mutant)) error {
	work := make(chan *mutant)
	var wg sync.WaitGroup
	var mu sync.Mutex
	var firstErr error
	for range workers {
		wg.Go(func() {
			for m := range work {
				err := testMutant(ctx, p, binary, tests, m)
				mu.Lock()
				if firstErr == nil {
					firstErr = err
				}
				onDone(m)
				mu.Unlock()
			}
		})
	}
	for _, m := range mutants {
		work <- m
	}
	close(work)
	wg.Wait()
	return firstErr
}

// testMutant runs the tests against one mutant until a test detects it.
func testMutant(ctx context.Context, p *pkg, binary string, tests []*test, m *mutant) error {
	for _, b := range batches(tests, m.id) {
		m.outcome = survived
		var err error
		if m.outcome, m.killedBy, err = run(ctx, p, binary, b, m.id); err != nil || m.outcome.detected() {
			return err
		}
	}
	return nil
}

// run runs a batch of tests against a mutant, and returns the outcome and what detected the mutant. A
// batch that uses several times its normal CPU time counts as endless. The limit is on CPU time, so
// that a busy machine does not make a mutant look detected. A much longer wall-clock limit catches
// tests that block forever.
func run(ctx context.Context, p *pkg, binary string, b batch, id int) (outcome, string, error) {
	cpuLimit := 250*time.Millisecond + 5*b.cost
	l := limits{seconds: 2 + int(2*cpuLimit.Seconds()), kib: 2 << 20}
	timed, cancel := context.WithTimeout(ctx, time.Minute+100*b.cost)
	defer cancel()
	cmd, out := command(timed, p, binary, l, "-test.failfast", "-test.run", b.pattern)
	cmd.Env = append(cmd.Env, "MUTANT="+strconv.Itoa(id), "MUTANT_CPU="+cpuLimit.String(), "GOMAXPROCS=1")
	err := cmd.Run()
	switch {
	case ctx.Err() != nil:
		return 0, "", ctx.Err()
	case err == nil:
		return survived, "", nil
	case cmd.ProcessState == nil:
		return 0, "", fmt.Errorf("run %s: %w", binary, err)
	case timed.Err() != nil || cmd.ProcessState.ExitCode() < 0, cmd.ProcessState.ExitCode() == point.ExitCPULimit:
		return endless, "itself", nil
	}
	if name := failedTest.FindSubmatch(out.Bytes()); name != nil {
		return killed, string(name[1]), nil
	}
	return killed, "a crash", nil
}
