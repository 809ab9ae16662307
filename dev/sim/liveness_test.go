package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// runWithoutFaults runs a simulation with no random faults. It calls the given function at the moment
// when faults would normally end.
func runWithoutFaults(seed uint64, after func(s *simulation)) *simulation {
	s := newSimulation(Config{Schedule: Schedule{Seed: seed}.with(members, 3).with(keys, 8).with(numFaults, 0).with(ttlMillis, 1000)})
	s.setUp()
	s.at(s.period+time.Millisecond, func() { after(s) })
	for s.violation == nil && !s.settled {
		e, ok := s.queue.pop()
		if !ok {
			break
		}
		s.now = e.at
		e.fn()
	}
	return s
}

// The test freezes a process after the faults have ended. Its partitions pass to the others, but the
// process itself never recovers. The simulator must report a liveness violation (invariant L1) as soon
// as the time allowed for recovery has passed.
func TestLivenessCheckFailsOnTimeIfAProcessStaysFrozen(t *testing.T) {
	s := runWithoutFaults(1, func(s *simulation) {
		p := s.alive()[0]
		p.freeze(time.Hour, false)
		p.markFaultyUntil(s.now + time.Hour)
	})
	require.NotNil(t, s.violation)
	assert.Equal(t, "L1", s.violation.Invariant, "%s", s.violation)
	assert.Greater(t, s.violation.At, s.faultsEndedAt+s.live.OwnedBound)
	assert.LessOrEqual(t, s.violation.At, s.faultsEndedAt+s.live.OwnedBound+2*s.checkInterval())
	assert.Less(t, s.live.OwnedBound, time.Minute)
}

// The test makes a member of a settled group hand over a partition, as if it had computed a different
// assignment from the others.
func TestLivenessCheckDetectsAnUnneededHandover(t *testing.T) {
	s := runWithoutFaults(1, func(s *simulation) {
		s.after(s.ttl, func() {
			for k, l := range s.ref.world.Leases() {
				from := s.byID[l.Instance]
				for _, to := range s.agents {
					if to != from {
						s.uid++
						rec := lease.Record{
							Kind: lease.KindRelease, Version: lease.WireVersion, Instance: from.id, Seq: s.ref.world.Instance(from.id).Seq + 1,
							Release: lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: l.Epoch}}, Successor: to.id},
						}
						s.append(&rec, uidBytes(s.uid), s.uid, true, origin{by: from, readTo: s.ref.world.Last()})
						return
					}
				}
			}
		})
	})
	require.NotNil(t, s.violation)
	assert.Equal(t, "L2", s.violation.Invariant, "%s", s.violation)
	assert.Contains(t, s.violation.Text, "partitions were moved, but the assignments required")
}

// Each of these must raise the time bounds: a longer TTL, a longer drain timeout, a pending change of
// subscriptions, and a process without a world state.
func TestLivenessTimeLimitsGrowWithTTLDrainTimeoutAndPendingWork(t *testing.T) {
	bounds := func(change func(s *simulation)) (time.Duration, time.Duration) {
		s := newSimulation(Config{Schedule: Schedule{Seed: 3}.with(members, 3).with(numFaults, 0).with(ttlMillis, 2000)})
		s.setUp()
		change(s)
		return s.bounds()
	}
	owned, balanced := bounds(func(*simulation) {})
	assert.Greater(t, balanced, owned)
	for name, change := range map[string]func(s *simulation){
		"ttl":                         func(s *simulation) { s.maxTTL += time.Second },
		"drain":                       func(s *simulation) { s.drainTimeout += time.Second },
		"pending subscription change": func(s *simulation) { s.expectAppChangeBy(s.now + time.Minute) },
		"no world state":              func(s *simulation) { s.procs[0].phase, s.log.start = awaitingBase, 5 },
	} {
		o, b := bounds(change)
		assert.GreaterOrEqual(t, o, owned+time.Second, name)
		assert.GreaterOrEqual(t, b, balanced+time.Second, name)
	}
}
