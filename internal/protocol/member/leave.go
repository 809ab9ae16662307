package member

import (
	"maps"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// leaveRequest is a request to leave the group.
type leaveRequest struct {
	active  bool
	keep    bool          // park instead of ending
	grace   time.Duration // how long to stay parked
	abandon bool          // do not wait for drains
	seq     uint64        // the seq of our Leave, until it is resolved
}

// Leave ends the instance. It first drains and hands over all keys, and then writes a Leave.
//
// With keep, it parks the instance instead: nothing is handed over, and the keys stay reserved for
// grace. The Leave then waits for no drain, and has the positions reported so far. Keys that are
// being read still get a Drain, so that delivery stops.
func (m *Member) Leave(keep bool, grace time.Duration, now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	if !m.leaving.active {
		m.leaving = leaveRequest{active: true, keep: keep, grace: min(max(grace, 0), lease.MaxGrace)}
		m.challenge = challenge{}
		m.claims.stale = true
	}
	if m.own.seq == 0 {
		m.finishLeaving() // nothing has been written yet
	}
	return m.advance(now)
}

// Abandon writes the Leave immediately, with the offsets known so far, instead of waiting for
// drains. A member whose first Join has not been read back holds nothing, and simply ends.
func (m *Member) Abandon(now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	m.leaving.active, m.leaving.abandon = true, true
	m.claims.stale = true
	if m.stage == joining {
		m.end("abandoned")
	}
	return m.advance(now)
}

// readyToLeave reports whether a Leave has been requested and can be written now.
func (m *Member) readyToLeave() bool {
	l := &m.leaving
	switch {
	case !l.active, l.seq != 0:
		return false
	case !l.abandon && m.refreshAt() != Never: // no other member may be left to write the snapshot
		return false
	case l.keep, l.abandon:
		return true
	}
	return len(m.claims.byKey) == 0 // every held key has a claim by now, if only to be released
}

func (m *Member) leaveDue() time.Duration {
	if !m.readyToLeave() {
		return Never
	}
	return max(m.now, m.pending.retryAt)
}

// leaveIfDue writes the Leave if it is due.
func (m *Member) leaveIfDue(now Now) {
	if m.now >= m.leaveDue() {
		m.leaving.seq = m.writeLeave(now)
	}
}

// writeLeave writes a Leave with the next offsets of our remaining claims, and returns its seq.
// Offsets that do not fit are written before it: in Releases if the keys are to be freed, or in
// heartbeats if they are to be parked.
func (m *Member) writeLeave(now Now) uint64 {
	var list []lease.ReleasedKey
	for _, k := range slices.SortedFunc(maps.Keys(m.claims.byKey), lease.CompareKeys) {
		if c := m.claims.byKey[k]; !c.lost {
			if r := m.releasedKey(k, c); len(r.Partitions) > 0 {
				list = append(list, r)
			}
		}
	}
	parts := split(list, m.own.maxSize, sizeOf)
	rec := lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: m.leaving.keep, Grace: m.leaving.grace}}
	switch n := len(parts); {
	case n == 1:
		rec.Release.Keys = parts[0]
	case n > 1 && m.leaving.keep:
		m.writeHeartbeat(m.pendingProgress(), true, now)
	case n > 1:
		for _, part := range parts[:n-1] {
			m.write(lease.Record{Kind: lease.KindRelease, Release: lease.Release{Keys: part}}, now)
		}
		rec.Release.Keys = parts[n-1]
	}
	return m.write(rec, now)
}

func (m *Member) resolveLeave(r resolution) {
	if r.of(m.leaving.seq) == noEffect {
		m.leaving.seq = 0
	}
}

// finishLeaving ends a member that has left as requested.
func (m *Member) finishLeaving() {
	for _, k := range slices.SortedFunc(maps.Keys(m.claims.byKey), lease.CompareKeys) {
		if c := m.claims.byKey[k]; !c.lost {
			m.finish(k, c)
		}
	}
	m.out.Left = true
	m.close()
}

// end ends the member and stops all its claims.
func (m *Member) end(reason string) {
	for _, k := range slices.SortedFunc(maps.Keys(m.claims.byKey), lease.CompareKeys) {
		m.stop(k, m.claims.byKey[k], reason)
	}
	m.out.Ended = true
	m.close()
}

// close discards the member's state. Every later call returns an Output with nothing to do.
func (m *Member) close() {
	m.shared.Log.Disown(m.cfg.Instance)
	out := m.out
	*m = Member{cfg: m.cfg, shared: m.shared, now: m.now, stage: ended, out: out}
}
