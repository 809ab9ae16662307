package stalls

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A message that exceeds StallTimeout moves to another member once, in case the worker is at fault.
// If it stalls there too it stays, because every further move could hang another worker.

// Moves holds the offset at which each partition was last released as unfit.
type Moves map[lease.Key]int64

// Marked records a release as unfit. Its offsets are in the events just before the mark.
func (m Moves) Marked(mark *lease.Event, before []lease.Event) {
	for _, e := range slices.Backward(before) {
		if e.Offset != mark.Offset || e.Kind == lease.Marked {
			return
		}
		if e.Kind == lease.Progressed {
			m[e.Key] = e.Next
		}
	}
}

// Skipped records that a skip has moved a partition's offset. That is no progress: the skipped message may
// only have been waiting in a buffer for the one that hangs.
func (m Moves) Skipped(k lease.Key, from, to int64) {
	if at, moved := m[k]; moved && at == from {
		m[k] = to
	}
}

// ClaimFacts describes a claim with an uncommitted message.
type ClaimFacts struct {
	TimedOut  bool // the message has exceeded StallTimeout
	Moved     bool // a member has already given the partition up at this offset
	Successor bool // another member could take the claim
	Draining  bool
	Pinned    bool
	Withdrawn bool // the consumer is releasing its partitions; see watchdog
}

// GivesUp reports whether the claim is released as unfit.
func (f ClaimFacts) GivesUp() bool { return f.TimedOut && !f.Moved && f.Successor }

// Pins reports whether the claim is kept out of ordinary handovers. A pin costs a Join record, so a
// message that is merely on its second attempt gets one only when a handover begins.
func (f ClaimFacts) Pins() bool {
	if f.Moved {
		return f.TimedOut || f.Draining || f.Pinned || f.Withdrawn
	}
	return f.TimedOut && f.Withdrawn && !f.Successor
}

// Deciding returns the partition of a claim that decides what happens to it, or nil if none is stalled
// or on its second attempt. It sets TimedOut and Moved.
func Deciding(parts []*Partition, movedAt Moves) (found *Partition, f ClaimFacts) {
	for _, p := range parts {
		timedOut := p.stalledSince.Load() > 0 && p.at == p.Owner.Deliveries().Oldest
		at, moved := movedAt[p.Key]
		if moved = moved && at == p.Buffer.Position(); moved {
			d := p.Owner.Deliveries()
			moved = d.Held > 0 && (timedOut || d.Oldest == at)
		}
		if moved && timedOut {
			return p, ClaimFacts{TimedOut: true, Moved: true}
		}
		if (moved || timedOut) && !f.TimedOut {
			found, f = p, ClaimFacts{TimedOut: timedOut, Moved: moved}
		}
	}
	return found, f
}

// Timeout describes the message of p that has timed out.
func (m *Monitor) Timeout(p *Partition, outcome string, now time.Duration) Stall {
	return m.stall(p, "%s: offset %d is still uncommitted after %v%s; %s",
		p, p.at, p.StalledFor(now).Round(time.Millisecond), m.aboutLastTaken(now), outcome)
}

// ReportKept says, from time to time, why p stays with this member although its message has timed out.
func (m *Monitor) ReportKept(p *Partition, f ClaimFacts, now time.Duration) {
	if f.Draining || now < p.quietUntil && f.Moved == p.warnedMoved {
		return
	}
	outcome := "no other member can take it, so the partition stays here"
	if f.Moved {
		outcome = "another member already stalled at this offset, so the partition stays here; fix the handler, or ask marshal why whether to skip a message"
	}
	p.quietUntil, p.warnedMoved = now+problems.ReportEvery, f.Moved
	m.host.Stalled(p, m.Timeout(p, outcome, now))
}
