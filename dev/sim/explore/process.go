package explore

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// procState is the state of a process between two steps. It is immutable: each step creates a new one.
type procState struct {
	node        int32               // how far it has read, as a node in the tree of the coordination topic's possible contents
	m           *member.Member      // nil until the process has built a world state
	baseWaiter  *history.BaseWaiter // set while it waits for a record from which it can build the world state
	shared      *member.Shared
	now         time.Duration // when it last ran, by its own clock
	wake        time.Duration
	claims      []claim
	lateMessage []lateMessage
	written     uint8 // how many records it has written since the set-up
	instances   uint8 // how many instances it has had, including the current one
	deliverable []mask
}

// claim is a partition or whole topic that the process runs, with the state of the application that reads it.
type claim struct {
	key           uint8 // an index into Config.Keys
	epoch         int64
	next          int64 // the next offset to deliver
	done          int64 // the lowest unfinished offset
	finishedAhead uint8 // one bit for each offset that was finished out of order
	draining      bool
}

// busy reports whether a message is in flight.
func (r *claim) busy() bool { return r.next > r.done }

// lateMessage is a message that is still being processed although its claim has ended.
type lateMessage struct {
	key    uint8
	epoch  int64
	offset int64
}

// mask has one bit for each of Config.Keys. The value unknown marks a cache entry that has not been computed yet.
type mask uint8

const unknown mask = 1 << 7

// clone returns a copy that the caller may modify.
func (l *procState) clone() *procState {
	c := *l
	c.claims, c.lateMessage, c.deliverable = slices.Clone(l.claims), slices.Clone(l.lateMessage), nil
	return &c
}

// digest returns a hash of a process's state. Two states with the same digest behave identically from then on.
func (sp *space) digest(proc int, l *procState) [16]byte {
	b := append(sp.buf[:0], byte(proc), l.written, l.instances, byte(len(l.claims)))
	b = binary.LittleEndian.AppendUint32(b, uint32(l.node))
	b = binary.LittleEndian.AppendUint64(b, uint64(max(l.wake-l.now, 0)))
	for _, r := range l.claims {
		b = append(b, r.key, byte(r.next), byte(r.done), r.finishedAhead)
		b = binary.LittleEndian.AppendUint64(b, uint64(r.epoch))
		if r.draining {
			b = append(b, 1)
		}
	}
	b = append(b, byte(len(l.lateMessage)))
	for _, r := range l.lateMessage {
		b = append(b, r.key, byte(r.offset))
		b = binary.LittleEndian.AppendUint64(b, uint64(r.epoch))
	}
	switch {
	case l.baseWaiter != nil:
		b = l.baseWaiter.AppendTimes(b, l.now, sp.horizon)
	case sp.cfg.SeparateLogs:
		b = l.shared.Log.AppendTimes(b, l.now, sp.horizon)
		fallthrough
	default:
		b = l.m.AppendBinary(b, l.now, sp.horizon, sp.grain)
	}
	sp.buf = b
	sum := sha256.Sum256(b)
	return [16]byte(sum[:16])
}

// intern returns the index of a process's state, and adds the state if it is new.
func (sp *space) intern(proc int, l *procState) int32 {
	d := sp.digest(proc, l)
	if id, ok := sp.procStateIndex[d]; ok && !sp.noInterning {
		return id
	}
	id := int32(len(sp.procStates))
	sp.procStateIndex[d] = id
	sp.procStates = append(sp.procStates, l)
	return id
}

// monoStart is the reading of a process's monotonic clock at its start. The wall clock and the boot
// clock differ from it by the constants wall and boot, because the explorer neither suspends machines
// nor adjusts clocks.
const (
	monoStart = time.Hour
	wall      = 1_000_000 * time.Hour
	boot      = 1000 * time.Hour
)

// clock returns the readings of the process's clocks. The boot clock is read only on ticks.
func (l *procState) clock(tick bool) member.Now {
	n := member.Now{Mono: l.now, Wall: l.now + wall}
	if tick {
		n.Boot = l.now + boot
	}
	return n
}

