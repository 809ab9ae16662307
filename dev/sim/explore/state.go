package explore

import (
	"math/bits"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// state is the complete state of the group, the coordination topic and the network at one moment.
type state struct {
	tip        int32           // the node that holds the coordination topic's contents
	afterSetUp uint8           // how many records were appended after the set-up
	copies     uint8           // how many of the appended records left a duplicate in flight
	triggered  uint8           // one bit for each trigger that has happened
	n          uint8           // the number of records in flight
	age        [maxProcs]uint8 // how many time steps ago each process last ran
	instances  [maxProcs]uint8 // how many instances each process has had
	finished   [maxKeys]uint8  // for each partition, one bit per message that an owner has finished since the latest Seek
	procState  [maxProcs]int32 // the index of each process's state, or -1 if it is not running
	inFlight   [maxInFlight]int32
}

// hash returns a 128-bit hash of the whole state.
func (s *state) hash() [2]uint64 {
	h := [2]uint64{0x9e3779b97f4a7c15, 0xd1b54a32d192ed03}
	word := func(w uint64) {
		h[0] = mix(h[0]^w, 0xa0761d6478bd642f)
		h[1] = mix(h[1]^w, 0xe7037ed1a0b428db) + h[0]
	}
	word(uint64(uint32(s.tip)) | uint64(s.afterSetUp)<<32 | uint64(s.copies)<<40 | uint64(s.triggered)<<48 | uint64(s.n)<<56)
	var small [16]byte
	copy(small[:4], s.age[:])
	copy(small[4:8], s.instances[:])
	copy(small[8:12], s.finished[:])
	word(le(small[:8]))
	word(le(small[8:]) | uint64(uint32(s.procState[0]))<<32)
	word(uint64(uint32(s.procState[1])) | uint64(uint32(s.procState[2]))<<32)
	word(uint64(uint32(s.procState[3])))
	for i := 0; i < int(s.n); i += 2 {
		w := uint64(uint32(s.inFlight[i]))
		if i+1 < int(s.n) {
			w |= uint64(uint32(s.inFlight[i+1])) << 32
		}
		word(w)
	}
	return h
}

func le(b []byte) (w uint64) {
	for i, x := range b {
		w |= uint64(x) << (8 * i)
	}
	return w
}

func mix(a, b uint64) uint64 {
	hi, lo := bits.Mul64(a, b)
	return hi ^ lo
}

// elapsed returns how far a process's clock advances in the given number of time steps.
func (sp *space) elapsed(proc int, age uint8) time.Duration {
	return sp.step[proc] * time.Duration(age)
}

// addInFlight adds records to the sorted set of records in flight. It returns false if they do not fit.
func (s *state) addInFlight(records []int32) bool {
	for _, r := range records {
		list := s.inFlight[:s.n]
		i, there := slices.BinarySearch(list, r)
		if there {
			continue
		}
		if int(s.n) == maxInFlight {
			return false
		}
		copy(s.inFlight[i+1:s.n+1], s.inFlight[i:s.n])
		s.inFlight[i] = r
		s.n++
	}
	return true
}

func (s *state) removeInFlight(i int) {
	copy(s.inFlight[i:], s.inFlight[i+1:s.n])
	s.n--
	s.inFlight[s.n] = 0
}

// actions appends all actions that are possible in s to buf.
func (sp *space) actions(s *state, buf []action) []action {
	for p := range sp.cfg.Procs {
		id := s.procState[p]
		if id < 0 {
			continue
		}
		l, proc := sp.procStates[id], uint8(p)
		if l.now+sp.elapsed(p, s.age[p]) >= l.wake {
			buf = append(buf, action{kind: tick, proc: proc})
		}
		if at, ok := sp.next(l.node, s.tip); ok {
			buf = append(buf, action{kind: read, proc: proc})
			if sp.cfg.Batches && at != s.tip {
				buf = append(buf, action{kind: readAll, proc: proc})
			}
		}
		buf = sp.applications(s, p, l, buf)
	}
	if int(s.afterSetUp) < sp.cfg.Records {
		for i := range s.n {
			buf = append(buf, action{kind: appendOne, arg: s.inFlight[i]})
			if int(s.copies) < sp.cfg.Copies {
				buf = append(buf, action{kind: appendCopy, arg: s.inFlight[i]})
			}
		}
	}
	for i := range sp.cfg.Triggers {
		if s.triggered&(1<<i) == 0 && sp.canTrigger(s, &sp.cfg.Triggers[i]) {
			buf = append(buf, action{kind: trigger, proc: uint8(sp.cfg.proc(sp.cfg.Triggers[i].Proc)), arg: int32(i)})
		}
	}
	for p := range sp.cfg.Procs {
		if s.procState[p] >= 0 && s.age[p] < sp.maxAge {
			return append(buf, action{kind: advance})
		}
	}
	return buf
}

// applications appends the possible actions of process p's application to buf.
func (sp *space) applications(s *state, p int, l *procState, buf []action) []action {
	proc := uint8(p)
	for i := range l.claims {
		r := &l.claims[i]
		k := int32(r.key)
		switch {
		case r.busy():
			if !r.draining || sp.cfg.Messages > 0 {
				buf = append(buf, action{finish, proc, k})
			}
			if r.draining {
				buf = append(buf, action{drainTimeout, proc, k})
			}
			if sp.cfg.Ranges && int(r.unfinishedFrom(r.next)) < sp.cfg.Messages && sp.deliverableKeys(p, s.procState[p], s.age[p])&(1<<r.key) != 0 {
				buf = append(buf, action{overtake, proc, k})
			}
		case r.draining:
			buf = append(buf, action{drained, proc, k})
		case int(r.next) < sp.cfg.Messages && sp.deliverableKeys(p, s.procState[p], s.age[p])&(1<<r.key) != 0:
			buf = append(buf, action{take, proc, k})
		}
	}
	for i := range l.lateMessage {
		buf = append(buf, action{finishLate, proc, int32(i)})
	}
	return buf
}

func (sp *space) canTrigger(s *state, w *Trigger) bool {
	running := s.procState[sp.cfg.proc(w.Proc)] >= 0
	return running != (w.Kind == Start)
}

// apply performs one action. ok is false if a bound of the Config forbids it.
func (sp *space) apply(s state, a action) (next state, ok bool, violation string) {
	switch a.kind {
	case advance:
		for p := range sp.cfg.Procs {
			if s.procState[p] >= 0 && s.age[p] < sp.maxAge {
				s.age[p]++
			}
		}
		return s, true, sp.checkSingleOwner(&s)
	case appendOne, appendCopy:
		return sp.appendToLog(s, a)
	}
	p := int(a.proc)
	if a.kind == trigger {
		s.triggered |= 1 << a.arg
		if sp.cfg.Triggers[a.arg].Kind == Start {
			return sp.start(s, p)
		}
	}
	c := call{procState: s.procState[p], arg: a.arg, age: s.age[p], kind: a.kind}
	switch a.kind {
	case read:
		c.target, _ = sp.next(sp.procStates[c.procState].node, s.tip)
	case readAll:
		c.target = s.tip
	case finish:
		l := sp.procStates[c.procState]
		r := &l.claims[l.claimOf(a.arg)]
		sp.noteFinished(&s, lateMessage{r.key, r.epoch, r.done})
	case overtake:
		l := sp.procStates[c.procState]
		r := &l.claims[l.claimOf(a.arg)]
		sp.noteFinished(&s, lateMessage{r.key, r.epoch, r.unfinishedFrom(r.next)})
	case finishLate:
		sp.noteFinished(&s, sp.procStates[c.procState].lateMessage[a.arg])
	}
	o := sp.runCached(p, c)
	if o.outOfBounds {
		return s, false, ""
	}
	return sp.applyOutcome(s, p, o)
}

// applyOutcome stores the outcome of running process p in the state, and checks ownership.
func (sp *space) applyOutcome(s state, p int, o outcome) (state, bool, string) {
	s.procState[p], s.age[p] = o.procState, 0
	if o.procState >= 0 {
		s.instances[p] = sp.procStates[o.procState].instances
	}
	if !sp.afterSetUp || int(s.afterSetUp) < sp.cfg.Records {
		if !s.addInFlight(o.records) {
			sp.full = true
			return s, false, ""
		}
	}
	if sp.violation != "" {
		return s, true, sp.violation
	}
	return s, true, sp.checkSingleOwner(&s)
}

// start starts a process. It has read all existing records, unless it is a Newcomer, which can read none of them.
func (sp *space) start(s state, p int) (state, bool, string) {
	l := &procState{node: s.tip, shared: sp.nodes[s.tip].shared, now: monoStart, instances: s.instances[p]}
	var o outcome
	if sp.cfg.Procs[p].Newcomer {
		from := int64(sp.nodes[s.tip].depth)
		l.baseWaiter = history.NewBaseWaiter(history.NewScan(topicID, from), from-1, uint64(p)+1, l.now)
		o = sp.runWithoutBase(p, l, call{kind: tick})
	} else {
		if sp.cfg.SeparateLogs {
			l.shared = &member.Shared{Log: l.shared.Log.Clone(), Planner: &policy.Planner{}}
		}
		var out member.Output
		l, out = sp.newInstance(p, l, l.instances+1)
		o = sp.handleOutput(p, l, out)
	}
	if o.outOfBounds {
		return s, false, ""
	}
	return sp.applyOutcome(s, p, o)
}

// appendToLog appends a record in flight to the coordination topic.
func (sp *space) appendToLog(s state, a action) (state, bool, string) {
	i, there := slices.BinarySearch(s.inFlight[:s.n], a.arg)
	if !there {
		return s, false, ""
	}
	before := sp.nodes[s.tip].log().World()
	tip, violation := sp.appendRecord(s.tip, a.arg)
	s.tip = tip
	if a.kind == appendOne {
		s.removeInFlight(i)
	} else {
		s.copies++
	}
	if sp.afterSetUp {
		s.afterSetUp++
		if int(s.afterSetUp) == sp.cfg.Records { // no more records may be appended, so those in flight are lost
			s.inFlight, s.n = [maxInFlight]int32{}, 0
		}
	}
	if violation == "" && sp.cfg.Messages > 0 {
		violation = sp.checkFinished(&s, &sp.recs[a.arg].rec, before, sp.nodes[tip].log().World())
	}
	if violation == "" && sp.cfg.Acks {
		return sp.ack(s, a.arg)
	}
	return s, true, violation
}

// ack passes the broker's acknowledgement of a record to its author.
func (sp *space) ack(s state, rec int32) (state, bool, string) {
	r := &sp.recs[rec]
	p := int(r.proc)
	if s.procState[p] < 0 || r.rec.Instance.IsZero() || instanceOf(p, int(sp.procStates[s.procState[p]].instances)) != r.rec.Instance {
		return s, true, ""
	}
	o := sp.runCached(p, call{procState: s.procState[p], arg: int32(r.rec.Seq), age: s.age[p], kind: appendOne})
	if o.outOfBounds {
		return s, false, ""
	}
	return sp.applyOutcome(s, p, o)
}

// noteFinished records that a message is finished, provided that the lease under which it was delivered
// is still current.
func (sp *space) noteFinished(s *state, m lateMessage) {
	if held, ok := sp.nodes[s.tip].log().World().Lease(sp.cfg.Keys[m.key]); ok && held.Epoch == m.epoch && m.offset < 8 {
		s.finished[m.key] |= 1 << m.offset
	}
}

// checkFinished checks that a committed offset passes only messages that an owner has finished since
// the latest Seek (invariant S4).
func (sp *space) checkFinished(s *state, rec *lease.Record, before, after *lease.World) string {
	for i, k := range sp.cfg.Keys {
		if k.Partition == lease.WholeTopic {
			continue
		}
		was, _ := before.Progress(k.Topic, k.Partition)
		is, known := after.Progress(k.Topic, k.Partition)
		author := after.Instance(rec.Instance)
		if rec.Kind == lease.KindDirective && rec.Directive.Key == k && author != nil && author.Renewed == after.Last() {
			s.finished[i] = 0
			continue
		}
		for o := max(was.Next, 0); known && o < min(is.Next, 8); o++ {
			if s.finished[i]&(1<<o) == 0 {
				return "S4: the committed offset of " + keyName(k) + " passes an unfinished message"
			}
		}
	}
	return sp.checkRanges(s)
}
