package sim

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// injectCrash kills a process. Depending on the fault, the process restarts later.
func (s *simulation) injectCrash(k faultKind) bool {
	p := s.victim()
	if p == nil {
		return false
	}
	if k == restartFastFault {
		for i := range p.configs {
			p.configs[i].wanted.FastReclaim = true
		}
	}
	p.crash()
	back := s.between(0, 2*s.ttl)
	switch k {
	case crashFault:
		return true
	case restartOtherFault:
		p.client += "x"
		for i := range p.configs {
			p.configs[i].client += "x"
		}
	case restartFastFault:
		back = s.between(0, s.ttl/4)
	}
	s.after(back, p.startAgain)
	return true
}

// crashAndRestart kills a process unless it is already dead, and restarts it later.
func (p *process) crashAndRestart() {
	if s := p.sim; p.phase != dead && !s.faultsEnded {
		p.crash()
		s.after(s.between(2*s.ttl, 4*s.ttl), p.startAgain)
	}
}

// startAgain restarts a dead process, unless the faults have ended.
func (p *process) startAgain() {
	if p.phase == dead && !p.sim.faultsEnded {
		p.start()
	}
}

func (s *simulation) injectFreeze(k faultKind) bool {
	p := s.victim()
	if p == nil {
		return false
	}
	switch k {
	case freezeFault:
		p.freeze(s.between(0, s.ttl), false)
	case longFreezeFault:
		p.freeze(s.between(s.ttl/2, 3*s.ttl), false)
	case suspendFault:
		if s.now-p.wallSetBackAt < 2*s.maxTTL && p.wallSetBackAt > 0 {
			return false // setting the wall clock back hides a suspension until the next tick, which is a known exception to single ownership
		}
		p.freeze(s.between(s.ttl/10, 3*s.ttl), true)
	case wallForwardFault:
		p.clock.wall += s.between(0, 2*s.ttl)
		p.markFaultyUntil(s.now + s.ttl)
	case wallBackFault:
		if p.suspensionUnread() {
			return false // setting the wall clock back would hide the recent suspension, which is a known exception to single ownership
		}
		p.clock.wall -= s.between(0, 10*time.Minute)
		p.wallSetBackAt = s.now
	}
	return true
}

// injectNetworkFault temporarily disrupts the coordination topic, or one process's connection to it.
func (s *simulation) injectNetworkFault(k faultKind) bool {
	d := s.between(s.ttl/4, 2*s.ttl)
	switch k {
	case outageShortFault:
		return s.outage(s.between(s.ttl/20, s.ttl))
	case outageLongFault:
		return s.outage(s.between(s.ttl, 5*s.ttl))
	}
	p := s.victim()
	if p == nil {
		return false
	}
	l := &p.link
	switch k {
	case cutFault:
		l.writeCut, l.ackCut, l.readCut = true, true, true
	case cutWritesFault:
		l.writeCut = true
	case cutReadsFault:
		l.readCut = true
	case cutResponsesFault:
		l.ackCut, l.readCut = true, true
	case stuckFetchFault:
		l.stuckFetch = true
		p.fetchRun++
		p.markFaultyUntil(s.now + 2*s.maxTTL)
		return true
	case slowLinkFault:
		l.tail, l.tailMax = 0.05+0.4*s.rng.Float64(), s.between(s.ttl/10, s.ttl*5/4)
		d = s.between(s.ttl, 5*s.ttl)
	case slowReadFault:
		p.slowRead = s.between(s.ttl/20, s.ttl)
		d = s.between(s.ttl, 5*s.ttl)
	case lossyLinkFault:
		l.loss = 0.05 + 0.4*s.rng.Float64()
		d = s.between(s.ttl, 5*s.ttl)
	}
	p.markFaultyUntil(s.now + d)
	s.after(d, func() {
		stuck := p.link.stuckFetch
		p.usualLink()
		p.link.stuckFetch = stuck
		p.markFaultyUntil(s.now + p.timeout)
	})
	return true
}

// outage makes the coordination topic unreachable for all processes, for d.
func (s *simulation) outage(d time.Duration) bool {
	if s.log.down {
		return false
	}
	s.log.down = true
	s.outages = append(s.outages, span{s.now, s.now + d})
	s.after(d, s.endOutage)
	return true
}

