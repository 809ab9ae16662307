package main

import (
	"fmt"
	"io"
	"strings"
	"time"
)

// print writes the tables.
func (r *results) print(out io.Writer) {
	fmt.Fprintln(out, "\nOne worker in a stable group, and the shard that it reads. Moving: each member commits three offsets a second")
	fmt.Fprintln(out)
	row(out, "members", "partitions", "topics", "idle: records/s", "kB/s", "B a record", "decode + apply + step, ns", "% of a core",
		"moving: records/s", "kB/s", "B a record", "decode + apply + step, ns", "% of a core")
	separatorRow(out, 13)
	for _, a := range r.scriptedGroups {
		if a.tooLarge {
			row(out, num(a.members), num(a.partitions), num(a.topics), "exceeds the protocol's limits")
			continue
		}
		row(out, append([]string{num(a.members), num(a.partitions), num(a.topics)}, append(a.idle.cells(), a.moving.cells()...)...)...)
	}

	fmt.Fprintln(out, "\nThe same worker: the cost of one change and of a snapshot, and its memory")
	fmt.Fprintln(out)
	row(out, "members", "partitions", "topics", "plan, ms: one died", "one joined", "a partition moved", "all else, ms: died", "joined", "moved",
		"snapshot, MB", "to compare it, ms", "the whole history, ms", "catching up, ns a record", "MB: world and log", "plan", "member")
	separatorRow(out, 16)
	for _, a := range r.scriptedGroups {
		if !a.tooLarge {
			row(out, num(a.members), num(a.partitions), num(a.topics), ms(a.died.plan), ms(a.joined.plan), ms(a.handover.plan),
				ms(a.died.apply+a.died.step), ms(a.joined.apply+a.joined.step), ms(a.handover.apply+a.handover.step),
				mb(a.snapshot), ms(a.snapshotCheck), ms(a.fullReplay), fmt.Sprintf("%d + %d", a.catchUp.decode.Nanoseconds(), a.catchUp.apply.Nanoseconds()),
				mb(a.world), mb(a.plan), mb(a.member))
		}
	}

	fmt.Fprintln(out, "\nChanges to a group: simulated time until it is balanced, records other than heartbeats, and the cost to one worker")
	fmt.Fprintln(out)
	row(out, "members", "partitions", "topics", "change", "takes", "records", "kB in all", "partitions moved", "plans", "CPU, ms", "longest batch, ms")
	separatorRow(out, 11)
	for _, f := range r.realGroups {
		for _, c := range []struct {
			name string
			f    phaseResult
		}{{"cold start", f.cold}, {"a tenth dies", f.died}, {"they restart", f.restarted}, {"deploy with grace", f.graceDeploy}, {"deploy without", f.deploy}} {
			took := "never"
			if c.f.took >= 0 {
				took = c.f.took.String()
			}
			row(out, num(f.members), num(f.partitions), num(f.topics), c.name, took, num(int(c.f.records)), fmt.Sprint(c.f.bytes/1000),
				num(int(c.f.moves)), num(int(c.f.work.plans)), ms(c.f.work.total()), ms(c.f.work.longest))
		}
	}
}

func (s steadyState) cells() []string {
	return []string{fmt.Sprintf("%.0f", s.records), fmt.Sprintf("%.1f", s.bytes/1000), fmt.Sprintf("%.0f", s.bytes/max(1, s.records)),
		fmt.Sprintf("%d + %d + %d", s.each.decode.Nanoseconds(), s.each.apply.Nanoseconds(), s.each.step.Nanoseconds()), fmt.Sprintf("%.3f", s.coreFraction*100)}
}

func row(out io.Writer, cells ...string) { fmt.Fprintf(out, "| %s |\n", strings.Join(cells, " | ")) }

func separatorRow(out io.Writer, n int) {
	row(out, strings.Split(strings.Repeat("---,", n-1)+"---", ",")...)
}

func ms(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()*1e3) }

func mb(n int64) string { return fmt.Sprintf("%.2f", float64(n)/1e6) }

// num formats an integer with thousands separators.
func num(n int) string {
	s := fmt.Sprint(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
