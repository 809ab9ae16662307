package sim

import (
	"math/bits"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// coverageBits is the size of the bitmap into which coverage points are hashed.
const coverageBits = 1 << 18

// Coverage is the set of situations that simulation runs have reached. Each situation is a coverage
// point, of one of two kinds. One is a row of the coverage Table, with roughly how often it occurred.
// The other is an event, combined with what the affected member was doing and with the latest faults.
type Coverage struct {
	bits  [coverageBits / 64]uint64
	Count int
}

// Add adds a coverage point, and reports whether it is new.
func (c *Coverage) Add(point uint32) bool {
	at, bit := point/64, uint64(1)<<(point%64)
	if c.bits[at]&bit != 0 {
		return false
	}
	c.bits[at] |= bit
	c.Count++
	return true
}

// points returns the coverage points in the set.
func (c *Coverage) points() []uint32 {
	list := make([]uint32, 0, c.Count)
	for at, word := range c.bits {
		for ; word != 0; word &= word - 1 {
			list = append(list, uint32(at*64+bits.TrailingZeros64(word)))
		}
	}
	return list
}

// coveragePoint hashes a few small numbers to a position in the bitmap.
func coveragePoint(of ...int) uint32 {
	h := uint64(len(of))
	for _, n := range of {
		h = (h ^ uint64(n)) * 0x9e3779b97f4a7c15
		h ^= h >> 29
	}
	return uint32(h % coverageBits)
}

// These are the stages of a member that coverage distinguishes.
const (
	noAgentStage = iota // the instance belongs to no agent
	deadStage
	frozenStage
	suspendedStage
	noWorldStage // its process has not built a world state
	endedStage
	leavingStage
	leaseExpiredStage
	drainingStage
	stuckStage
	holdingStage
	idleStage
)

// stage returns the current stage of an instance's member.
func (s *simulation) stage(id lease.InstanceID) int {
	a := s.byID[id]
	switch {
	case a == nil:
		return noAgentStage
	case a.p.phase == dead:
		return deadStage
	case a.p.suspended:
		return suspendedStage
	case a.p.frozen:
		return frozenStage
	case a.p.phase != following:
		return noWorldStage
	case a.stopped || a.evicted:
		return endedStage
	case a.leaving:
		return leavingStage
	case a.leaseExpired:
		return leaseExpiredStage
	}
	for _, c := range a.claims {
		switch {
		case c.draining:
			return drainingStage
		case c.stuck:
			return stuckStage
		}
	}
	if len(a.claims) > 0 {
		return holdingStage
	}
	return idleStage
}

// noteFault records a fault. Only the latest two are kept.
func (s *simulation) noteFault(k faultKind) {
	s.latestFaults[1] = s.latestFaults[0]
	s.latestFaults[0] = faultOccurrence{int(k) + 1, s.now}
}

// faultOccurrence is a fault that was injected. kind is its faultKind plus 1, so that 0 means none.
type faultOccurrence struct {
	kind int
	at   time.Duration
}

// recent returns the kind of the latest fault (i = 0) or the one before it (i = 1). It returns 0 if
// that fault is too old to have an effect.
func (s *simulation) recent(i int) int {
	if f := s.latestFaults[i]; s.now-f.at < 3*s.maxTTL {
		return f.kind
	}
	return 0
}

// coverEvent adds coverage points for an event, combined with the member's stage and the latest faults.
func (s *simulation) coverEvent(ev *lease.Event) {
	stage := s.stage(ev.Instance)
	last, before := s.recent(0), s.recent(1)
	s.cover.Add(coveragePoint(last, stage, int(ev.Kind), int(ev.Reason)))
	s.cover.Add(coveragePoint(before, last, stage, int(ev.Kind)))
}

// covered returns all coverage points that the run has reached.
func (s *simulation) covered() []uint32 {
	for row, n := range s.table.Count {
		if n > 0 {
			s.cover.Add(coveragePoint(row, bits.Len64(uint64(n))))
		}
	}
	return s.cover.points()
}
