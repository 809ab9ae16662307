package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// figures holds the output of the library's benchmarks, by benchmark and then by unit. There is one
// value for each run.
type figures map[string]map[string][]float64

// These benchmarks of the library need no broker, or bring their own.
var (
	comparedBenchmarks = [][]string{ // compared with the last release
		{"-test.bench", "^BenchmarkCommit$/^InOrder$", "-test.benchtime", "300ms"},
		{"-test.bench", "^BenchmarkReplay$", "-test.benchtime", "500ms"},
	}
	handoverBenchmark = []string{"-test.bench", "^BenchmarkHandover$", "-test.benchtime", "1x"}
)

// measureLibrary runs the benchmarks in the test binaries of the library and of its last release.
// The two take turns, so that each pair of values is measured under the same conditions.
func measureLibrary(ctx context.Context) (measured, error) {
	m := measured{Own: figures{}, Released: figures{}}
	binaries, into := []string{*library, *released}, []figures{m.Own, m.Released}
	for round := range *rounds {
		for _, args := range comparedBenchmarks {
			for turn := range binaries {
				i := (round + turn) % len(binaries)
				if err := into[i].run(ctx, binaries[i], args); err != nil {
					return m, err
				}
			}
		}
	}
	return m, m.Own.run(ctx, *library, handoverBenchmark)
}

// run runs benchmarks of a test binary, and prints and adds their figures.
func (f figures) run(ctx context.Context, binary string, args []string) error {
	cmd := exec.CommandContext(ctx, binary, append([]string{"-test.run", "^$", "-test.benchmem"}, args...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	lines := f.read(string(out))
	if len(lines) == 0 {
		return fmt.Errorf("%s: no benchmark ran", cmd)
	}
	for _, line := range lines {
		fmt.Printf("%-14s %s\n", filepath.Base(binary), line)
	}
	return nil
}

// toRelease returns the median ratio of a benchmark's time to the last release's in the same round.
func (m measured) toRelease(benchmark string) float64 {
	own, released := m.Own[benchmark]["ns/op"], m.Released[benchmark]["ns/op"]
	var ratios []float64
	for i := range min(len(own), len(released)) {
		ratios = append(ratios, own[i]/released[i])
	}
	return median(ratios)
}

// benchmark matches a result line of go test: the name, GOMAXPROCS unless it is 1, the iteration count,
// and then values with their units.
var benchmark = regexp.MustCompile(`^(Benchmark\S*?)(?:-\d+)?\s+\d+\s+(.*)$`)

// read adds the figures in the output of go test, and returns the lines that held them.
func (f figures) read(out string) (found []string) {
	lines := bufio.NewScanner(strings.NewReader(out))
	for lines.Scan() {
		m := benchmark.FindStringSubmatch(lines.Text())
		if m == nil {
			continue
		}
		found = append(found, lines.Text())
		words := strings.Fields(m[2])
		for i := 0; i+1 < len(words); i += 2 {
			if v, err := strconv.ParseFloat(words[i], 64); err == nil {
				f.add(m[1], words[i+1], v)
			}
		}
	}
	return found
}

func (f figures) add(name, unit string, values ...float64) {
	if f[name] == nil {
		f[name] = map[string][]float64{}
	}
	f[name][unit] = append(f[name][unit], values...)
}

// with returns f, which may be nil, with the values of more appended.
func (f figures) with(more figures) figures {
	for name, units := range more {
		if f == nil {
			f = figures{}
		}
		for unit, values := range units {
			f.add(name, unit, values...)
		}
	}
	return f
}
