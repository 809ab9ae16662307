package member

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

const ms = time.Millisecond

// script simulates a group on a fake clock. A slice stands for the coordination topic, and each process
// reads it. Writes and reads have fixed delays. Time jumps from one due event to the next.
type script struct {
	t          *testing.T
	now        time.Duration
	log        []lease.Record
	appendedAt []time.Duration // when each record was appended
	flights    []flight
	procs      []*proc
	outage     bool // nothing is appended or read; written records wait until it ends
}

// flight is a record that has been written and not yet appended to the coordination topic.
type flight struct {
	at   time.Duration
	from *proc
	rec  lease.Record
}

const (
	writeDelay = 2 * ms // from a member's output to the coordination topic
	readDelay  = 1 * ms // from the coordination topic to the members
)

// proc is one process with one member.
type proc struct {
	s    *script
	name string
	id   lease.InstanceID
	m    *Member
	log  *history.Log
	next int // the next offset to read
	wake time.Duration
	wall time.Duration // how far the wall clock is ahead of the monotonic clock
	boot time.Duration // how far the boot clock is ahead of the monotonic clock

	crashed      bool
	readsBlocked bool                     // the process reads nothing from the coordination topic
	silent       bool                     // the process's records are held back until the test calls release
	acks         bool                     // the broker acknowledges the process's records
	lose         func(*lease.Record) bool // reports whether a record that the process writes is lost
	manualDrain  bool                     // the process does not complete a Drain until the test calls drained
	held         []lease.Record           // the records held back while silent is set

	written []lease.Record // every record that the process wrote
	at      []time.Duration
	actions []Action
	notices []Notice
	reopens int
	ended   bool
	left    bool
	keys    map[lease.Key]Action // the claims that were started, and neither stopped nor finished
	done    map[lease.Key]int64  // the application's next offset for each partition
}

func newScript(t *testing.T) *script { return &script{t: t, now: time.Hour} }

// instance makes an instance ID from a name.
func instance(name string) (id lease.InstanceID) {
	copy(id[:], name)
	return id
}

// part returns the key of partition n of topic t.
func part(n int32) lease.Key { return lease.Key{Topic: "t", Partition: n} }

// partitionsOfT returns a subscription to partitions 0 to n-1 of topic t.
func partitionsOfT(n int32) lease.Interest {
	return lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: n}}}
}

func want(i ...lease.Interest) Wanted { return Wanted{Interests: i} }

// process starts a process that has already read the coordination topic up to its end.
func (s *script) process(name string, cfg Config, w Wanted) *proc {
	p := &proc{s: s, name: name, id: instance(name), keys: map[lease.Key]Action{}, done: map[lease.Key]int64{}, acks: true}
	cfg.Instance = p.id
	cfg.Client = cmp.Or(cfg.Client, name)
	cfg.TTL = cmp.Or(cfg.TTL, 10*time.Second)
	cfg.Seed = uint64(len(s.procs))
	p.log = history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})})
	for p.next < len(s.log) {
		rec := s.log[p.next]
		p.log.Take(&rec, nil, nil)
		p.next++
	}
	p.m = New(cfg, &Shared{Log: p.log, Planner: &policy.Planner{}}, p.clock(true))
	s.procs = append(s.procs, p)
	p.do(p.m.Want(w, p.clock(false)))
	return p
}

func (p *proc) clock(boot bool) Now {
	n := Now{Mono: p.s.now, Wall: p.s.now + p.wall + 1000*time.Hour}
	if boot {
		n.Boot = p.s.now + p.boot
	}
	return n
}

// do carries out a member's output.
func (p *proc) do(out Output) {
	s := p.s
	p.m.checkCaches(s.t)
	for _, a := range out.Appends {
		p.written = append(p.written, a.Record)
		p.at = append(p.at, s.now)
		switch {
		case p.lose != nil && p.lose(&a.Record):
		case p.silent:
			p.held = append(p.held, a.Record)
		default:
			p.send(a.Record)
		}
	}
	p.notices = append(p.notices, out.Notices...)
	if n, ok := p.m.TakePassNotice(); ok {
		p.notices = append(p.notices, n)
	}
	if out.Reopen {
		p.reopens++
	}
	p.wake = out.Wake
	p.ended = p.ended || out.Ended
	p.left = p.left || out.Left
	for _, a := range out.Actions {
		p.act(a)
	}
}

func (p *proc) send(rec lease.Record) {
	p.s.flights = append(p.s.flights, flight{p.s.now + writeDelay, p, rec})
}

func (p *proc) act(a Action) {
	p.actions = append(p.actions, a)
	_, numRunning := p.keys[a.Key]
	require.Equal(p.s.t, a.Kind != Start, numRunning, "%s: %v of %v", p.name, a.Kind, a.Key)
	switch a.Kind {
	case Start:
		p.keys[a.Key] = a
		if w, ok := p.log.World().Progress(a.Key.Topic, a.Key.Partition); ok && !a.Unread {
			p.done[a.Key] = max(w.Next, 0)
		}
	case Stop, Finish:
		require.Equal(p.s.t, p.keys[a.Key].Epoch, a.Epoch)
		delete(p.keys, a.Key)
	case Drain:
		if !p.manualDrain {
			p.drained(a.Key)
		}
	}
}

// drained completes the Drain of k.
func (p *proc) drained(k lease.Key) {
	var ps []Position
	if next, ok := p.done[k]; ok {
		ps = []Position{{Key: k, Epoch: p.keys[k].Epoch, Next: next}}
	}
	p.do(p.m.Drained(k, p.keys[k].Epoch, lease.TopicID{}, ps, p.clock(false)))
}

