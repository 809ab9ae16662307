package sim

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

// findBase searches the coordination topic for a base, which is a point from which the world state can be rebuilt.
func (p *process) findBase() { p.findBaseInTrips(3) }

// findBaseInTrips searches the coordination topic for a starting point for the world state. If there is
// none, the search takes the given number of round trips.
func (p *process) findBaseInTrips(trips int) {
	s, run := p.sim, p.run
	p.phase, p.gap = scanning, nil
	p.fetchRun++
	s.after(p.delay()+p.delay(), func() {
		p.dispatch(run, func() {
			if p.lose(p.link.readCut) {
				s.after(p.timeout, func() { p.dispatch(run, p.findBase) })
				return
			}
			found, kept := s.search(s.log.end(), search.ToJoin)
			if _, ok := found.Trail().Scan().Base(); !ok && trips > 1 {
				p.findBaseInTrips(trips - 1)
				return
			}
			p.afterSearch(found, kept)
		})
	})
}

// search searches below the given offset for a starting point for the world state. It also returns the
// group's records that it has kept along the way.
func (s *simulation) search(end int64, purpose search.Purpose) (found *search.Search, kept []*entry) {
	found = search.New(search.Options{
		TopicID: topicID, Decoder: &s.log, Start: s.log.start, End: end, Purpose: purpose, Group: group,
		Window: max(s.neighbour.window, (end-s.log.start)/cmp.Or(min(s.neighbour.window, 200), 3), 1),
	})
	for window, more := found.Next(); more; window, more = found.Next() {
		for _, e := range s.log.between(window.From, window.To) {
			found.Add(s.searchEntry(e))
		}
		found.Advance()
	}
	for e := range found.Trail().Kept(0) {
		kept = append(kept, s.log.at(e.Offset))
	}
	return found, kept
}

// afterSearch continues the startup after the search for a starting point. If the search skipped
// offsets, the process announces that in a gap record. Otherwise it starts from the point that it
// found. If it found none, it requests a snapshot until it has one.
func (p *process) afterSearch(found *search.Search, kept []*entry) {
	s, run := p.sim, p.run
	p.phase, p.found, p.kept, p.firstProbeAt = awaitingBase, found, kept, s.now
	p.cursor, p.lastRead = found.End(), s.log.below(found.End())
	if gap, needed := found.Gap(); needed {
		p.gap = &gap
		s.tracef("%s has skipped %v", p.name, found.Skipped())
		p.aux.add(gap.Record(p.cursor), nil, origin{readTo: -1})
		p.fetch()
		return
	}
	if base, ok := found.Trail().Scan().Base(); ok {
		p.follow(base)
		return
	}
	s.tracef("%s finds no base in %d..%d", p.name, found.Trail().From(), p.cursor)
	p.baseWaiter = found.Waiter(s.rng.Uint64(), p.nowClocks().Mono)
	p.fetch()
	p.dispatch(run, p.tickBaseWaiter)
}

// takeUntilGap processes fetched records while the process waits to read back its gap record, which
// announces the offsets that its search skipped.
func (p *process) takeUntilGap(batch []*entry) {
	for _, e := range batch {
		p.cursor, p.lastRead = e.offset+1, e
		switch decided, confirmed := p.gap.Check(&e.rec); {
		case !e.group || !decided:
		case confirmed:
			p.sim.table.branch(gapConfirmedBranch)
			base, _ := p.found.Trail().Scan().Base()
			p.follow(base)
			return
		default:
			p.sim.table.branch(gapOvertakenBranch)
			p.findBase()
			return
		}
	}
}

