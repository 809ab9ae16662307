package main

import (
	"fmt"
	"math"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

// tables shows the medians of each topic, and the range of the ratios over the rounds.
func tables(all []readings) string {
	var out strings.Builder
	for i, rs := range all {
		if i > 0 {
			fmt.Fprintln(&out)
		}
		fmt.Fprintf(&out, "%s; %d rounds\n\n", rs.content, len(rs.Rounds))
		fmt.Fprintln(&out, "| mode | million/s | CPU s per million | CPU ÷ franz-group (least to most) | allocations per record | bytes per record | peak RSS, MiB | first message, s |")
		fmt.Fprintln(&out, "|---|---:|---:|---:|---:|---:|---:|---:|")
		for _, mode := range modeOrder {
			if len(rs.values(rate, mode)) == 0 {
				continue
			}
			mid := func(of func(result) float64) float64 { return median(rs.values(of, mode)) }
			fmt.Fprintf(&out, "| %s | %.2f | %.3f | %s | %.3f | %.0f | %.0f | %.2f |\n",
				mode, mid(rate)/1e6, mid(cpuPerMillion), spread(rs.ratios(cpuPerMillion, mode, "franz-group")), mid(allocs), mid(allocBytes), mid(rss), mid(first))
		}
	}
	return out.String()
}

// summary is the short form of tables for the manual: the first topic in full, and one row for
// each of the others.
func summary(all []readings) string {
	if len(all) < 2 {
		return tables(all)
	}
	var out strings.Builder
	fmt.Fprintf(&out, "%s\nOther topics, as million messages/s (CPU seconds per million):\n\n", tables(all[:1]))
	fmt.Fprintf(&out, "| topic | %s |\n|---|%s\n", strings.Join(summaryModes, " | "), strings.Repeat("---:|", len(summaryModes)))
	for _, rs := range all[1:] {
		fmt.Fprintf(&out, "| %s |", rs.Name)
		for _, mode := range summaryModes {
			if rates := rs.values(rate, mode); len(rates) > 0 {
				fmt.Fprintf(&out, " %.2f (%.3f)", median(rates)/1e6, median(rs.values(cpuPerMillion, mode)))
			}
			out.WriteString(" |")
		}
		out.WriteString("\n")
	}
	return out.String()
}

func runTable(all []readings) string {
	return keyedTable(all, "marshal-run", "franz-pool", jvmMode, "no-kafka")
}

func batchTable(all []readings) string {
	return keyedTable(all, "marshal-run-batch", "franz-group", "franz-writers")
}

// keyedTable has a row for each keyed topic that the first mode has read, except for the backlogs.
// It is empty if there are none.
func keyedTable(all []readings, modes ...string) string {
	var rows strings.Builder
	for _, rs := range all {
		if !rs.keyed() || rs.Backlog != "" || !slices.Contains(rs.Modes, modes[0]) {
			continue
		}
		fmt.Fprintf(&rows, "| %s |", rs.Name)
		for _, mode := range modes {
			if rates := rs.values(handlerRate, mode); len(rates) > 0 {
				fmt.Fprintf(&rows, " %.1f (%.2f)", median(rates)/1e3, median(rs.values(cpuPerMillion, mode)))
			}
			rows.WriteString(" |")
		}
		rows.WriteString("\n")
	}
	if rows.Len() == 0 {
		return ""
	}
	return fmt.Sprintf("Thousand messages/s (CPU seconds per million):\n\n| topic | %s |\n|---|%s\n%s",
		strings.Join(modes, " | "), strings.Repeat("---:|", len(modes)), &rows)
}

// microTable has a row for each figure of the library's benchmarks. It is empty if they did not run.
func microTable(m measured) string {
	if len(m.Own) == 0 {
		return ""
	}
	table := "| Operation | Time |\n|---|---:|\n"
	for _, row := range []struct{ name, benchmark, figure, unit string }{
		{"`Commit` from one goroutine", "BenchmarkCommit/InOrder/1", "ns/op", "ns"},
		{"`Commit` from eight goroutines", "BenchmarkCommit/InOrder/8", "ns/op", "ns"},
		{"Replaying a coordination record", "BenchmarkReplay", "ns/op", "ns"},
		{"Handover, p50", "BenchmarkHandover", "p50_ms", "ms"},
		{"Handover, p99", "BenchmarkHandover", "p99_ms", "ms"},
	} {
		table += fmt.Sprintf("| %s | %s %s |\n", row.name, brief(median(m.Own[row.benchmark][row.figure])), row.unit)
	}
	return table
}

var summaryModes = []string{"marshal-batches", "marshal-fetch", "franz-group", "sarama-group", "kafkago-reader"}

var modeOrder = []string{"marshal-batches", "marshal-fetch", "marshal-messages", "marshal-channel", "franz-group", "franz-group-mark", "sarama-group", "kafkago-reader", "marshal-reader", "kafkago-partition"}

func spread(qs []float64) string {
	least, most := math.Inf(1), math.Inf(-1)
	for _, q := range qs {
		least, most = min(least, q), max(most, q)
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", median(qs), least, most)
}

// machine describes the hardware, the broker and the library versions of this run.
func machine() string {
	var out strings.Builder
	fmt.Fprintf(&out, "%s/%s, %d processors, %s", runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version())
	if text, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		if m := regexp.MustCompile(`(?m)^model name\s*:\s*(.*)$`).FindSubmatch(text); m != nil {
			fmt.Fprintf(&out, ", %s", m[1])
		}
	}
	if text, err := os.ReadFile("/proc/meminfo"); err == nil {
		var kib int
		if _, err := fmt.Sscanf(string(text), "MemTotal: %d kB", &kib); err == nil {
			fmt.Fprintf(&out, ", %d GiB", (kib+1<<19)>>20)
		}
	}
	if kind := os.Getenv("BENCH_BROKER"); kind != "" {
		fmt.Fprintf(&out, "; broker: %s", kind)
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, d := range info.Deps {
			switch d.Path {
			case "github.com/IBM/sarama", "github.com/twmb/franz-go", "github.com/segmentio/kafka-go":
				fmt.Fprintf(&out, "; %s %s", d.Path, d.Version)
			}
		}
	}
	return out.String() + "\n"
}

// insert puts texts into a page, each between its markers.
func insert(file string, texts map[string]string) error {
	page, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	s := string(page)
	for name, text := range texts {
		if s, err = between(s, name, text); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
	}
	return os.WriteFile(file, []byte(s), 0o644)
}

// between replaces the text between <!-- name --> and <!-- /name -->.
func between(page, name, text string) (string, error) {
	before, rest, ok := strings.Cut(page, "<!-- "+name+" -->\n")
	_, after, ok2 := strings.Cut(rest, "<!-- /"+name+" -->")
	if !ok || !ok2 {
		return "", fmt.Errorf("no place for %s", name)
	}
	return before + "<!-- " + name + " -->\n\n" + strings.TrimSpace(text) + "\n\n<!-- /" + name + " -->" + after, nil
}
