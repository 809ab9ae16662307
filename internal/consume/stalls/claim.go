package stalls

import (
	"cmp"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A message that exceeds StallTimeout moves to another member once, in case the worker is at fault.
// If it stalls there too it stays, because every further move could hang another worker.

// Moves holds each partition's last release as unfit.
type Moves map[lease.Key]Move

// Move is a release as unfit.
type Move struct {
	Offset int64
	At     time.Duration // Mono when it was read
	Single bool          // its author had one message in flight, so no later one can have hung it
}

// Marked records a release as unfit. Its offsets are in the events just before the mark.
func (m Moves) Marked(w *lease.World, mark *lease.Event, before []lease.Event, now time.Duration) {
	author := w.Instance(mark.Instance)
	for _, e := range slices.Backward(before) {
		if e.Offset != mark.Offset || e.Kind == lease.Marked {
			return
		}
		if e.Kind == lease.Progressed {
			m[e.Key] = Move{Offset: e.Next, At: now, Single: author != nil && author.Load.InFlight == 1}
		}
	}
}

// Skipped records that a skip has moved a partition's offset. That is no progress: the skipped message may
// only have been waiting in a buffer for the one that hangs.
func (m Moves) Skipped(k lease.Key, from, to int64) {
	if move, moved := m[k]; moved && move.Offset == from {
		move.Offset = to
		m[k] = move
	}
}

// ClaimFacts describes a claim with an uncommitted message.
type ClaimFacts struct {
	TimedOut  bool // the message has exceeded StallTimeout
	Moved     bool // it is on its second attempt; see secondAttempt
	Successor bool // another member could take the claim
	Draining  bool
	Undrained bool // a drain has waited for it in vain
	Withdrawn bool // the consumer is releasing its partitions; see watchdog
}

// GivesUp reports whether the claim is released as unfit.
func (f ClaimFacts) GivesUp() bool { return f.TimedOut && !f.Moved && f.Successor }

// Pins reports whether the claim is kept out of ordinary handovers. A pin costs a Join record, so a
// message that is merely on its second attempt gets one only when a handover would pass it on.
func (f ClaimFacts) Pins() bool {
	if f.Moved {
		return f.TimedOut || f.Undrained || f.Withdrawn
	}
	return f.TimedOut && f.Withdrawn && !f.Successor
}

// secondAttempt follows a partition that another member has given up. That member may have held good messages
// in a buffer, so the one that hung it can lie beyond the committed offset. But it was in the partition at the move,
// and within what that member could read in one StallTimeout.
type secondAttempt struct {
	begun     bool
	end       int64 // the partition's end offset as first seen, or 0
	undrained bool  // a drain has waited in vain for the offset that follows
	offset    int64
}

// isSecondAttempt reports whether the oldest message in flight may already have hung the member that made the move.
func (m *Monitor) isSecondAttempt(p *Partition, move Move, timedOut bool) bool {
	a, status := &p.second, p.Buffer.Status()
	unchanged := status.Position == move.Offset
	if a.begun = a.begun || unchanged || p.Start == move.Offset; a.begun {
		a.end = cmp.Or(a.end, max(status.End, 0))
	}
	if !unchanged && status.Position >= a.end {
		return false
	}
	switch d := p.Owner.Deliveries(); {
	case d.Held == 0:
		return false
	case unchanged:
		return timedOut || d.Oldest == move.Offset
	case timedOut && move.Single: // a new stall; until its timeout, a handover still must not pass it on
		return false
	default: // Run has no buffer
		return !d.Calls && d.Since-move.At < m.config.StallTimeout
	}
}

// outlastedDrain reports whether the oldest message in flight was also the oldest when a drain ran out of time.
func (p *Partition) outlastedDrain(drainOver bool) bool {
	a, oldest := &p.second, p.Owner.Deliveries().Oldest
	a.undrained, a.offset = drainOver || a.undrained && a.offset == oldest, oldest
	return a.undrained
}

// Deciding returns the partition of a claim that decides what happens to it, or nil if none is stalled
// or on its second attempt. It sets TimedOut, Moved and Undrained. drainOver says that the claim's drain
// has run out of time.
func (m *Monitor) Deciding(parts []*Partition, moves Moves, drainOver bool) (found *Partition, f ClaimFacts) {
	for _, p := range parts {
		timedOut := p.stalledSince.Load() > 0 && p.at == p.Owner.Deliveries().Oldest
		move, moved := moves[p.Key]
		moved = moved && m.isSecondAttempt(p, move, timedOut)
		if moved && timedOut {
			return p, ClaimFacts{TimedOut: true, Moved: true}
		}
		undrained := moved && p.outlastedDrain(drainOver)
		if !f.TimedOut && (timedOut || moved && !f.Undrained) {
			found, f = p, ClaimFacts{TimedOut: timedOut, Moved: moved, Undrained: undrained}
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
		outcome = "another member already stalled at or shortly before this offset, so the partition stays here; fix the handler, or ask marshal why whether to skip a message"
	}
	p.quietUntil, p.warnedMoved = now+problems.ReportEvery, f.Moved
	m.host.Stalled(p, m.Timeout(p, outcome, now))
}
