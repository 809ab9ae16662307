package explore

import (
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// actionKind is the kind of an action.
type actionKind uint8

// These are the actions that the explorer can choose at each step. Nothing happens unless it is chosen:
// a record that is never appended is lost, and a process that is never run is paused.
const (
	advance      actionKind = iota + 1 // time advances by Config.Quantum
	tick                               // a process's timer fires
	read                               // a process reads the next record
	readAll                            // a process reads all remaining records as one batch
	appendOne                          // a record is appended to the coordination topic
	appendCopy                         // a record is appended, and a duplicate of it stays in flight
	trigger                            // one of Config.Triggers happens
	take                               // an application receives the next message of a partition
	finish                             // an application finishes its message in flight, and the offset is reported
	finishLate                         // an application finishes a message whose claim has ended
	drained                            // a drain completes, because no message is in flight
	drainTimeout                       // a drain ends although a message is in flight
	overtake                           // a later message is received and finished while an earlier one is in flight
)

// actionNames holds the words that scripts use for the actions. "wish" fires a trigger, and "cut" is a drain timeout.
var actionNames = [...]string{advance: "advance", tick: "tick", read: "read", readAll: "readall", appendOne: "append",
	appendCopy: "copy", trigger: "wish", take: "take", finish: "finish", finishLate: "late", drained: "drained", drainTimeout: "cut", overtake: "overtake"}

// action is one step that the explorer can choose, such as appending a record or advancing time.
type action struct {
	kind actionKind
	proc uint8
	arg  int32 // the index of a partition, trigger, late message or record, depending on kind
}

// outcome is the result of running a process for one action.
type outcome struct {
	procState   int32 // the process's new state, or -1 if it has exited
	records     []int32
	outOfBounds bool // the process has written more records than the Config allows
}

// call holds all inputs of running a process for one action. Equal calls have equal outcomes, so it
// serves as a cache key.
type call struct {
	procState int32
	target    int32 // how far the process reads, as a node in the tree of the coordination topic's possible contents
	arg       int32
	age       uint8
	kind      actionKind
}

// runCached returns the outcome of a call, from the cache if possible.
func (sp *space) runCached(proc int, c call) outcome {
	if o, ok := sp.calls[c]; ok && !sp.noInterning {
		return o
	}
	o := sp.runProcess(proc, c)
	if !sp.noInterning {
		sp.calls[c] = o
	}
	return o
}

// runProcess computes the outcome of a call.
func (sp *space) runProcess(proc int, c call) outcome {
	l := sp.procStates[c.procState].clone()
	l.now += sp.elapsed(proc, c.age)
	if l.baseWaiter != nil {
		return sp.runWithoutBase(proc, l, c)
	}
	var events []lease.Event
	if sp.cfg.SeparateLogs {
		log := l.shared.Log.Clone()
		log.Own(l.m.Instance())
		l.shared = &member.Shared{Log: log, Planner: &policy.Planner{}}
	}
	if c.kind == read || c.kind == readAll {
		for at, ok := sp.next(l.node, c.target); ok; at, ok = sp.next(at, c.target) {
			if sp.cfg.SeparateLogs {
				rec := sp.recordAt(sp.nodes[at].rec, int64(sp.nodes[at].depth-1))
				events, _ = l.shared.Log.Take(&rec, sp.recs[sp.nodes[at].rec].value, events)
			} else {
				events = append(events, sp.nodes[at].events...)
			}
		}
		l.node = c.target
		if !sp.cfg.SeparateLogs {
			l.shared = sp.nodes[c.target].shared
		}
	}
	l.m = l.m.Clone(l.shared)
	var out member.Output
	switch c.kind {
	case tick:
		out = l.m.Tick(l.clock(true))
	case read, readAll:
		out = l.m.Step(events, l.clock(false))
	case trigger:
		out = sp.fire(l, &sp.cfg.Triggers[c.arg])
	case take:
		l.claims[l.claimOf(c.arg)].next++
		out.Wake = l.wake
	case finish:
		r := &l.claims[l.claimOf(c.arg)]
		r.done = r.unfinishedFrom(r.done + 1)
		r.next = r.done
		out = l.m.Positions(sp.position(r), lease.Load{}, l.clock(false))
	case overtake:
		r := &l.claims[l.claimOf(c.arg)]
		r.finishedAhead |= 1 << r.unfinishedFrom(r.next)
		out = l.m.Positions(sp.position(r), lease.Load{}, l.clock(false))
	case finishLate:
		f := l.lateMessage[c.arg]
		l.lateMessage = slices.Delete(l.lateMessage, int(c.arg), int(c.arg)+1)
		out = l.m.Positions([]member.Position{{Key: sp.cfg.Keys[f.key], Epoch: f.epoch, Next: f.offset + 1}}, lease.Load{}, l.clock(false))
	case appendOne:
		out = l.m.Acked(uint64(c.arg), l.clock(false))
	case drained, drainTimeout:
		r := &l.claims[l.claimOf(c.arg)]
		out = l.m.Drained(sp.cfg.Keys[r.key], r.epoch, sp.cfg.dataTopicID(), sp.position(r), l.clock(false))
		if r.busy() {
			l.lateMessage = append(l.lateMessage, lateMessage{r.key, r.epoch, r.done})
			r.next = r.done
		}
	}
	return sp.handleOutput(proc, l, out)
}

// runWithoutBase runs a process that is waiting for a base, a record from which it can build the world
// state. Once the process has one, it applies the later records that it has read, and joins.
func (sp *space) runWithoutBase(proc int, l *procState, c call) outcome {
	b := l.baseWaiter.Clone()
	l.baseWaiter = b
	target := l.node
	if c.kind != tick {
		target = c.target
	}
	for at, ok := sp.next(l.node, target); ok; at, ok = sp.next(at, target) {
		rec := sp.recordAt(sp.nodes[at].rec, int64(sp.nodes[at].depth-1))
		b.Add(&rec, sp.recs[sp.nodes[at].rec].value, l.now)
		l.node = at
	}
	if base, found := b.Base(); found {
		l.shared = &member.Shared{Log: sp.follow(base, l.node), Planner: &policy.Planner{}}
		l, out := sp.newInstance(proc, l, l.instances+1)
		return sp.handleOutput(proc, l, out)
	}
	records, wake := b.Tick(l.now, 3<<20)
	var o outcome
	for i := range records {
		o.records = append(o.records, sp.write(proc, records[i]))
	}
	l.wake = wake
	return sp.internOutcome(proc, l, o)
}

// follow rebuilds the world state from a base (a starting point, such as a snapshot) up to the given
// node's last record. It checks that the result equals the node's own world state (invariant S1).
func (sp *space) follow(base history.Base, to int32) *history.Log {
	var path []int32
	for at := to; int64(sp.nodes[at].depth) > base.From; at = sp.nodes[at].parent {
		path = append(path, at)
	}
	log := history.NewLog(history.Base{From: base.From, World: base.World.Clone(), Hash: base.Hash, Extension: base.Extension})
	for _, at := range slices.Backward(path) {
		rec := sp.recordAt(sp.nodes[at].rec, int64(sp.nodes[at].depth-1))
		log.Take(&rec, sp.recs[sp.nodes[at].rec].value, nil)
	}
	if sp.violation == "" && log.World().Digest() != sp.nodes[to].log().World().Digest() {
		sp.violation = "S1: replaying from a base produces a different world state"
	}
	return log
}

// fire calls the member's method for an external event, such as Member.Leave for a shutdown.
func (sp *space) fire(l *procState, w *Trigger) member.Output {
	now := l.clock(false)
	switch w.Kind {
	case Leave:
		return l.m.Leave(false, 0, now)
	case Park:
		return l.m.Leave(true, 2*sp.horizon, now)
	case Abandon:
		return l.m.Abandon(now)
	case Seek:
		return l.m.Seek(w.Key, lease.TopicID{}, w.Next, lease.NoEpoch, now)
	}
	panic(fmt.Sprintf("explore: a running member cannot handle the trigger %s", triggerNames[w.Kind]))
}

// handleOutput carries out a member's output.
func (sp *space) handleOutput(proc int, l *procState, out member.Output) outcome {
	var o outcome
	add := func(appends []member.Append) {
		for i := range appends {
			o.records = append(o.records, sp.write(proc, appends[i].Record))
		}
	}
	add(out.Appends)
	sp.applyActions(l, out.Actions)
	if sp.cfg.SeparateLogs {
		for _, rec := range l.shared.Log.TakeSnapshot() {
			o.records = append(o.records, sp.write(proc, rec))
		}
	}
	if out.Ended && !out.Left {
		for len(l.claims) > 0 {
			l.end(0)
		}
		l, out = sp.newInstance(proc, l, l.instances+1)
		add(out.Appends)
	}
	l.wake = out.Wake
	if out.Left {
		l = nil
	}
	return sp.internOutcome(proc, l, o)
}

// internOutcome counts the records that a process has written, and interns its new state. l is nil if
// the process has exited.
func (sp *space) internOutcome(proc int, l *procState, o outcome) outcome {
	o.procState = -1
	if l == nil {
		return o
	}
	if sp.afterSetUp {
		if l.written += uint8(len(o.records)); int(l.written) > sp.cfg.written(proc) {
			return outcome{outOfBounds: true}
		}
	}
	o.procState = sp.intern(proc, l)
	return o
}

// write interns a record, and returns its index.
func (sp *space) write(proc int, rec lease.Record) int32 {
	v := value(&rec)
	if id, ok := sp.recIndex[string(v)]; ok {
		return id
	}
	id := int32(len(sp.recs))
	sp.recIndex[string(v)] = id
	sp.recs = append(sp.recs, record{rec, v, sp.cfg.label(proc, &rec), int8(proc)})
	return id
}

func (l *procState) claimOf(key int32) int {
	return slices.IndexFunc(l.claims, func(r claim) bool { return int32(r.key) == key })
}