// deliverableKeys returns the partitions and whole topics that a process may deliver once the given
// number of time steps has passed since it last ran. It asks Member.MayDeliver and caches the result.
func (sp *space) deliverableKeys(proc int, id int32, age uint8) mask {
	l := sp.procStates[id]
	if l.deliverable == nil {
		l.deliverable = make([]mask, sp.maxAge+1)
		for i := range l.deliverable {
			l.deliverable[i] = unknown
		}
	}
	if h := l.deliverable[age]; h != unknown {
		return h
	}
	var h mask
	at := *l
	at.now += sp.elapsed(proc, age)
	for i, k := range sp.cfg.Keys {
		if l.m == nil {
			break
		}
		if _, ok := l.m.MayDeliver(k, at.clock(false)); ok {
			h |= 1 << i
		}
	}
	l.deliverable[age] = h
	return h
}

// newInstance creates a new member for the process, with a new instance ID. It starts from the records
// that the process has read.
func (sp *space) newInstance(proc int, l *procState, instances uint8) (*procState, member.Output) {
	p := &sp.cfg.Procs[proc]
	l = &procState{node: l.node, shared: l.shared, now: l.now, lateMessage: l.lateMessage, written: l.written, instances: instances}
	l.m = member.New(member.Config{
		Instance: instanceOf(proc, int(instances)), Client: p.client(), Host: "h", Group: "g", TTL: p.ttl(),
		CommitInterval: 2 * sp.cfg.Quantum,
	}, l.shared, l.clock(false))
	out := l.m.Want(p.Wanted, l.clock(false))
	tick := l.m.Tick(l.clock(true))
	out.Appends = append(out.Appends, tick.Appends...)
	out.Wake = tick.Wake
	return l, out
}

// applyActions carries out a member's actions, which start, drain and stop claims.
func (sp *space) applyActions(l *procState, actions []member.Action) {
	for _, a := range actions {
		key := slices.Index(sp.cfg.Keys, a.Key)
		if key < 0 {
			continue
		}
		i := slices.IndexFunc(l.claims, func(r claim) bool { return r.key == uint8(key) })
		switch a.Kind {
		case member.Start:
			if a.Unread {
				continue
			}
			if i >= 0 {
				l.end(i)
			}
			r := claim{key: uint8(key), epoch: a.Epoch}
			if p, ok := l.shared.Log.World().Progress(a.Key.Topic, a.Key.Partition); ok && a.Key.Partition >= 0 {
				r.next = max(p.Next, 0)
			}
			r.finishedAhead = sp.recorded(l.shared.Log, a.Key)
			r.done = r.next
			l.claims = append(l.claims, r)
			slices.SortFunc(l.claims, func(x, y claim) int { return int(x.key) - int(y.key) })
		case member.Drain:
			if i >= 0 {
				l.claims[i].draining = true
			}
		case member.Resume:
			if i >= 0 {
				l.claims[i].draining = false
			}
		case member.Stop, member.Finish:
			if i >= 0 {
				l.end(i)
			}
		}
	}
}

// end ends the claim at index i. Its message in flight may be finished later, or never.
func (l *procState) end(i int) {
	r := l.claims[i]
	l.claims = slices.Delete(l.claims, i, i+1)
	if r.busy() {
		l.lateMessage = append(l.lateMessage, lateMessage{r.key, r.epoch, r.done})
	}
}

// position returns the committed offset and finished ranges to report for a claim, or nil for a whole topic.
func (sp *space) position(r *claim) []member.Position {
	k := sp.cfg.Keys[r.key]
	if k.Partition == lease.WholeTopic {
		return nil
	}
	return []member.Position{{Key: k, TopicID: sp.cfg.dataTopicID(), Epoch: r.epoch, Next: r.done, Finished: r.ranges()}}
}
