package extension

import (
	"bytes"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A member's speed is measured on the messages that it handles, and a slow member is assigned few
// or none. Its figure would therefore outlast its cause. A trial breaks that circle: the member is
// assigned one partition until it has measured that partition's cost.
//
// Trials belong to feature level 5. Nothing else in the load table depends on them, so members of
// level 4 derive the same figures.
const (
	firstWaitTicks = 6  // before the first trial; each recent trial doubles the wait
	maxDoublings   = 5  // the longest wait is 13 minutes at the default heartbeat interval
	maxTrialTicks  = 75 // a trial that yields no cost ends after this long

	// MeasurableRate is the LoadFigure.Rate from which a change in cost shows in about a minute.
	MeasurableRate = 250
)

// sectionTrials holds, for each member with a trial record, its length-prefixed instance ID and
// three varints: phase, since and doublings.
const sectionTrials = 11

// TrialPhase says how far a member is in the cycle of trials. It is fixed for a round.
type TrialPhase int64

// The phases of the cycle, in order.
const (
	NoTrial       TrialPhase = iota // the member has measurable work, or no other member is faster
	AwaitingTrial                   // it is slow, and has too little work to show that it has recovered
	OnTrial                         // it is to be assigned a partition, whatever its speed
	AfterTrial                      // its trial ended less than recentTicks ago
)

type trial struct {
	phase     TrialPhase
	since     int64 // the tick from which the phase is timed
	doublings int64 // of the wait; one is forgotten for each recentTicks that need no trial
}

// Trial returns a member's phase in this round.
func (s *State) Trial(id lease.InstanceID) TrialPhase { return s.load.trials[id].phase }

// trialEvidence is what the partitions that a member reports show about it.
type trialEvidence struct {
	measurable bool // one of them has MeasurableRate
	measuring  bool // it has not yet measured the cost of one that has traffic
	measured   bool // it has just measured one for the first time
}

// advanceTrials moves each member through the cycle at the start of a round. measured lists the
// members that have just reported their first cost of a partition.
func (t *loadTable) advanceTrials(measured []lease.InstanceID) {
	fastest, slowest := int64(maxSlowness), int64(0)
	for _, m := range t.members {
		fastest, slowest = min(fastest, m.relative), max(slowest, m.relative)
	}
	if fastest == slowest && len(t.trials) == 0 {
		return
	}
	evidence := t.trialEvidence(measured)
	for id, m := range t.members {
		if next := t.trials[id].next(t.tick, m.relative > fastest, evidence[id]); next.phase == NoTrial && next.doublings == 0 {
			delete(t.trials, id)
		} else {
			t.trials[id] = next
		}
	}
}

func (t *loadTable) trialEvidence(measured []lease.InstanceID) map[lease.InstanceID]trialEvidence {
	evidence := make(map[lease.InstanceID]trialEvidence, len(t.members))
	for _, id := range measured {
		evidence[id] = trialEvidence{measured: true}
	}
	for _, partitions := range t.topics {
		for _, e := range partitions.all {
			if e.Rate == 0 || e.Paused {
				continue
			}
			of := evidence[e.reportedBy]
			of.measurable = of.measurable || e.Rate >= MeasurableRate
			of.measuring = of.measuring || e.Cost > 0 && e.TimedBy != e.reportedBy
			evidence[e.reportedBy] = of
		}
	}
	return evidence
}

// next returns the record for the round that starts at tick.
func (t trial) next(tick int64, slow bool, e trialEvidence) trial {
	needsTrial, elapsed := slow && !e.measurable, tick-t.since
	switch t.phase {
	case AwaitingTrial:
		if !needsTrial {
			return trial{NoTrial, tick, t.doublings}
		} else if elapsed >= firstWaitTicks<<t.doublings {
			return trial{OnTrial, tick, t.doublings}
		}
	case OnTrial:
		if !slow || e.measured || e.measuring && elapsed >= maxTrialTicks {
			return trial{AfterTrial, tick, min(t.doublings+1, maxDoublings)}
		} else if !e.measuring { // the trial has not begun, for example because there is no traffic
			return trial{OnTrial, tick, t.doublings}
		}
	default:
		if needsTrial {
			return trial{AwaitingTrial, tick, t.doublings}
		} else if elapsed >= recentTicks {
			return trial{NoTrial, tick, max(t.doublings-1, 0)}
		}
	}
	return t
}

func (t *loadTable) trialSection() (b []byte) {
	for _, id := range slices.SortedFunc(maps.Keys(t.trials), func(a, b lease.InstanceID) int { return bytes.Compare(a[:], b[:]) }) {
		b = appendUints(appendBytes(b, id[:]), int64(t.trials[id].phase), t.trials[id].since, t.trials[id].doublings)
	}
	return b
}

// restoreTrials reads the section that follows sectionLoad.
func (t *loadTable) restoreTrials(r *reader) {
	for len(r.rest) > 0 {
		var id lease.InstanceID
		copy(id[:], r.bytes())
		record := trial{TrialPhase(r.int64(int64(AfterTrial))), r.int64(1 << 62), r.int64(maxDoublings)}
		if t.members[id] != nil {
			t.trials[id] = record
		}
	}
}
