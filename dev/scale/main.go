// Command scale measures the production claim protocol in large groups, in simulated time. Run it with
// `make scale` or `make scale QUICK=1`.
//
// It simulates two kinds of group:
//
//   - In a real group (real_group.go), every member runs the production code. The group goes through a
//     cold start, crashes and deploys. The command measures how long each takes, and how many records
//     it needs.
//   - A scripted group (scripted_group.go) has one real worker among scripted members, so it can be as
//     large as the protocol allows. The command measures what a record, an assignment and a snapshot
//     cost that worker.
//
// Records are encoded and decoded in the real wire format, and package member makes all decisions. Only
// the clock and the coordination topic are simulated. A record that is written in one step of 10 ms
// reaches every reader in the next.
//
// The simulated times, record counts and bytes are the same in every run with the same seed. CPU time
// and memory are measured. CPU times depend on the machine, so they are only checked relative to those
// of the last release (timings.go). QUICK=1 prints those ratios without checking them, because on a
// shared machine identical code can differ by a factor of two.
//
// The last line starts with "scale:" and lists the checked values (limits.go). The exit code is 1 if
// any of them is over its limit.
package main

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"time"
)

func main() { os.Exit(run(os.Args[1:], os.Stdout)) }

// grid lists the group sizes to measure in each kind of simulation.
type grid struct {
	realGroups, scriptedGroups, loads, once []groupSize
	quick                                   bool
}

// full returns the group sizes that are measured by default. They take about ten minutes on one core,
// and those of QUICK=1 about one minute.
func full() grid {
	g := grid{loads: quick().loads, once: []groupSize{{100, 1000, 1}, {1000, 4000, 1}}}
	for _, m := range []int{10, 100, 1000, 10_000} {
		for _, p := range []int{100, 1000, 10_000, 100_000, 500_000} {
			for _, t := range []int{1, 100, 1000} {
				c := groupSize{m, p, t}
				switch {
				case p < m, t > 1 && p != 10_000, t == 1000 && m == 10_000: // the last case would exceed the limits of the world state
					continue
				}
				g.scriptedGroups = append(g.scriptedGroups, c)
				if m <= 1000 && m*t <= 10_000 && m*p <= 10_000_000 && p <= 100_000 && (m < 100 || p <= 10_000) {
					g.realGroups = append(g.realGroups, c)
				}
			}
		}
	}
	return g
}

func quick() grid {
	return grid{
		realGroups:     []groupSize{{10, 100, 1}, {100, 1000, 1}, {100, 1000, 10}},
		scriptedGroups: []groupSize{{10, 1000, 1}, {100, 1000, 1}, {10, 100_000, 1}, {1000, 10_000, 1}, {10_000, 10_000, 1}},
		loads:          []groupSize{{1000, 10_000, 1}},
		once:           []groupSize{{100, 1000, 1}},
		quick:          true,
	}
}

// tiny returns very small group sizes, for this command's own test.
func tiny() grid {
	small := []groupSize{{10, 100, 1}}
	return grid{realGroups: small, scriptedGroups: []groupSize{{10, 100, 1}, {20, 200, 10}}, loads: small, once: small, quick: true}
}

// results holds all the measurements of a run.
type results struct {
	realGroups     []realResult
	scriptedGroups []scriptedResult
	loads          []loadResult
	once           []onceResult

	slowdowns map[string]float64 // each CPU time divided by that of the last release; see compareTimings
}

