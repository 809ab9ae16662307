package extension

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestLoadMeterNoticesASlowMembersRecoveryInItsFirstSample(t *testing.T) {
	costAfterRecovery := func(previous time.Duration) time.Duration {
		var r LoadReading
		m := NewLoadMeter(r, LoadFigure{Cost: int64(previous)})
		r.Cost.Add(3*time.Second, true)
		var f LoadFigure
		for range 3 {
			for range minCostCalls {
				r.Cost.Add(200*time.Millisecond, true)
			}
			if f = m.Measure(r); f.Cost > 0 {
				break
			}
		}
		return time.Duration(f.Cost)
	}
	assert.Equal(t, 200*time.Millisecond, costAfterRecovery(210*time.Millisecond))
	assert.Zero(t, costAfterRecovery(400*time.Millisecond), "slow calls are part of this partition's cost")
}

func TestMalformedSlowMemberTrialsInASnapshotAreIgnored(t *testing.T) {
	g := newLoadGroup()
	g.report(1, rateReport(1))
	restore := func(figures string, id lease.InstanceID, phase, doublings int64) map[lease.InstanceID]trial {
		section := appendUints(appendBytes(nil, id[:]), phase, 0, doublings)
		return Restore(g.w, figures+string(appendBytes([]byte{sectionTrials}, section))).load.trials
	}
	member := lease.InstanceID{1}
	assert.Len(t, restore(g.Checkpoint(), member, int64(OnTrial), maxDoublings), 1)
	assert.Empty(t, restore("", member, int64(OnTrial), 0), "no figures")
	assert.Empty(t, restore(g.Checkpoint(), lease.InstanceID{9}, int64(OnTrial), 0), "unknown member")
	assert.Empty(t, restore(g.Checkpoint(), member, int64(AfterTrial)+1, 0), "unknown phase")
	assert.Empty(t, restore(g.Checkpoint(), member, int64(OnTrial), 64), "the wait would overflow")
}
