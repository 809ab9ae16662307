package testutil

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Verdict is the result of [Judge].
type Verdict struct {
	Produced    int64 // messages written
	Delivered   int64 // messages delivered at least once
	Lost        int64 // messages never delivered, or left unfinished and then skipped
	Unknown     int64 // offsets delivered but never produced
	Overlaps    int   // pairs of claims that provably received messages at the same time
	Regressions int   // violations of offset or token order, and redeliveries without cause
	Excused     int   // pairs of claims whose overlap a Loss permits
	Duplicates  int64 // redeliveries

	Handovers []Handover  // planned changes of owner, oldest first
	Failovers []Failover  // changes of owner after a kill, oldest first
	Repeats   []Duplicate // the redeliveries, with their causes
	Findings  []Finding   // every violation
}

// Handover is a planned move of a partition to another process. A move does not count as a handover
// if the old owner was killed or frozen, or if both processes have the same client ID.
type Handover struct {
	Place
	From, To string        // the process names of the old and the new owner
	At       int64         // when the new owner received its first message
	Took     time.Duration // from the old owner's last message to the new owner's first
}

// Failover is the move of a partition whose owner was killed.
type Failover struct {
	Place
	From, To string        // the process names of the old and the new owner
	Restart  bool          // the new owner has the same client ID as the old one
	At       int64         // when the new owner received its first message
	Took     time.Duration // from the kill to the new owner's first message
}

// Duplicate is a range of redelivered messages.
type Duplicate struct {
	Place
	Offsets  Span
	From, To string // the processes that received the messages before and again
	Cause    Cause
}

// Cause is the reason for a redelivery.
type Cause string

// The causes of a redelivery.
const (
	// AfterKill means that the previous owner was killed.
	AfterKill Cause = "its process was killed"
	// AfterFreeze means that the previous owner was frozen or disconnected.
	AfterFreeze Cause = "its process was frozen"
	// AfterLoss means that the coordination topic lost records; see [Loss].
	AfterLoss Cause = "the brokers lost records"
	// NotFinished means that the previous owner had not finished the messages, or that its commit
	// failed because the claim had ended.
	NotFinished Cause = "they were not finished"
	// AboveOne means that the messages were finished, but an earlier message was not. A committed
	// offset cannot cover such messages.
	AboveOne Cause = "they lay above one that was not finished"
	// NoCause means that nothing explains the redelivery. Judge reports it as a regression.
	NoCause Cause = "no cause"
)

// Finding is one violation that [Judge] or [Linearize] found.
type Finding struct {
	Place
	Kind string // "lost", "unknown", "overlap", "regression" or "not linearizable"
	Text string // a description of the violation
}

// String returns the kind, the partition and the description on one line.
func (f Finding) String() string { return fmt.Sprintf("%s %v: %s", f.Kind, f.Place, f.Text) }

// Err returns an error that lists the violations, or nil if there are none. It also returns an
// error if nothing was produced or delivered, because such a run proves nothing.
func (v *Verdict) Err() error {
	var errs []error
	if v.Produced == 0 {
		errs = append(errs, errors.New("nothing was produced"))
	}
	if v.Delivered == 0 {
		errs = append(errs, errors.New("nothing was delivered"))
	}
	for _, f := range v.Findings {
		errs = append(errs, errors.New(f.String()))
	}
	return errors.Join(errs...)
}

// Line returns a one-line summary of name=value pairs. Durations are in milliseconds, and are 0 if
// there was no handover or failover to measure. The value of failover_ms comes from
// [Verdict.LongestFailover].
func (v *Verdict) Line() string {
	p50, longest := v.HandoverTimes()
	return fmt.Sprintf("produced=%d delivered=%d lost=%d overlaps=%d regressions=%d duplicates=%d handovers=%d"+
		" handover_p50_ms=%.1f handover_max_ms=%.1f failover_ms=%.0f",
		v.Produced, v.Delivered, v.Lost, v.Overlaps, v.Regressions, v.Duplicates, len(v.Handovers),
		ms(p50), ms(longest), ms(v.LongestFailover()))
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// HandoverTimes returns the median and the longest duration of the handovers.
func (v *Verdict) HandoverTimes() (p50, longest time.Duration) {
	if len(v.Handovers) == 0 {
		return 0, 0
	}
	took := make([]time.Duration, len(v.Handovers))
	for i, h := range v.Handovers {
		took[i] = h.Took
	}
	slices.Sort(took)
	return took[(len(took)-1)/2], took[len(took)-1]
}

// LongestFailover returns the duration of the longest failover to a different client ID.
func (v *Verdict) LongestFailover() time.Duration {
	var longest time.Duration
	for _, f := range v.Failovers {
		if !f.Restart {
			longest = max(longest, f.Took)
		}
	}
	return longest
}