// commit reports that the application has finished every offset below next.
func (p *proc) commit(k lease.Key, next int64) {
	p.done[k] = next
	p.do(p.m.Positions([]Position{{Key: k, Epoch: p.keys[k].Epoch, Next: next}}, lease.Load{}, p.clock(false)))
}

func (p *proc) want(w Wanted)                         { p.do(p.m.Want(w, p.clock(false))) }
func (p *proc) leave(keep bool, grace time.Duration)  { p.do(p.m.Leave(keep, grace, p.clock(false))) }
func (p *proc) delivers(k lease.Key) bool             { _, ok := p.m.MayDeliver(k, p.clock(false)); return ok }
func (p *proc) lease(k lease.Key) (lease.Lease, bool) { return p.log.World().Lease(k) }
func (p *proc) holds(k lease.Key) bool                { l, ok := p.lease(k); return ok && l.Instance == p.id }
func (p *proc) numRunning() int                       { return len(p.keys) }
func (p *proc) has(kind NoticeKind) bool {
	return slices.ContainsFunc(p.notices, func(n Notice) bool { return n.Kind == kind })
}
func (p *proc) did(kind ActionKind, k lease.Key) bool {
	return slices.ContainsFunc(p.actions, func(a Action) bool { return a.Kind == kind && a.Key == k })
}

// kinds returns the kinds of the records that p wrote, starting at index from.
func (p *proc) kinds(from int) (kinds []lease.Kind) {
	for _, r := range p.written[from:] {
		kinds = append(kinds, r.Kind)
	}
	return kinds
}

// recordsOf returns the records of one kind that p wrote.
func (p *proc) recordsOf(kind lease.Kind) (recs []lease.Record) {
	for _, r := range p.written {
		if r.Kind == kind {
			recs = append(recs, r)
		}
	}
	return recs
}

// timesOf returns the times at which p wrote records of one kind.
func (p *proc) timesOf(kind lease.Kind) (at []time.Duration) {
	for i, r := range p.written {
		if r.Kind == kind {
			at = append(at, p.at[i])
		}
	}
	return at
}

// read makes p read all the records that have arrived, as one batch.
func (p *proc) read() {
	if p.crashed || p.readsBlocked || p.s.outage || p.next >= len(p.s.log) || p.ended || p.left {
		return
	}
	var events []lease.Event
	for p.next < len(p.s.log) && p.s.appendedAt[p.next]+readDelay <= p.s.now {
		rec := p.s.log[p.next]
		events, _ = p.log.Take(&rec, nil, events)
		p.next++
	}
	if events != nil {
		p.do(p.m.Step(events, p.clock(false)))
	}
}

// release sends the records that were held back, and ends p's silence.
func (p *proc) release() {
	p.silent = false
	for _, r := range p.held {
		p.send(r)
	}
	p.held = nil
}

// append adds a record directly to the coordination topic.
func (s *script) append(rec lease.Record) {
	rec.Offset = int64(len(s.log))
	s.log = append(s.log, rec)
	s.appendedAt = append(s.appendedAt, s.now)
}

// pass advances the clock by d, and runs everything that becomes due meanwhile.
func (s *script) pass(d time.Duration) {
	end := s.now + d
	for steps := 0; ; steps++ {
		if steps == 1_000_000 {
			s.t.Fatalf("the clock is stuck at %v", s.now)
		}
		next := end
		if !s.outage {
			for _, f := range s.flights {
				next = min(next, f.at)
			}
		}
		for _, p := range s.procs {
			if !p.crashed && !p.ended && !p.left {
				next = min(next, p.wake)
				if !s.outage && !p.readsBlocked && p.next < len(s.log) {
					next = min(next, s.appendedAt[p.next]+readDelay)
				}
			}
		}
		s.now = max(s.now, next)
		s.appendArrived()
		for _, p := range s.procs {
			p.read()
			if !p.crashed && !p.ended && !p.left && p.wake <= s.now {
				p.do(p.m.Tick(p.clock(true)))
				if p.wake <= s.now && !p.ended && !p.left {
					s.t.Fatalf("%s asks for another tick immediately after a tick", p.name)
				}
			}
		}
		if s.now >= end {
			return
		}
	}
}

// appendArrived appends the records whose write delay has passed.
func (s *script) appendArrived() {
	if s.outage {
		return
	}
	for len(s.flights) > 0 && s.flights[0].at <= s.now {
		f := s.flights[0]
		s.flights = s.flights[1:]
		s.append(f.rec)
		if f.from.acks && !f.from.crashed && !f.from.ended && !f.from.left {
			f.from.do(f.from.m.Acked(f.rec.Seq, f.from.clock(false)))
		}
	}
}

// until advances the clock until done returns true. It fails the test if that takes longer than d.
func (s *script) until(d time.Duration, what string, done func() bool) {
	s.t.Helper()
	for end := s.now + d; !done(); s.pass(ms) {
		if s.now >= end {
			s.t.Fatalf("timed out after %v waiting for: %s", d, what)
		}
	}
}

func (k ActionKind) String() string {
	return [...]string{"-", "start", "drain", "stop", "finish", "resume"}[k]
}

func (p *proc) String() string { return fmt.Sprintf("%s %v", p.name, p.keys) }

// unconfirmed returns the latest offset that was reported for a partition and has not been read back yet.
func (m *Member) unconfirmed(k lease.Key) (Position, bool) {
	if d := m.heartbeat.dirty[k]; d != nil {
		return d.Position, true
	}
	return Position{}, false
}

func encodedSize(r lease.Record) int { return len(wire.AppendRecord(nil, &r)) }
