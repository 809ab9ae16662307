package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

// phase is the stage that a process has reached in its startup.
type phase int

const (
	dead         phase = iota // not running
	scanning                  // searching the coordination topic for a starting point, such as a snapshot
	awaitingBase              // announcing the offsets that its search skipped, or requesting a snapshot because it found no starting point
	following                 // applying the coordination topic's records and running its members
	waiting                   // has discarded its world state, and waits before it starts afresh
)

// process is one machine with one process on it. It does what the library's runtime does around the
// pure protocol packages, but without goroutines.
type process struct {
	sim     *simulation
	name    string
	clock   clock
	link    link
	client  string
	configs []agentConfig // the agents to create at each start

	phase         phase
	run           int // counts the process's starts; events scheduled before the latest start are dropped
	frozen        bool
	suspended     bool // frozen, with its monotonic clock stopped too
	frozeAt       time.Duration
	pending       []func()
	faultyUntil   time.Duration // the real time until which a fault affects it
	wallSetBackAt time.Duration // when its wall clock was last set back
	batch         int           // the most records in one fetch response
	timeout       time.Duration // the request timeout
	slowRead      time.Duration // the longest extra delay of a fetch
	window        int           // the most requests in flight per producer
	appEvery      time.Duration

	log              *history.Log
	planner          *policy.Planner
	found            *search.Search
	kept             []*entry    // the group's records that the process has kept from its search at startup
	gap              *search.Gap // set while it waits to read back the record that announces which offsets its search skipped
	baseWaiter       *history.BaseWaiter
	firstProbeAt     time.Duration // the real time of its first Probe record, which requests a snapshot
	outageAfterProbe time.Duration // the length of an outage that starts when it reads back its first request for a snapshot; 0 for none
	aux              *producer     // a separate producer for Snapshot, Probe and Base records
	cursor           int64         // next offset to fetch
	lastRead         *entry
	chain            uint64          // a hash that identifies the sequence of records that it has applied
	applied          []appliedRecord // every record that it has applied since it started
	fetchRun         int
	waitingFetch     func() // resumes a fetch that is waiting for new records
	ready            bool
	stepped          bool // a member was called or the world state changed, so ownership must be checked again
	rechecks         int
	agents           []*agent
	events           []lease.Event
	rec              lease.Record // the record that is being applied
}

// appliedRecord says when a process applied a record, and holds the hash of all records that it had applied by then.
type appliedRecord struct {
	offset int64
	chain  uint64
	mono   time.Duration // when it was read, by the process's own clock
}

// noteApplied notes that the process has applied one more record, and adds it to the hash of the
// applied records. A Base record that restarts the group's history resets that hash.
func (p *process) noteApplied(e *entry, events []lease.Event) {
	if rebased(events) {
		p.chain = 0
	}
	p.chain = extendChain(p.chain, e)
	p.applied = append(p.applied, appliedRecord{e.offset, p.chain, p.nowClocks().Mono})
}

// chainAt returns the hash of the records that the process had applied up to an offset. It returns
// false if the process has not applied that record since it started.
func (p *process) chainAt(offset int64) (uint64, bool) {
	at := p.appliedAt(offset)
	return at.chain, at.chain != 0
}

// readAt returns when the process read the record at offset, if it has applied that since it started.
func (p *process) readAt(offset int64) (time.Duration, bool) {
	at := p.appliedAt(offset)
	return at.mono, at.chain != 0
}

func (p *process) appliedAt(offset int64) appliedRecord {
	i, found := slices.BinarySearchFunc(p.applied, offset, func(at appliedRecord, o int64) int { return cmp.Compare(at.offset, o) })
	if !found {
		return appliedRecord{}
	}
	return p.applied[i]
}

// dispatch runs fn in the process, and then checks ownership. If the process is frozen, fn runs when it
// wakes up. The argument run identifies a start of the process; if the process has since stopped or
// restarted, fn is dropped.
func (p *process) dispatch(run int, fn func()) {
	if p.run != run || p.phase == dead {
		return
	}
	if p.frozen {
		p.pending = append(p.pending, func() {
			if p.run == run && p.phase != dead {
				fn()
			}
		})
		return
	}
	fn()
	if p.stepped {
		p.stepped = false
		p.sim.checkSingleOwner(p)
	}
}