func run(args []string, out io.Writer) int {
	flags := flag.NewFlagSet("scale", flag.ContinueOnError)
	flags.SetOutput(out)
	seed := flags.Uint64("seed", 1, "seed for all random choices")
	size := flags.String("grid", "full", "full, quick, tiny, load, once, or MEMBERSxPARTITIONSxTOPICS for one group")
	current := flags.String("current", "", "this package's test binary; see .ci/scale")
	released := flags.String("released", "", "the last release's test binary; without it, CPU times are not checked")
	profile := flags.String("cpuprofile", "", "write a profile to this file")
	if flags.Parse(args) != nil {
		return 2
	}
	g, err := parseGrid(*size)
	if err != nil {
		fmt.Fprintln(out, "scale:", err)
		return 2
	}
	if *profile != "" {
		f, err := os.Create(*profile)
		if err == nil {
			defer f.Close()
			err = pprof.StartCPUProfile(f)
			defer pprof.StopCPUProfile()
		}
		if err != nil {
			fmt.Fprintln(out, "scale:", err)
			return 2
		}
	}
	debug.SetGCPercent(400) // memory is measured after an explicit collection, so this does not affect it
	runtime.LockOSThread()  // CPU time is measured per thread
	defer runtime.UnlockOSThread()
	begun := time.Now()
	r := g.measure(*seed, out)
	r.print(out)
	printLoads(out, r.loads)
	printOnce(out, r.once)
	if *released != "" {
		fmt.Fprintln(out)
		if r.slowdowns, err = compareTimings(benchmarkOf(*current), benchmarkOf(*released), out); err != nil {
			fmt.Fprintln(out, "scale:", err)
			return 2
		}
	}
	if *size == "quick" { // CI uses the quick mode, and on a shared machine the CPU time of identical code can differ by a factor of two
		for _, name := range slices.Sorted(maps.Keys(r.slowdowns)) {
			fmt.Fprintf(out, "%s_to_release=%.2f (not checked in a quick run)\n", name, r.slowdowns[name])
		}
		r.slowdowns = nil
	}
	fmt.Fprintf(out, "\n%s, %d cores, GOMAXPROCS %d, seed %d, %v\n", runtime.Version(), runtime.NumCPU(), runtime.GOMAXPROCS(0), *seed,
		time.Since(begun).Round(time.Second))
	line, ok := r.summary()
	fmt.Fprintln(out, line)
	if !ok {
		return 1
	}
	return 0
}

func parseGrid(s string) (grid, error) {
	switch s {
	case "full":
		return full(), nil
	case "quick":
		return quick(), nil
	case "load":
		return grid{loads: quick().loads}, nil
	case "once":
		return grid{once: full().once}, nil
	case "tiny":
		return tiny(), nil
	}
	var c groupSize
	if n, err := fmt.Sscanf(s, "%dx%dx%d", &c.members, &c.partitions, &c.topics); n != 3 || err != nil {
		return grid{}, fmt.Errorf("no grid is called %q", s)
	}
	if c.members < 3 || c.partitions < c.members || c.topics < 1 || c.partitions%c.topics != 0 {
		return grid{}, fmt.Errorf("invalid group %q: it needs at least 3 members, a partition for each member, and the same number of partitions in each topic", s)
	}
	g := grid{scriptedGroups: []groupSize{c}}
	if c.members <= 1000 {
		g.realGroups = []groupSize{c}
	}
	return g, nil
}

// measure simulates a group of each listed size. It prints its progress, because that takes a while.
func (g grid) measure(seed uint64, out io.Writer) results {
	r := results{}
	for _, c := range g.scriptedGroups {
		begun := time.Now()
		r.scriptedGroups = append(r.scriptedGroups, runScriptedGroup(c, seed, g.quick))
		debug.FreeOSMemory()
		fmt.Fprintf(out, "scripted group of %s: %v\n", c.name(), time.Since(begun).Round(10*time.Millisecond))
	}
	for _, c := range g.realGroups {
		begun := time.Now()
		r.realGroups = append(r.realGroups, runRealGroup(c, seed))
		debug.FreeOSMemory()
		fmt.Fprintf(out, "real group of %s: %v\n", c.name(), time.Since(begun).Round(10*time.Millisecond))
	}
	for _, c := range g.loads {
		r.loads = append(r.loads, runLoad(c, 0, seed), runLoad(c, 24, seed), runLoad(c, c.partitions, seed))
	}
	for _, c := range g.once {
		r.once = append(r.once, runOnce(c, seed))
	}
	slices.SortStableFunc(r.scriptedGroups, func(a, b scriptedResult) int { return a.members - b.members })
	return r
}
