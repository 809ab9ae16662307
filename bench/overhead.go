package main

import (
	"fmt"
	"slices"
	"strings"
)

// pairing is one of Marshal's modes and the franz-go mode that does the same.
type pairing struct {
	mode, peer string
	rate       func(result) float64
}

var (
	runPairing  = pairing{"marshal-run", "franz-pool", handlerRate}
	oncePairing = pairing{"marshal-once", "franz-transact", rate}
)

// overheadWorkloads are those that depend most on what the library itself spends on a message.
var overheadWorkloads = map[string]pairing{
	"run_noop": runPairing, "run_noop_zipf": runPairing, "run_noop_100k": runPairing,
	"run_2us": runPairing, "run_20us": runPairing, "run_10ms": runPairing,
	"once_noop": oncePairing, "once_noop_128": oncePairing,
	"backlog_pool": {"marshal-channel", "franz-group", handlerRate},
	"1k":           {"marshal-batches", "franz-group", rate},
}

// besideMode is Marshal's mode of an overhead workload, run by the program that -beside names.
const besideMode = "marshal-beside"

// modesOfRound returns the modes in the order in which they read. Each begins a round in turn.
func (c content) modesOfRound(round int) []string {
	modes := c.Modes
	if _, ok := overheadWorkloads[c.Name]; ok && *beside != "" {
		modes = append(slices.Clone(modes), besideMode)
	}
	first := round % len(modes)
	return slices.Concat(modes[first:], modes[:first])
}

// overheadTable has the ratios to franz-go of each overhead workload. It is empty if none was measured.
func overheadTable(all []readings, withBeside bool) string {
	var rows strings.Builder
	for _, rs := range all {
		p := overheadWorkloads[rs.Name]
		modes := []string{p.mode}
		if withBeside {
			modes = append(modes, besideMode)
		}
		for _, mode := range modes {
			if cpu := rs.ratios(cpuPerMillion, mode, p.peer); len(cpu) > 0 {
				fmt.Fprintf(&rows, "| %s | %s | %s | %s | %s |\n", rs.Name, mode, p.peer, spread(rs.ratios(p.rate, mode, p.peer)), spread(cpu))
			}
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return "| workload | mode | peer | rate ÷ peer (least to most) | CPU ÷ peer (least to most) |\n|---|---|---|---:|---:|\n" + rows.String()
}
