package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// report collects the lines of a run.
type report struct {
	names  []string // of the figures, in order
	cells  map[cell]string
	missed int
}

type cell struct{ name, client string }

// record keeps a figure for the table.
func (r *report) record(name, client string, value float64) {
	if r.cells == nil {
		r.cells = map[cell]string{}
	}
	if !slices.Contains(r.names, name) {
		r.names = append(r.names, name)
	}
	r.cells[cell{name, client}] = figure(value)
}

// never is the time of something that did not happen.
var never = math.Inf(1)

// bar prints a figure that has a limit.
func (r *report) bar(name string, value float64, unit string, limit float64) {
	verdict := "met"
	if value > limit {
		verdict = "missed"
		r.missed++
	}
	fmt.Printf("bar %s %s %s limit<=%g %s\n", name, figure(value), unit, limit, verdict)
	r.record(name, "ours", value)
}

// peer prints a figure that has no limit, which may be a peer's or Marshal's.
func (r *report) peer(name, client string, value float64, unit string) {
	fmt.Printf("peer %s %s %s %s\n", name, client, figure(value), unit)
	r.record(name, client, value)
}

func figure(v float64) string {
	if v == never {
		return "never"
	}
	return fmt.Sprintf("%.3g", v)
}

// matrix prints the effect of each change for every client, as the median of its runs.
func (r *report) matrix(runs []run) {
	for _, partitions := range []int{100, 900} {
		for _, change := range []string{"join", "leave", "kill"} {
			for _, client := range order {
				took := pick(runs, client, partitions, func(x run) float64 {
					if s := x.changeResults[change]; s.took >= 0 && (s.balanced || change != "join") {
						return s.took.Seconds()
					}
					return never
				})
				gap := pick(runs, client, partitions, func(x run) float64 { return x.changeResults[change].bystanders })
				if len(took) == 0 {
					continue
				}
				name := fmt.Sprintf("%s_%d_s", change, partitions)
				bystanders := fmt.Sprintf("bystander_gap_%s_%d", change, partitions)
				if client == "ours" && name == "join_900_s" {
					r.bar(name, quantile(took, 0.5), "s", 2.5)
				} else {
					r.peer(name, client, quantile(took, 0.5), "s")
				}
				r.peer(bystanders, client, quantile(gap, 0.5), "x")
			}
		}
	}
	for _, client := range order {
		all := pick(runs, client, 0, worstBystanders)
		switch {
		case len(all) == 0:
		case client == "ours":
			r.bar("bystander_gap", quantile(all, 0.5), "x", 1.5)
		default:
			r.peer("bystander_gap", client, quantile(all, 0.5), "x")
		}
	}
}

// worstBystanders returns the largest relative gap of the partitions that did not move, over all changes of a run.
func worstBystanders(x run) (worst float64) {
	for _, s := range x.changeResults {
		worst = max(worst, s.bystanders)
	}
	return worst
}

// pick returns a figure from each run of a client with the given partition count, or with any count if that is 0.
func pick(runs []run, client string, partitions int, f func(run) float64) (values []float64) {
	for _, x := range runs {
		if x.client == client && (partitions == 0 || x.partitions == partitions) {
			values = append(values, f(x))
		}
	}
	return values
}

// table formats the figures for docs/contributing/benchmarks.md, one column per client.
func (r *report) table() string {
	var b strings.Builder
	clients := strings.Replace(strings.Join(order, " | "), "ours", "Marshal", 1)
	fmt.Fprintf(&b, "| figure | %s |\n|---|%s\n", clients, strings.Repeat("---:|", len(order)))
	for _, name := range r.names {
		if strings.HasPrefix(name, "bystander_gap_") { // summarized by bystander_gap
			continue
		}
		fmt.Fprintf(&b, "| %s |", name)
		for _, client := range order {
			fmt.Fprintf(&b, " %s |", r.cells[cell{name, client}])
		}
		b.WriteString("\n")
	}
	return b.String()
}