// markFaultyUntil records that a fault affects the process until t, so that its eviction is justified.
func (p *process) markFaultyUntil(t time.Duration) { p.faultyUntil = max(p.faultyUntil, t) }

func (p *process) nowClocks() member.Now { return p.clock.at(p.sim.now, false) }

// suspensionUnread reports whether a member of the process has not read the boot clock since the machine was suspended.
func (p *process) suspensionUnread() bool {
	return p.suspended || slices.ContainsFunc(p.agents, func(a *agent) bool { return !a.stopped && a.missedBoot })
}

// start starts or restarts the process, which first searches the coordination topic for a starting point.
func (p *process) start() {
	p.run++
	p.phase, p.frozen, p.suspended, p.pending = scanning, false, false, nil
	p.log, p.planner, p.baseWaiter, p.agents = nil, nil, nil, nil
	p.applied = p.applied[:0]
	p.lastRead, p.waitingFetch, p.ready, p.rechecks = nil, nil, false, 0
	p.aux = p.newProducer(nil, 1, p.timeout)
	for i := range p.configs {
		p.configs[i].wanted.Kept = nil // the partitions kept by Terminate(false) belonged to the previous run
	}
	p.sim.tracef("%s starts, run %d", p.name, p.run)
	p.findBase()
}

// take applies a batch of fetched records, and passes the resulting events to the members.
func (p *process) take(batch []*entry) {
	if p.gap != nil {
		p.takeUntilGap(batch)
		return
	}
	if p.phase == awaitingBase {
		p.takeWithoutBase(batch)
		return
	}
	s := p.sim
	p.stepped = true
	p.reportAll()
	p.events = p.events[:0]
	p.log.Truncated(s.log.start)
	worst := history.Fine
	for _, e := range batch {
		p.cursor, p.lastRead = e.offset+1, e
		if !e.group {
			continue
		}
		p.rec = e.rec // reuse one record, as the real decoder does
		var out history.Outcome
		before := len(p.events)
		p.events, out = p.log.Take(&p.rec, e.value, p.events)
		if out == history.Voided && e.offset >= p.found.End() {
			p.dropWorld(voidedBranch)
			return
		}
		p.noteApplied(e, p.events[before:])
		worst = max(worst, out)
		if out == history.SnapshotWrong && !s.truncated {
			s.fail("S1", "%s: the snapshot at %d differs from its world state", p.name, e.offset)
		}
		if e.rec.Kind == lease.KindSnapshot && out == history.Fine && e.rec.Snapshot.Index+1 == e.rec.Snapshot.Count {
			s.table.branch(snapshotCheckedBranch)
		}
		s.compareWorlds(p, e)
	}
	switch worst {
	case history.Rewound:
		p.dropWorld(rewoundBranch)
		return
	case history.HashDiffers:
		p.recheck()
	}
	if !p.ready {
		return
	}
	now := p.nowClocks()
	for _, a := range slices.Clone(p.agents) {
		if !a.stopped && len(p.events) > 0 {
			a.step(p.events, now)
		}
	}
	p.takeSnapshots()
}

// reportAll reports the committed offsets of all agents to their members, before the world state changes.
func (p *process) reportAll() {
	now := p.nowClocks()
	for _, a := range slices.Clone(p.agents) {
		if !a.stopped {
			a.report(now)
		}
	}
}

// takeSnapshots writes the Snapshots that the process's own instances have announced.
func (p *process) takeSnapshots() {
	if p.log == nil {
		return
	}
	for _, rec := range p.log.TakeSnapshot() {
		p.sim.tracef("%s writes %s", p.name, recordString(&rec))
		chain, _ := p.chainAt(rec.Snapshot.Upto)
		p.aux.add(rec, nil, origin{readTo: p.cursor - 1, chain: chain})
	}
}

