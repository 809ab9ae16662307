package sim

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// injectRestart restarts all processes, either at once or one after another.
func (s *simulation) injectRestart(k faultKind) bool {
	ps := s.alive()
	if len(ps) < 2 {
		return false
	}
	if k == massRestartFault {
		for _, p := range ps {
			p.crash()
			s.after(s.between(0, s.ttl/10), p.startAgain)
		}
		return true
	}
	s.restartInTurn(ps, s.rng.IntN(3))
	return true
}

// restartInTurn does a rolling restart of the processes. The argument way says how each one stops: it
// leaves (0), leaves but keeps its partitions reserved (1), or crashes (2). The next one restarts once
// the previous one is ready again.
func (s *simulation) restartInTurn(ps []*process, way int) {
	for len(ps) > 0 && (ps[0].phase != following || ps[0].frozen) {
		ps = ps[1:]
	}
	if s.faultsEnded {
		return
	}
	if len(ps) == 0 {
		s.table.branch(rollingRestartBranch)
		return
	}
	p := ps[0]
	switch way {
	case 0:
		p.leaveAll(false, 0)
	case 1:
		p.leaveAll(true, s.between(2*s.ttl, 4*s.ttl))
	default:
		p.crash()
	}
	s.restartWhenGone(p, s.between(0, s.ttl/8))
	s.whenBack(p, p.run, func() { s.restartInTurn(ps[1:], way) })
}

// whenBack calls fn soon after the process has restarted and is ready. The argument run is the value of
// p.run before the restart.
func (s *simulation) whenBack(p *process, run int, fn func()) {
	s.after(s.ttl/10, func() {
		switch {
		case s.faultsEnded:
		case p.ready && (p.run > run || run == 0):
			fn()
		default:
			s.whenBack(p, run, fn)
		}
	})
}

// hang makes an application stop finishing messages for a while, so that its drains time out.
func (a *agent) hang() bool {
	s, config := a.sim, a.config
	if len(a.claims) == 0 || config.hangs {
		return false
	}
	config.hangs = true
	s.after(s.between(2*s.ttl, 6*s.ttl), func() { config.hangs = false })
	if s.chance(0.5) {
		a.p.leaveAll(s.chance(0.3), s.between(s.ttl, 3*s.ttl))
		s.restartWhenGone(a.p, s.between(0, s.ttl))
	}
	return true
}

// holdSnapshots injects a request for a Snapshot, and delays all Snapshot chunks until other members
// stop waiting and announce their own.
func (s *simulation) holdSnapshots() bool {
	if len(s.alive()) < 2 || s.now < s.heldUntil || s.log.down {
		return false
	}
	s.heldUntil = s.now + s.between(4*time.Second, 8*time.Second)
	s.appendInjected(injectedProbe, 0, lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: s.rng.Uint64(), WantsBase: true}})
	return true
}

// skipOffsets lets other groups write so many records that the world state forgets its former members.
// Duplicates of one former member's records then arrive.
func (s *simulation) skipOffsets() bool {
	if s.log.down {
		return false
	}
	if p := s.victim(); p != nil && s.chance(0.3) {
		p.freeze(s.between(s.ttl, 3*s.ttl), false) // the process wakes up after the other groups' records were written
		s.after(s.between(s.ttl, 2*s.ttl), s.skip)
		return true
	}
	s.skip()
	return true
}

func (s *simulation) skip() {
	s.uid++
	last := &entry{uid: s.uid, millis: s.brokerMillis(), real: s.now}
	s.log.skip(lease.EndedMemory+1+s.rng.Int64N(100_000), last)
	s.wakeReaders()
	var old []*entry
	for _, e := range s.log.entries {
		i := s.ref.world.Instance(e.rec.Instance)
		if e.group && e.rec.Seq > 0 && i != nil && i.Status == lease.Ended && (len(old) == 0 || old[0].rec.Instance == e.rec.Instance) {
			old = append(old, e)
		}
	}
	if len(old) == 0 {
		return
	}
	// The first duplicate is either the instance's Join or a later record. After the Join, duplicates
	// of its other records take effect again.
	at := s.between(s.ttl/10, s.ttl)
	for n := 1 + s.rng.IntN(4); n > 0 && len(old) > 0; n-- {
		e := old[0]
		if s.chance(0.4) {
			e = s.pick(old)
		}
		old = old[1:]
		s.after(at, func() {
			if !s.log.down {
				s.append(&e.rec, e.value, e.uid, true, e.origin)
			}
		})
		at += s.between(0, s.ttl/10)
	}
}

// copyCountsAgain reports whether a duplicate record looks new to every reader, because the world state
// has forgotten its author. The argument first is the offset of the original. The world state remembers
// former members for a limited number of offsets (docs/contributing/protocol.md §5). A member that
// such a duplicate re-creates has none of its old leases and no process, and is eventually evicted.
func (s *simulation) copyCountsAgain(e *entry, first int64) bool {
	id := e.rec.Instance
	return s.ref.forgotten(e) || s.ref.resurrected[id] && first < s.ref.firstJoin[id]
}

// forgotten reports whether a record's author ended so long ago that no world state remembers it.
func (r *reference) forgotten(e *entry) bool {
	ended, ok := r.endedAt[e.rec.Instance]
	return ok && e.offset-ended > lease.EndedMemory
}
