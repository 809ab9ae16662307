package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The limits that a run must stay within.
const (
	heartbeatBytesLimit = 200  // size of a heartbeat that carries no new offsets
	heartbeatRateLimit  = 1.05 // records per member and heartbeat interval in an idle group, allowing for jitter
	partitionBytesLimit = 250  // bytes of world state per partition
)

// check is one measured value, and whether it is within its limit.
type check struct {
	name string
	text string
	ok   bool
}

// summary returns the last line of the output, and reports whether all checks passed.
func (r *results) summary() (string, bool) {
	ok := true
	parts := []string{"scale:"}
	for _, b := range r.checks() {
		parts = append(parts, b.name+"="+b.text)
		if !b.ok {
			parts[len(parts)-1] += "(missed)"
			ok = false
		}
	}
	return strings.Join(parts, " "), ok
}

func (r *results) checks() []check {
	var checks []check
	add := func(name, format string, value any, ok bool) {
		checks = append(checks, check{name, fmt.Sprintf(format, value), ok})
	}
	for _, name := range slices.Sorted(maps.Keys(r.slowdowns)) {
		add(name+"_to_release", "%.2f", r.slowdowns[name], r.slowdowns[name] <= maxSlowdown)
	}
	for _, a := range r.scriptedGroups {
		if a.members == 10 && a.partitions == 100_000 && a.topics == 1 {
			perPartition := a.world / int64(a.partitions)
			add("bytes_per_key", "%d", perPartition, perPartition < partitionBytesLimit)
		}
	}
	for _, l := range r.loads {
		add(fmt.Sprint("load_bytes_ratio_", l.ranks), "%.2f", l.bytes, l.bytes <= loadBytesLimit)
	}
	for _, o := range r.once {
		add(fmt.Sprint("once_records_per_s_", o.members), "%.0f", o.records, o.records <= onceRecordsLimit)
	}
	if len(r.realGroups) == 0 {
		return checks
	}
	var size, idleRate float64
	var cold, died, graceDeploy, deploy time.Duration
	evictedAlive, stuck := 0, 0
	worst := func(sum *time.Duration, f phaseResult) {
		if f.took < 0 {
			stuck++
		}
		*sum = max(*sum, f.took)
	}
	for _, f := range r.realGroups {
		size = max(size, f.idleRecordBytes())
		idleRate = max(idleRate, f.idleRate())
		worst(&cold, f.cold)
		worst(&died, f.died)
		worst(&graceDeploy, f.graceDeploy)
		worst(&deploy, f.deploy)
		evictedAlive += f.evictedAlive
	}
	add("beat_bytes_idle", "%.0f", size, size < heartbeatBytesLimit)
	add("records_per_member_beat", "%.2f", idleRate, idleRate <= heartbeatRateLimit)
	add("converge_cold", "%v", cold, true)
	add("converge_died", "%v", died, true)
	add("converge_deploy_grace", "%v", graceDeploy, true)
	add("converge_deploy", "%v", deploy, true)
	add("never_converged", "%d", stuck, stuck == 0)
	add("evicted_alive", "%d", evictedAlive, evictedAlive == 0)
	return checks
}

// idleRecordBytes returns the mean size of a record while the group is idle.
func (f *realResult) idleRecordBytes() float64 {
	return float64(f.idle.bytes) / float64(max(1, f.idle.beats+f.idle.records))
}

// idleRate returns how many records of any kind a member writes per heartbeat interval while the group is idle.
func (f *realResult) idleRate() float64 {
	return float64(f.idle.beats+f.idle.records) / float64(f.members) / (f.idle.took.Seconds() / heartbeat.Seconds())
}
