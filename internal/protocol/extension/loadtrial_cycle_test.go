package extension

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A trial gives work to a member that was found to be slow, to measure whether it has recovered.
func TestSlowMemberTrialMovesThroughItsPhases(t *testing.T) {
	const now = 1000
	ago := func(phase TrialPhase, ticks, doublings int64) trial { return trial{phase, now - ticks, doublings} }
	var none trialEvidence
	measurable, measuring, measured := trialEvidence{measurable: true}, trialEvidence{measuring: true}, trialEvidence{measured: true}
	for name, c := range map[string]struct {
		from     trial
		slow     bool
		evidence trialEvidence
		want     trial
	}{
		"slow without work": {ago(NoTrial, 1, 2), true, none, ago(AwaitingTrial, 0, 2)},
		"slow with work":    {ago(NoTrial, 14, 2), true, measurable, ago(NoTrial, 14, 2)},
		"the backoff shrinks while the member is not slow": {ago(AfterTrial, 15, 2), false, none, ago(NoTrial, 0, 1)},
		"still waiting":          {ago(AwaitingTrial, 23, 2), true, none, ago(AwaitingTrial, 23, 2)},
		"the wait is over":       {ago(AwaitingTrial, 24, 2), true, none, ago(OnTrial, 0, 2)},
		"recovered meanwhile":    {ago(AwaitingTrial, 24, 2), false, none, ago(NoTrial, 0, 2)},
		"no traffic yet":         {ago(OnTrial, 75, 2), true, none, ago(OnTrial, 0, 2)},
		"still measuring":        {ago(OnTrial, 74, 2), true, measuring, ago(OnTrial, 74, 2)},
		"measuring for too long": {ago(OnTrial, 75, 2), true, measuring, ago(AfterTrial, 0, 3)},
		"measured":               {ago(OnTrial, 1, 5), true, measured, ago(AfterTrial, 0, 5)},
		"no longer slow":         {ago(OnTrial, 1, 2), false, none, ago(AfterTrial, 0, 3)},
	} {
		assert.Equal(t, c.want, c.from.next(now, c.slow, c.evidence), name)
	}
}

func TestSlowMemberTrialMeasuresOnlyUnpausedPartitionsWithTraffic(t *testing.T) {
	member, previous := lease.InstanceID{1}, lease.InstanceID{2}
	evidence := func(f LoadFigure, timedBy lease.InstanceID, measured ...lease.InstanceID) trialEvidence {
		table := loadTable{topics: map[string]loadEntries{"t": {
			{LoadFigure: f, TimedBy: timedBy, reportedBy: member},
			{Rate: 1, reportedBy: member},
		}}}
		return table.trialEvidence(measured)[member]
	}
	assert.Zero(t, evidence(LoadFigure{Rate: 249, Cost: 1}, member))
	assert.Equal(t, trialEvidence{measurable: true}, evidence(LoadFigure{Rate: 250}, previous))
	assert.Equal(t, trialEvidence{measuring: true}, evidence(LoadFigure{Rate: 1, Cost: 1}, previous))
	assert.Equal(t, trialEvidence{measured: true}, evidence(LoadFigure{}, member, member))
	assert.Zero(t, evidence(LoadFigure{Cost: 1}, previous), "no traffic")
	assert.Zero(t, evidence(LoadFigure{Rate: 250, Cost: 1, Paused: true}, previous))
}

// A trial gives work to a slow member, to measure whether it has recovered. A snapshot by a member of
// an old release ends the trial.
func TestSlowMemberRecoveryTrialAdvancesWithLoadReports(t *testing.T) {
	const fast, slow, level4 = 1, 2, 3
	g := &group{world: lease.NewWorld(lease.TopicID{}), seq: map[byte]uint64{}}
	g.join(fast, "fast", 5)
	g.join(slow, "slow", 5)
	g.join(level4, "old", 4)
	g.claim(fast, partitionOfT(0))
	g.claim(slow, partitionOfT(1))
	require.False(t, SupportsTrials(g.world, lease.InstanceID{9}))
	// phasesAfter writes load reports for some ticks, with the given handler cost on the slow member.
	// It returns the trial phases of both members.
	phasesAfter := func(ticks int, cost time.Duration) []TrialPhase {
		for range ticks {
			for p, cost := range []time.Duration{time.Millisecond, cost} {
				report := EncodeLoad([]PartitionLoad{{partitionOfT(int32(p)), LoadFigure{Rate: 100, Cost: int64(cost)}}})
				g.write(fast+byte(p), lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: report}})
			}
		}
		return []TrialPhase{g.Trial(lease.InstanceID{fast}), g.Trial(lease.InstanceID{slow})}
	}
	assert.Equal(t, []TrialPhase{NoTrial, AwaitingTrial}, phasesAfter(3, time.Second/100))
	assert.Equal(t, []TrialPhase{NoTrial, OnTrial}, phasesAfter(6, time.Second/100))

	g.announceSnapshot(fast)
	require.Len(t, g.load.trials, 1)
	restored := Restore(g.world, g.Checkpoint())
	assert.Equal(t, g.load.trials, restored.load.trials)
	g.announceSnapshot(level4)
	assert.Empty(t, g.load.trials)
	assert.NotEqual(t, restored.Version(), g.Version())

	g.State = restored
	assert.Equal(t, []TrialPhase{NoTrial, AfterTrial}, phasesAfter(2, time.Millisecond))
	phasesAfter(16, time.Millisecond)
	assert.Empty(t, g.load.trials)
}

func TestLoadMeterNeedsEnoughCallsToConfirmThePreviousOwnersHandlerTime(t *testing.T) {
	calls := func(sum HandlerCost, n int, took time.Duration) HandlerCost {
		for range n {
			sum.Add(took, true)
		}
		return sum
	}
	const ms = time.Millisecond
	first := LoadReading{Cost: calls(HandlerCost{}, 10, time.Second)}
	_, ok := NewLoadMeter(first, LoadFigure{}).matchesPreviousOwner(calls(first.Cost, 8, ms))
	assert.False(t, ok)

	m := NewLoadMeter(first, LoadFigure{Cost: int64(ms)})
	_, ok = m.matchesPreviousOwner(calls(first.Cost, 7, ms))
	assert.False(t, ok)
	_, ok = m.matchesPreviousOwner(calls(first.Cost, 8, ms))
	assert.True(t, ok, "the first seven calls must still count towards the sample")
	_, ok = m.matchesPreviousOwner(calls(first.Cost, 9, ms))
	assert.False(t, ok, "the first eight calls must not be counted again")
}
