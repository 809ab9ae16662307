package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

const (
	maxSlowdown = 1.15 // the limit for each time, relative to the last release

	minTimingRounds, maxTimingRounds = 2, 12
)

// timings holds times in nanoseconds by name.
type timings map[string]float64

// keepShortest merges another measurement into t, keeping the shorter time for each name.
func (t timings) keepShortest(other timings) {
	for name, ns := range other {
		t[name] = min(cmp.Or(t[name], ns), ns)
	}
}

// compareTimings measures two versions in turn, and returns each time of the current one divided by
// that of the release. Other work on the machine can only add time, so the shortest time of each
// version counts, and more rounds are run while a ratio is over the limit.
func compareTimings(current, released func() (timings, error), out io.Writer) (ratios map[string]float64, err error) {
	measure, shortest := [2]func() (timings, error){current, released}, [2]timings{{}, {}}
	for round := range maxTimingRounds {
		for turn := range 2 {
			version := (round + turn) % 2
			t, err := measure[version]()
			if err != nil {
				return nil, err
			}
			shortest[version].keepShortest(t)
		}
		ratios = map[string]float64{}
		within := true
		fmt.Fprintf(out, "times in ns, current/last release, after round %d:", round+1)
		for _, name := range slices.Sorted(maps.Keys(shortest[1])) {
			if shortest[0][name] == 0 {
				return nil, fmt.Errorf("the release reports the time %s, and the current version does not", name)
			}
			ratios[name] = shortest[0][name] / shortest[1][name]
			within = within && ratios[name] <= maxSlowdown
			fmt.Fprintf(out, " %s=%.0f/%.0f", name, shortest[0][name], shortest[1][name])
		}
		fmt.Fprintln(out)
		if within && round+1 >= minTimingRounds {
			break
		}
	}
	return ratios, nil
}

// benchmarkOf returns a function that runs BenchmarkTimings in a test binary of this package.
func benchmarkOf(binary string) func() (timings, error) {
	return func() (timings, error) {
		out, err := exec.Command(binary, "-test.run", "^$", "-test.bench", "^BenchmarkTimings$", "-test.benchtime", "1x").CombinedOutput()
		if err != nil {
			return nil, fmt.Errorf("%s: %w\n%s", binary, err, out)
		}
		t := parseTimings(string(out))
		if len(t) == 0 {
			return nil, fmt.Errorf("%s reported no times:\n%s", binary, out)
		}
		return t, nil
	}
}

// parseTimings reads the pairs of value and name that follow the benchmark's name and its count.
func parseTimings(output string) timings {
	t := timings{}
	for line := range strings.Lines(output) {
		words := strings.Fields(line)
		for i := 2; i+1 < len(words) && strings.HasPrefix(line, "BenchmarkTimings"); i += 2 {
			if ns, err := strconv.ParseFloat(words[i], 64); err == nil {
				t[words[i+1]] = ns
			}
		}
	}
	return t
}