func (p *process) tickBaseWaiter() {
	s, run := p.sim, p.run
	if p.phase != awaitingBase {
		return
	}
	records, wake := p.baseWaiter.Tick(p.nowClocks().Mono, p.tokenBase())
	for _, rec := range records {
		if rec.Kind == lease.KindBase {
			// Count which of two rules let the process restart the group's history
			// (docs/contributing/protocol.md §7). Rule a (the last record is an hour old) applies
			// immediately. Rule b (the group is silent) takes the maximum TTL.
			if s.now-p.firstProbeAt > lease.MaxTTL*9/10 {
				s.table.branch(baseAfterSilenceBranch)
			} else {
				s.table.branch(baseAfterHourBranch)
			}
		}
		s.tracef("%s writes %s", p.name, recordString(&rec))
		p.aux.add(rec, nil, origin{readTo: -1})
	}
	s.at(p.clock.real(wake), func() { p.dispatch(run, p.tickBaseWaiter) })
}

func (p *process) tokenBase() int64 {
	return max(p.nowClocks().Wall.Milliseconds(), p.largestSeen()+1) << 20
}

// largestSeen returns the largest timestamp that the process can have seen in the coordination topic.
func (p *process) largestSeen() int64 {
	l := &p.sim.log
	if e := l.below(p.cursor); e != nil {
		return e.millis
	}
	return 0
}

// takeWithoutBase processes fetched records while the process waits for a starting point for its world state.
func (p *process) takeWithoutBase(batch []*entry) {
	s := p.sim
	now := p.nowClocks().Mono
	for _, e := range batch {
		p.cursor, p.lastRead = e.offset+1, e
		if e.group {
			rec := e.rec
			p.baseWaiter.Add(&rec, e.value, now)
		}
		p.baseWaiter.Read(e.offset, now)
		base, ok := p.baseWaiter.Base()
		if !ok {
			continue
		}
		if base.From < s.log.start { // retention has removed records after the starting point, so the search starts again
			p.dropWorld(belowLogStartBranch)
			return
		}
		if base.World.Last() >= 0 {
			s.table.branch(probeAnsweredBranch)
		}
		p.follow(base)
		return
	}
	if d := p.outageAfterProbe; d > 0 {
		p.outageAfterProbe = 0
		s.outage(d)
	}
	run := p.run
	p.dispatch(run, p.tickBaseWaiter)
}

// follow builds the world state from a starting point, such as a snapshot, and applies the later
// records that the process has read.
func (p *process) follow(base history.Base) {
	s := p.sim
	end, last := p.cursor, p.lastRead
	read := slices.DeleteFunc(slices.Concat(p.kept, s.log.between(p.found.End(), end)), func(e *entry) bool { return e.offset < base.From })
	p.chain = s.chainBelow(base)
	switch {
	case base.From == 0:
		s.table.branch(originStartBranch)
	case base.World.Last() < 0:
		s.table.branch(baseStartBranch)
	default:
		s.table.branch(snapshotStartBranch)
	}
	p.phase, p.baseWaiter, p.gap = following, nil, nil
	p.log, p.planner = history.NewLog(base), &policy.Planner{}
	p.cursor = base.From
	s.tracef("%s builds its world state from offset %d", p.name, base.From)
	if base.World.Last() >= 0 {
		s.compareBase(p, base.From)
	}
	p.take(read)
	if p.phase != following {
		return
	}
	p.cursor, p.lastRead = end, last
	p.startAgents()
	p.fetch()
}

// startAgents creates the process's agents. It is called once the process has applied all records that
// existed at its start.
func (p *process) startAgents() {
	if p.ready {
		return
	}
	p.ready = true
	if s := p.sim; s.truncated && s.diverged(p) {
		// The running processes have all read the lost records, so none of them could detect the loss.
		// The hashes in this process's heartbeats will reveal it. So the time in which a partition may
		// have two owners starts here.
		s.lossUntil = max(s.lossUntil, s.now+s.maxTTL)
	}
	for i := range p.configs {
		p.newAgent(&p.configs[i], fmt.Sprintf("%s%c", p.name, 'a'+i))
	}
	run := p.run
	p.sim.after(p.sim.between(0, p.appEvery), func() { p.dispatch(run, p.work) })
}