// recheck rereads the group's history after another member has reported a different hash of it. It
// discards the world state if the records differ from those that the process has applied.
func (p *process) recheck() {
	s, run := p.sim, p.run
	s.table.branch(hashDiffersBranch)
	if !s.historyLost && !s.forgedHash {
		s.fail("S1", "%s sees a hash mismatch although the coordination topic lost no records", p.name)
	}
	if p.rechecks > 0 {
		return
	}
	p.rechecks++
	log := p.log
	log.Doubt(true)
	s.after(p.delay()+p.delay(), func() {
		p.dispatch(run, func() {
			if p.log != log {
				return
			}
			p.rechecks--
			log.Doubt(false)
			position, _ := log.Position()
			found, read := s.search(min(position+1, s.log.end()), search.ToCheck)
			var again *history.Recheck
			base, ok := found.Trail().Scan().Base()
			from := base.From
			if ok {
				again = log.Recheck(base)
			} else if again, from, ok = log.RecheckFrom(s.log.start); !ok {
				return
			}
			for _, e := range read {
				if e.offset >= from {
					rec := e.rec
					again.Add(&rec, e.value)
				}
			}
			same, reached := again.Same()
			switch {
			case reached && same:
				s.table.branch(recheckSameBranch)
			case reached:
				s.table.branch(recheckOtherBranch)
				p.dropWorld(worldDroppedBranch)
			}
		})
	})
}

// dropWorld discards the world state and ends all claims. The process waits for the largest TTL of the
// alive instances that it knew, and then starts afresh.
func (p *process) dropWorld(why branch) {
	s := p.sim
	s.table.branch(why)
	if why != worldDroppedBranch {
		s.table.branch(worldDroppedBranch)
	}
	if p.phase != following {
		p.endRun()
		p.phase = waiting
		s.after(p.timeout, p.restartIf(p.run))
		return
	}
	var ttl time.Duration
	for i := range p.log.World().Instances() {
		if i.Status == lease.Alive {
			ttl = max(ttl, i.TTL)
		}
	}
	s.tracef("%s discards its world state (%s) and waits %s", p.name, branchNames[why], ttl)
	p.endRun()
	p.phase = waiting
	s.at(p.clock.real(p.nowClocks().Mono+ttl), p.restartIf(p.run))
	s.extendBounds()
}

func (p *process) restartIf(run int) func() {
	return func() { p.dispatch(run, p.start) }
}

// endRun immediately stops the process's agents and its fetch.
func (p *process) endRun() {
	for _, a := range p.agents {
		a.end()
	}
	p.agents, p.log, p.baseWaiter, p.waitingFetch = nil, nil, nil, nil
	p.fetchRun++
	p.ready = false
}

// crash simulates kill -9. Requests that are already in flight still reach the broker.
func (p *process) crash() {
	p.endRun()
	p.run++
	p.phase, p.frozen, p.suspended, p.pending = dead, false, false, nil
	p.sim.tracef("%s is dead", p.name)
}

// freeze stops the process for d. Its clocks keep running, but if suspend is true, the monotonic clock stops.
func (p *process) freeze(d time.Duration, suspend bool) {
	s, run := p.sim, p.run
	p.frozen, p.suspended, p.frozeAt = true, suspend, s.now
	p.markFaultyUntil(s.now + d)
	for _, a := range p.agents {
		a.noteAllStopped()
	}
	s.tracef("%s is frozen for %s (suspended: %t)", p.name, d, suspend)
	s.after(d, func() {
		if p.run == run && p.frozen {
			p.wake()
		}
	})
}

// wake resumes a frozen process. The application often runs first, and so asks for a message before any
// tick or fetch.
func (p *process) wake() {
	s := p.sim
	if p.suspended {
		p.clock.suspended += s.now - p.frozeAt
		for _, a := range p.agents {
			a.missedBoot = true
		}
	}
	p.frozen, p.suspended = false, false
	p.markFaultyUntil(s.now)
	s.tracef("%s wakes up", p.name)
	s.checkWake(p)
	pending := p.pending
	p.pending = nil
	if s.chance(0.8) {
		p.workNow(true)
		s.checkSingleOwner(p)
	}
	if s.chance(0.3) {
		s.rng.Shuffle(len(pending), func(i, j int) { pending[i], pending[j] = pending[j], pending[i] })
	}
	for _, fn := range pending {
		if p.frozen {
			p.pending = append(p.pending, fn)
			continue
		}
		fn()
		s.checkSingleOwner(p)
	}
}
