package main

import (
	"fmt"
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

// optionsTable has a row for each mode of those topics. It is empty if none was measured.
func optionsTable(all []readings) string {
	var rows strings.Builder
	for _, rs := range all {
		if !rs.comparesOptions() {
			continue
		}
		for _, mode := range rs.Modes {
			ratio := ""
			if base, _, ok := strings.Cut(mode, optionSeparator); ok && len(rs.values(rate, base)) > 0 {
				ratio = fmt.Sprintf("%.2f", median(rs.ratios(cpuPerMillion, mode, base)))
			}
			fmt.Fprintf(&rows, "| %s | %s | %.2f | %s | %.1f |\n", rs.Name, mode, median(rs.values(cpuPerMillion, mode)), ratio, median(rs.values(allocs, mode)))
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return "| topic | mode | CPU µs per message | ÷ the same without the option | allocations |\n|---|---|---:|---:|---:|\n" + rows.String()
}
