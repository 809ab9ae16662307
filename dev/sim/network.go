package sim

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// link is the network connection between one process and the coordination topic.
type link struct {
	writeCut, ackCut, readCut bool          // drop all produce requests, produce responses and fetches, respectively
	stuckFetch                bool          // the fetch connection hangs until it is reopened
	low, high                 time.Duration // the range of the usual one-way delay
	tail                      float64       // the fraction of requests and responses that take up to tailMax instead
	tailMax                   time.Duration
	loss                      float64 // the fraction of requests and responses that are lost
}

// delay returns a random delay for one request or response. An unusually long delay marks the process as faulty.
func (p *process) delay() time.Duration {
	s, l := p.sim, &p.link
	d := s.between(l.low, l.high)
	if l.tail > 0 && s.chance(l.tail) {
		d = s.between(l.high, l.tailMax)
		s.table.fault(delayFault)
		p.markFaultyUntil(s.now + d)
	}
	return d
}

// lose reports whether a request or response of p is lost, and if so marks p as faulty. An outage of
// the coordination topic marks no process, because it must not lead to evictions.
func (p *process) lose(cut bool) bool {
	s := p.sim
	if s.log.down {
		return true
	}
	if cut {
		p.markFaultyUntil(s.now)
		return true
	}
	if p.link.loss > 0 && s.chance(p.link.loss) {
		s.table.fault(lossFault)
		p.markFaultyUntil(s.now)
		return true
	}
	return false
}

// outgoing is a record that a producer has yet to get acknowledged.
type outgoing struct {
	rec    lease.Record
	value  []byte
	uid    uint64
	origin origin
	acked  bool
}

// producer sends records in order, and retries each until it is acknowledged, so each is appended at
// least once. With more than one request in flight, records can overtake each other. A delayed request
// can append a duplicate after newer records.
type producer struct {
	p        *process
	a        *agent // the agent that receives the acknowledgements, or nil
	run      int    // which start of the process created the producer; see process.run
	window   int
	timeout  time.Duration
	waiting  []*outgoing
	inFlight int
}

// attempter is a member that is notified of each attempt to send a record. Only the deliberate bug
// BREAK=attempt uses it, to count a lease from a retry instead of from the first attempt.
type attempter interface {
	Attempted(seq uint64, now member.Now)
}

func (p *process) newProducer(a *agent, window int, timeout time.Duration) *producer {
	return &producer{p: p, a: a, run: p.run, window: window, timeout: timeout}
}

// add queues a record behind the earlier ones.
func (pr *producer) add(rec lease.Record, value []byte, o origin) {
	pr.p.sim.uid++
	uid := pr.p.sim.uid
	if value == nil {
		value = uidBytes(uid)
	}
	pr.waiting = append(pr.waiting, &outgoing{rec: rec, value: value, uid: uid, origin: o})
	pr.pump()
}

func (pr *producer) pump() {
	for pr.inFlight < pr.window && len(pr.waiting) > 0 {
		o := pr.waiting[0]
		pr.waiting = pr.waiting[1:]
		pr.inFlight++
		pr.attempt(o)
	}
}

// attempt sends a record, and schedules a retry in case no acknowledgement arrives in time.
func (pr *producer) attempt(o *outgoing) {
	p, s := pr.p, pr.p.sim
	if o.acked {
		return
	}
	if pr.a != nil {
		if m, ok := any(pr.a.m).(attempter); ok {
			m.Attempted(o.rec.Seq, p.nowClocks())
		}
	}
	again := pr.timeout
	if !p.lose(p.link.writeCut) {
		d := p.delay()
		if o.rec.Kind == lease.KindSnapshot || o.rec.Kind == lease.KindBase {
			d += s.between(0, s.slowAppend)
		}
		if o.rec.Kind == lease.KindSnapshot && s.now < s.heldUntil {
			d += s.heldUntil - s.now
			again += s.heldUntil - s.now
		}
		if o.rec.Kind == lease.KindEvict && !s.faultsEnded && s.lateEvicts > 0 && s.chance(s.lateEvicts) {
			d += s.between(0, s.maxTTL)
			p.markFaultyUntil(s.now + d) // the process's later records may have to wait for it
			s.table.fault(lateEvictFault)
		}
		s.after(d, func() { pr.arrive(o) })
	}
	s.after(again, func() { p.dispatch(pr.run, func() { pr.attempt(o) }) })
}