// endOutage makes the coordination topic reachable again.
func (s *simulation) endOutage() {
	if !s.log.down {
		return
	}
	s.log.down = false
	s.outages[len(s.outages)-1].to = s.now
	s.tracef("the coordination topic is reachable again")
}

func (s *simulation) injectMembershipChange(k faultKind) bool {
	switch k {
	case newcomerFault, duplicateClientFault, mutedDuplicateClientFault:
		var same *process
		if k != newcomerFault {
			if same = s.victim(); same == nil {
				return false
			}
		}
		if s.atMaxProcs() {
			return false
		}
		p := s.newProcess()
		if same != nil {
			p.client = same.client
			p.configs[0].client = same.configs[0].client
			if k == mutedDuplicateClientFault {
				p.configs[0].wanted.FastReclaim = true
				s.dropWrites(same, s.between(s.ttl, 2*s.ttl))
			}
		}
		p.start()
		return true
	case allSilentFault:
		return s.silenceAll()
	case baseWaitOutageFault:
		return s.outageDuringBaseWait()
	case allLeaveFault, allCrashFault:
		for _, p := range s.alive() {
			if k == allCrashFault {
				p.crash()
			} else {
				p.leaveAll(false, 0)
			}
			if s.chance(0.8) {
				s.after(s.between(0, 3*s.ttl), p.startAgain)
			}
		}
		s.after(3*s.ttl, s.pick(s.procs).startAgain)
		return true
	}
	p := s.victim()
	if p == nil || !p.ready {
		return false
	}
	grace := s.between(s.ttl, 4*s.ttl)
	switch k {
	case leaveFault:
		p.leaveAll(false, 0)
		s.after(s.between(s.ttl, 6*s.ttl), p.startAgain)
	case parkFault:
		p.leaveAll(true, grace)
		s.restartWhenGone(p, s.between(0, grace/2))
	case parkLateFault:
		p.leaveAll(true, grace)
		s.restartWhenGone(p, grace+s.between(0, 3*s.ttl))
	}
	return true
}

// dropWrites drops all writes of a process, for d.
func (s *simulation) dropWrites(p *process, d time.Duration) {
	p.link.writeCut = true
	p.markFaultyUntil(s.now + d)
	s.after(d, func() {
		p.usualLink()
		p.markFaultyUntil(s.now + p.timeout)
	})
}

// silenceAll keeps all processes from writing, and starts a new process that finds no starting point
// for the world state. The silence lasts so long that the new process restarts the group's history with
// a Base record, while the others still exist.
func (s *simulation) silenceAll() bool {
	ps := s.alive()
	if len(ps) == 0 || s.log.end()-s.log.start < 2 || s.now+lease.MaxTTL > s.period {
		return false
	}
	for _, p := range ps {
		d := lease.MaxTTL + s.between(5*time.Second, 20*time.Second)
		if s.chance(0.5) {
			p.freeze(d, false)
			continue
		}
		s.dropWrites(p, d)
	}
	s.log.start = s.log.end()
	s.newProcess().start()
	return true
}

// outageDuringBaseWait starts a process that finds no starting point for the world state, and so
// requests a snapshot. Once it has read that request back, the coordination topic becomes unreachable
// for longer than the process would wait. The process must not conclude from the outage that the group
// is gone.
func (s *simulation) outageDuringBaseWait() bool {
	if len(s.alive()) == 0 || s.log.end()-s.log.start < 2 || s.now+lease.MaxTTL > s.period || s.atMaxProcs() {
		return false
	}
	s.log.start = s.log.end()
	p := s.newProcess()
	p.outageAfterProbe = lease.MaxTTL + s.between(5*time.Second, 15*time.Second)
	p.start()
	return true
}

// restartWhenGone waits for a process to exit, and restarts it d later.
func (s *simulation) restartWhenGone(p *process, d time.Duration) {
	run := p.run
	if p.phase != dead && p.run == run {
		s.after(s.ttl/10, func() {
			if !s.faultsEnded {
				s.restartWhenGone(p, d)
			}
		})
		return
	}
	s.after(d, p.startAgain)
}

