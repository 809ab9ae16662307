package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	costs    = 10 // how many of a mode's most expensive functions are shown
	profiled = 3  // the number of runs of a mode, whose samples are merged
	nearest  = "franz-group"
)

// profileAll runs Marshal's modes and the nearest peer on each of their topics with a CPU profile, and
// prints the largest costs.
func profileAll(ctx context.Context) error {
	if err := os.MkdirAll(*profiles, 0o755); err != nil {
		return err
	}
	for _, c := range slices.Concat(contents(), keyedContents(), liveContents()) {
		err := withTopic(ctx, c, func(ctx context.Context) error {
			text, err := profileTopic(ctx, c)
			fmt.Printf("\n%s\n", text)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// profileTopic returns a table of the costs, with a column for each mode.
func profileTopic(ctx context.Context, c content) (string, error) {
	head, line, rows := "|", "|", make([]string, costs)
	for _, mode := range c.Modes {
		if !slices.Contains(ours, mode) && !c.comparesOptions() && !slices.Contains([]string{nearest, workerMode, workerPeerMode, "marshal-run", "marshal-run-batch", "franz-pool", "floor"}, mode) && !c.emits() {
			continue
		}
		pprof := []string{"tool", "pprof", "-top", fmt.Sprintf("-nodecount=%d", costs)}
		var used []float64
		for i := range profiled {
			file := filepath.Join(*profiles, fmt.Sprintf("%s-%s-%d.prof", c.Name, mode, i+1))
			r, err := runWithOutputs(ctx, mode, c, "-cpuprofile", file)
			if err != nil {
				return "", fmt.Errorf("%s, %s: %w", c.Name, mode, err)
			}
			used, pprof = append(used, cpuPerMillion(r)), append(pprof, file)
		}
		list, err := exec.CommandContext(ctx, "go", pprof...).Output()
		if err != nil {
			return "", fmt.Errorf("%s, %s: pprof: %w", c.Name, mode, err)
		}
		top := topCosts(string(list))
		head += fmt.Sprintf(" %s, %.3f s |", mode, median(used))
		line += "---|"
		for i := range rows {
			cell := ""
			if i < len(top) {
				cell = top[i]
			}
			rows[i] += " " + cell + " |"
		}
	}
	return fmt.Sprintf("%s; CPU per million and where it goes:\n\n%s\n%s\n|%s\n", c, head, line, strings.Join(rows, "\n|")), nil
}

// cost matches a line of pprof -top, whose columns are flat, flat%, sum%, cum, cum% and the function's name.
var cost = regexp.MustCompile(`^\s*\S+\s+([\d.]+%)\s+[\d.]+%\s+\S+\s+[\d.]+%\s+(.*)$`)

// topCosts returns the functions with the most flat time, each with its percentage of the total.
func topCosts(list string) (top []string) {
	lines := bufio.NewScanner(strings.NewReader(list))
	for lines.Scan() {
		if m := cost.FindStringSubmatch(lines.Text()); m != nil {
			name := strings.TrimSuffix(m[2], " (inline)")
			top = append(top, m[1]+" "+path.Base(name))
		}
	}
	return top
}
