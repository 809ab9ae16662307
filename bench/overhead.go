package main

import (
	"fmt"
	"slices"
	"strings"
)

// pairing is one of Marshal's modes and the mode that it is compared with.
type pairing struct {
	mode, peer string
	rate       func(result) float64
}

var (
	workerPairing = pairing{workerMode, workerPeerMode, handlerRate}
	runPairing    = pairing{"marshal-run", "franz-pool", handlerRate}
	callPairing   = pairing{"marshal-run", untrackedMode, handlerRate}
	oncePairing   = pairing{"marshal-once", "franz-transact", rate}
)

// overheadWorkloads are those that depend most on what the library itself spends on a message.
var overheadWorkloads = map[string]pairing{
	"worker_noop": workerPairing, "worker_done": workerPairing, "worker_10ms": workerPairing,
	"run_noop": runPairing, "run_noop_zipf": runPairing, "run_noop_100k": runPairing,
	"run_2us": runPairing, "run_20us": runPairing, "run_10ms": runPairing,
	"calls_250": callPairing, "calls_1000": callPairing, "calls_5000": callPairing, "calls_20000": callPairing,
	"once_noop": oncePairing, "once_noop_128": oncePairing,
	"backlog_pool": {"marshal-channel", "franz-group", handlerRate},
	"1k":           {"marshal-batches", "franz-group", rate},
}

// besideWorkloads are also run by the program that -beside names, but are not in the published table.
var besideWorkloads = map[string]pairing{
	"batch_noop":   {"marshal-run-batch", "franz-group", handlerRate},
	"batch_20ms":   {"marshal-run-batch", "franz-writers", handlerRate},
	"once_10ms":    {"marshal-emit", "marshal-once", handlerRate},
	"emit_zstd":    {"marshal-zstd", "franz-zstd", rate},
	"distant_once": {"marshal-once", "franz-transact", dataRate},
	"distant_emit": {"marshal-emit", "franz-emit", dataRate},
}

// pairing returns the workload's pairing, and reports whether it has one.
func (c content) pairing() (pairing, bool) {
	if p, ok := besideWorkloads[c.Name]; ok {
		return p, true
	}
	p, ok := overheadWorkloads[c.Name]
	return p, ok
}

// besideMode is Marshal's mode of a pairing, run by the program that -beside names.
const besideMode = "marshal-beside"

// modesOfRound returns the modes in the order in which they read. Each begins a round in turn.
func (c content) modesOfRound(round int) []string {
	modes := c.Modes
	if _, ok := c.pairing(); ok && *beside != "" {
		modes = append(slices.Clone(modes), besideMode)
	}
	first := round % len(modes)
	return slices.Concat(modes[first:], modes[:first])
}

// overheadTable has the ratios to franz-go of each overhead workload. It is empty if none was measured.
// withBeside adds besideWorkloads, the other commit's ratios, and the ratios to that commit.
func overheadTable(all []readings, withBeside bool) string {
	var rows strings.Builder
	for _, rs := range all {
		p := overheadWorkloads[rs.Name]
		pairs := [][2]string{{p.mode, p.peer}}
		if withBeside {
			p, _ = rs.pairing()
			pairs = [][2]string{{p.mode, p.peer}, {besideMode, p.peer}, {p.mode, besideMode}}
		}
		for _, pair := range pairs {
			mode, peer := pair[0], pair[1]
			if cpu := rs.ratios(cpuPerMillion, mode, peer); len(cpu) > 0 {
				fmt.Fprintf(&rows, "| %s | %s | %s | %s | %s |\n", rs.Name, mode, peer, spread(rs.ratios(p.rate, mode, peer)), spread(cpu))
			}
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return "| workload | mode | peer | rate ÷ peer (least to most) | CPU ÷ peer (least to most) |\n|---|---|---|---:|---:|\n" + rows.String()
}