// leaveAll terminates all Marshalers of a process. Unless keep is set, they first drain and release their partitions.
func (p *process) leaveAll(keep bool, grace time.Duration) {
	for _, a := range slices.Clone(p.agents) {
		if a.stopped || a.leaving {
			continue
		}
		a.leaving = true
		a.handle(a.m.Leave(keep, grace, p.nowClocks()))
	}
}

// The faults above affect machines and the network. Changes of subscriptions are in appchanges.go, and
// injected records are in foreign.go.

// injectCall makes an application call Flush, or start a shutdown and abandon it.
func (s *simulation) injectCall(k faultKind) bool {
	switch k {
	case flushFault:
		a := s.someAgent()
		if a == nil {
			return false
		}
		s.table.branch(flushBranch)
		a.report(a.p.nowClocks())
		a.handle(a.m.Flush(a.p.nowClocks()))
		return true
	default:
		p := s.victim()
		if p == nil {
			return false
		}
		p.leaveAll(s.chance(0.3), s.between(s.ttl, 3*s.ttl))
		run := p.run
		s.after(s.between(0, s.ttl/2), func() {
			p.dispatch(run, func() {
				for _, a := range slices.Clone(p.agents) {
					s.table.branch(abandonBranch)
					a.handle(a.m.Abandon(p.nowClocks()))
				}
			})
		})
		s.restartWhenGone(p, s.between(0, 3*s.ttl))
		return true
	}
}

// injectLogFault injects a fault into the coordination topic itself, such as retention or truncation.
func (s *simulation) injectLogFault(k faultKind) bool {
	l := &s.log
	switch k {
	case retentionFault:
		if l.end()-l.start < 5 {
			return false
		}
		keep := s.rng.Int64N(min(40, l.end()-l.start))
		l.start = l.end() - keep
	case brokerClockFault:
		return s.jumpBrokerClock()
	case skipFault:
		return s.skipOffsets()
	case holdSnapshotFault:
		return s.holdSnapshots()
	case truncateFault, truncateBlindFault:
		return s.truncate(k == truncateBlindFault)
	}
	return true
}

// truncate removes the newest records, even acknowledged ones, as an unclean leader election does. This
// is a known exception to single ownership. If blind is true, fetches do not report the truncation.
func (s *simulation) truncate(blind bool) bool {
	l := &s.log
	n := 1 + s.rng.Int64N(8)
	if l.end()-n <= l.start {
		return false
	}
	s.truncated, l.blind = true, blind
	cut := l.end() - n
	l.cut(cut)
	s.tracef("the coordination topic is truncated at @%d", cut)
	s.lossUntil = s.now + 3*s.maxTTL
	l.markVoid()
	s.rebuildReference(cut)
	return true
}

// rebuildReference rebuilds the reference world state after the group's history has lost all records
// from the given offset on.
func (s *simulation) rebuildReference(cut int64) {
	l, r := &s.log, &s.ref
	s.historyLost, r.chain = true, 0
	for uid, first := range r.uids {
		if first >= cut {
			delete(r.uids, uid)
		}
	}
	for key, epoch := range r.lastEpoch {
		r.lastEpoch[key] = min(epoch, cut-1)
	}
	clear(r.firstJoin)
	clear(r.endedAt)
	clear(r.resurrected)
	r.world, r.planner, r.baseAt, r.unchecked = lease.NewWorld(topicID), policy.Planner{}, -1, true
	r.extension = extension.State{}
	for _, e := range l.entries {
		if !e.group || e.void || e.rec.Kind == lease.KindProbe {
			continue
		}
		rec := e.rec
		r.events = r.world.Apply(&rec, r.events[:0])
		r.extension.Apply(r.world, &rec, r.events)
		for i := range r.events {
			switch r.events[i].Kind {
			case lease.Joined:
				r.noteJoined(e)
			case lease.Evicted, lease.Left:
				r.endedAt[r.events[i].Instance] = e.offset
			case lease.Rebased:
				r.baseAt = e.offset
				for id := range r.firstJoin {
					if _, ok := r.endedAt[id]; !ok {
						r.endedAt[id] = e.offset
					}
				}
			}
		}
		r.chain = e.chain
	}
	for _, t := range s.topics {
		for _, p := range t.parts {
			p.token = 0
			if p.lastSeek >= cut {
				p.lastSeek = -1
			}
			if p.lastOrdinarySeek >= cut {
				p.lastOrdinarySeek = -1
			}
		}
	}
}
