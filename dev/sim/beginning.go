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

// look searches for a base.
func (p *process) look() { p.lookFor(3) }

// lookFor searches for a base. If there is none, that takes the given number of round trips.
func (p *process) lookFor(trips int) {
	s, run := p.sim, p.run
	p.phase, p.gap = scanning, nil
	p.fetchRun++
	s.after(p.delay()+p.delay(), func() {
		p.deliver(run, func() {
			if p.lose(p.link.readCut) {
				s.after(p.timeout, func() { p.deliver(run, p.look) })
				return
			}
			found, kept := s.search(s.log.end(), search.ToJoin)
			if _, ok := found.Trail().Scan().Base(); !ok && trips > 1 {
				p.lookFor(trips - 1)
				return
			}
			p.begin(found, kept)
		})
	})
}

// search carries out a search below end. It also returns the group's messages that the search has kept.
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

// begin continues after a search: with its base, by declaring a gap, or by probing until there is a base.
func (p *process) begin(found *search.Search, kept []*entry) {
	s, run := p.sim, p.run
	p.phase, p.found, p.kept, p.began = beginning, found, kept, s.now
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
	p.deliver(run, p.tickBaseWaiter)
}

// takeUntilGap reads what comes while the process waits for its gap.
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
			p.look()
			return
		}
	}
}

func (p *process) tickBaseWaiter() {
	s, run := p.sim, p.run
	if p.phase != beginning {
		return
	}
	records, wake := p.baseWaiter.Tick(p.nowClocks().Mono, p.tokenBase())
	for _, rec := range records {
		if rec.Kind == lease.KindBase {
			// An hour's rule needs no time; silence takes the largest ttl.
			if s.now-p.began > lease.MaxTTL*9/10 {
				s.table.branch(baseAfterSilenceBranch)
			} else {
				s.table.branch(baseAfterHourBranch)
			}
		}
		s.tracef("%s writes %s", p.name, recordString(&rec))
		p.aux.add(rec, nil, origin{readTo: -1})
	}
	s.at(p.clock.real(wake), func() { p.deliver(run, p.tickBaseWaiter) })
}

func (p *process) tokenBase() int64 {
	return max(p.nowClocks().Wall.Milliseconds(), p.largestSeen()+1) << 20
}

// largestSeen is the largest timestamp that the process can have seen in the shard.
func (p *process) largestSeen() int64 {
	l := &p.sim.log
	if e := l.below(p.cursor); e != nil {
		return e.millis
	}
	return 0
}

// takeBeginning reads what comes while there is no base.
func (p *process) takeBeginning(batch []*entry) {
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
		if base.From < s.log.start { // what follows it cannot be read any more: all is looked for again
			p.dropWorld(offStartBranch)
			return
		}
		if base.World.Last() >= 0 {
			s.table.branch(probeAnsweredBranch)
		}
		p.follow(base)
		return
	}
	if d := p.dark; d > 0 {
		p.dark = 0
		s.outage(d)
	}
	run := p.run
	p.deliver(run, p.tickBaseWaiter)
}

// follow starts the world at a base, and applies what the process has read from there on.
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
	s.tracef("%s bases its world on %d", p.name, base.From)
	if base.World.Last() >= 0 {
		s.compareBase(p, base.From)
	}
	p.take(read)
	if p.phase != following {
		return
	}
	p.cursor, p.lastRead = end, last
	p.begun()
	p.fetch()
}

// begun makes the members: everything that stood in the log at the start has been applied.
func (p *process) begun() {
	if p.ready {
		return
	}
	p.ready = true
	if s := p.sim; s.truncated && s.diverged(p) {
		// Nobody alive could tell that the log had lost what all had read; p can show it to them. Exception 2 of S3 begins here.
		s.lossUntil = max(s.lossUntil, s.now+s.maxTTL)
	}
	for i := range p.plan {
		p.newAgent(&p.plan[i], fmt.Sprintf("%s%c", p.name, 'a'+i))
	}
	run := p.run
	p.sim.after(p.sim.between(0, p.appEvery), func() { p.deliver(run, p.work) })
}
