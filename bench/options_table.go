package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const (
	optionsSection  = "options"
	optionsPrefix   = optionsSection + "_" // of the names of its topics
	optionSeparator = " + "
)

// optionContents returns the topics of options.go. .ci/bench builds that file only when they are selected.
var optionContents = func() []content { return nil }

func (c content) comparesOptions() bool { return strings.HasPrefix(c.Name, optionsPrefix) }

// optionsTable has a row for each mode and kind of message, with the quick handler beside the slow one. It is empty if
// none was measured.
func optionsTable(all []readings) string {
	var names []string
	quick, slow := map[string]string{}, map[string]string{}
	for _, rs := range all {
		if !rs.comparesOptions() {
			continue
		}
		cells := quick
		if rs.Delay > 0 {
			cells = slow
		}
		for _, mode := range rs.Modes {
			name := mode + rs.messageKind()
			if !slices.Contains(names, name) {
				names = append(names, name)
			}
			cells[name] = rs.optionCells(mode)
		}
	}
	if len(names) == 0 {
		return ""
	}
	var table strings.Builder
	table.WriteString("| mode | quick: CPU µs | ratio | allocations | 10 ms: CPU µs | ratio | allocations |\n|---|---:|---:|---:|---:|---:|---:|\n")
	for _, name := range names {
		fmt.Fprintf(&table, "| %s | %s | %s |\n", name, cmp.Or(quick[name], "| |"), cmp.Or(slow[name], "| |"))
	}
	return table.String()
}

// messageKind returns what a row adds to the name of its mode if the messages are not plain.
func (c content) messageKind() string {
	switch {
	case c.Headers > 0:
		return fmt.Sprintf(", %d headers", c.Headers)
	case c.Size > 100:
		return fmt.Sprintf(", values of %d kB", c.Size/1000)
	}
	return ""
}

// optionCells returns the CPU for a message, its ratio to the same mode without the option, and the allocations.
func (rs readings) optionCells(mode string) string {
	ratio := ""
	if base, _, ok := strings.Cut(mode, optionSeparator); ok && slices.Contains(rs.Modes, base) {
		ratio = fmt.Sprintf("%.2f", median(rs.ratios(cpuPerMillion, mode, base)))
	}
	return fmt.Sprintf("%.1f | %s | %.1f", median(rs.values(cpuPerMillion, mode)), ratio, median(rs.values(allocs, mode)))
}