// arrive handles a produce request at the broker.
func (pr *producer) arrive(o *outgoing) {
	p, s := pr.p, pr.p.sim
	if s.log.down {
		return
	}
	s.append(&o.rec, o.value, o.uid, true, o.origin)
	if s.violation != nil || p.lose(p.link.ackCut) {
		return
	}
	s.after(p.delay(), func() { p.dispatch(pr.run, func() { pr.acked(o) }) })
}

func (pr *producer) acked(o *outgoing) {
	if o.acked {
		return
	}
	o.acked = true
	pr.inFlight--
	if pr.a != nil && o.rec.Seq > 0 {
		pr.a.acked(o.rec.Seq)
	}
	pr.pump()
}

func uidBytes(uid uint64) []byte {
	b := make([]byte, 8)
	for i := range b {
		b[i] = byte(uid >> (8 * i))
	}
	return b
}

// fetch requests records from the process's cursor on. The response comes once there are any. A process
// has only one fetch in flight, so a new one cancels the previous one.
func (p *process) fetch() {
	s := p.sim
	p.fetchRun++
	run, fetchRun := p.run, p.fetchRun
	current := func(fn func()) func() {
		return func() {
			if p.fetchRun == fetchRun {
				fn()
			}
		}
	}
	again := current(func() { p.dispatch(run, current(p.fetch)) })
	if p.lose(p.link.readCut) || p.link.stuckFetch {
		if !p.link.stuckFetch {
			s.after(p.timeout, again)
		}
		return
	}
	s.after(p.delay(), current(func() {
		if s.log.down {
			s.after(p.timeout, again)
			return
		}
		p.poll(current, again)
	}))
}

// poll handles a fetch request at the broker.
func (p *process) poll(current func(func()) func(), again func()) {
	s := p.sim
	run := p.run
	respond := func(fn func()) {
		if p.lose(p.link.readCut) || p.link.stuckFetch {
			if !p.link.stuckFetch {
				s.after(p.timeout, again)
			}
			return
		}
		s.after(p.delay()+p.readLag(), current(func() { p.dispatch(run, current(fn)) }))
	}
	switch {
	case p.cursor < s.log.start:
		respond(func() { p.dropWorld(belowLogStartBranch) })
		return
	case !s.log.blind && p.diverged():
		respond(func() { p.dropWorld(rewoundBranch) })
		return
	case p.cursor >= s.log.end():
		p.waitingFetch = func() { s.after(0, current(func() { p.poll(current, again) })) }
		return
	}
	batch := s.log.read(p.cursor, p.batch)
	respond(func() {
		p.take(batch)
		if p.phase == following || p.phase == awaitingBase {
			p.fetch()
		}
	})
}

// readLag returns a random extra delay for a fetch, if the process is a slow reader.
func (p *process) readLag() time.Duration {
	if p.slowRead == 0 {
		return 0
	}
	d := p.sim.between(0, p.slowRead)
	p.markFaultyUntil(p.sim.now + d)
	return d
}

// diverged reports whether the coordination topic has lost the record that the process read last. Kafka
// detects this with leader epochs.
func (p *process) diverged() bool {
	l := &p.sim.log
	if p.lastRead == nil || p.lastRead.offset < l.start {
		return false
	}
	return p.lastRead.offset >= l.end() || l.at(p.lastRead.offset) != p.lastRead
}
