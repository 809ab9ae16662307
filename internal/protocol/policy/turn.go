package policy

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Free returns the free keys that some member may claim, including pinned ones, sorted. A whole
// topic and its partitions can both be listed, but no listed key conflicts with a lease.
func (p *Plan) Free() []lease.Key {
	keys := make([]lease.Key, len(p.free))
	for i := range p.free {
		keys[i] = p.free[i].key
	}
	return keys
}

func (p *Plan) findFree(k lease.Key) *freeKey {
	k, _ = p.Lead(k)
	i, ok := slices.BinarySearchFunc(p.free, k, func(f freeKey, k lease.Key) int { return lease.CompareKeys(f.key, k) })
	if !ok {
		return nil
	}
	return &p.free[i]
}

// Planned returns the free keys for which id has the first turn, sorted. They are the keys for
// which TurnOf returns 0.
func (p *Plan) Planned(id lease.InstanceID) []lease.Key {
	m, ok := p.index[id]
	if !ok {
		return nil
	}
	var keys []lease.Key
	for i := range p.free {
		f := &p.free[i]
		if f.to == m || f.to < 0 && p.TurnWithin(f.key, id, 1) == 0 {
			keys = append(keys, f.key)
		}
	}
	return keys
}

// Claimant returns the member that has the given turn to claim a free key, or false if there are
// not that many. Turn 0 belongs to the member that the plan names. The others that may claim the
// key follow by class, and in the key's rendezvous order within each class.
func (p *Plan) Claimant(k lease.Key, turn int) (id lease.InstanceID, ok bool) {
	f := p.findFree(k)
	if f == nil || turn < 0 {
		return lease.InstanceID{}, false
	}
	if turn == 0 && f.to >= 0 {
		return p.members[f.to].id, true
	}
	order := p.claimOrder(f)
	if turn >= len(order) {
		return lease.InstanceID{}, false
	}
	return order[turn], true
}

// TurnOf returns an instance's turn to claim a free key, counting from 0, or -1 if it may not claim
// the key.
func (p *Plan) TurnOf(k lease.Key, id lease.InstanceID) int { return p.TurnWithin(k, id, math.MaxInt) }

// TurnWithin is like TurnOf, but returns limit for every turn from limit on. It stops counting
// there, so the members of a large group need not compute the whole order.
func (p *Plan) TurnWithin(k lease.Key, id lease.InstanceID, limit int) int {
	f := p.findFree(k)
	m, ok := p.index[id]
	if f == nil || !ok {
		return -1
	}
	own := p.class(f, m)
	if own == excluded {
		return -1
	}
	turn := 0
	x := keyBytes(f.key)
	mine := lease.Place(x, id)
	for o := range p.candidates(f) {
		c := p.class(f, o)
		if c == own && o != m {
			theirs := lease.Place(x, p.members[o].id)
			if bytes.Compare(theirs[:], mine[:]) > 0 {
				turn++
			}
		} else if c < own {
			turn++
		}
		if turn == limit {
			break
		}
	}
	return turn
}

// The classes of the members that may claim a free key, in order of priority: those that have
// pinned it, the one that the plan names, ordinary subscribers, those that are assigned nothing
// new, and those whose unfit mark for the key counts.
const (
	manual = iota
	named
	ordinary
	deferred
	unfit
	excluded // may not claim it
)

// class returns the class of member m for a free key.
func (p *Plan) class(f *freeKey, m int32) int {
	if f.pinned && p.isPinned(m, f.key) {
		return manual
	}
	if f.pool < 0 {
		return excluded
	}
	u, ok := p.subscriberIn(f.pool, m)
	switch {
	case !ok || p.room(u) == 0, f.reserved && f.to != m:
		return excluded
	case f.to == m:
		return named
	case p.isUnfit(m, f.key):
		return unfit
	case p.getsNothing[m]:
		return deferred
	}
	return ordinary
}

// candidates yields, once each, the members that may be able to claim a free key.
func (p *Plan) candidates(f *freeKey) iter.Seq[int32] {
	return func(yield func(int32) bool) {
		if f.pinned {
			for m := range p.members {
				if !yield(int32(m)) {
					return
				}
			}
			return
		}
		for u := range p.wanting(f.pool) {
			if !yield(p.subscribers[u].member) {
				return
			}
		}
	}
}

// claimOrder returns the members that may claim a free key, by class, and in the key's rendezvous
// order within each class.
func (p *Plan) claimOrder(f *freeKey) []lease.InstanceID {
	var class [excluded][]lease.InstanceID
	for m := range p.candidates(f) {
		if c := p.class(f, m); c != excluded {
			class[c] = append(class[c], p.members[m].id)
		}
	}
	x := keyBytes(f.key)
	var order []lease.InstanceID
	for _, ids := range class {
		if len(ids) > 1 {
			lease.Rank(x, ids)
		}
		order = append(order, ids...)
	}
	return order
}

// keyBytes encodes a key for its rendezvous order: the topic name, a zero byte, and the partition
// as four bytes, big-endian.
func keyBytes(k lease.Key) []byte {
	return binary.BigEndian.AppendUint32(append([]byte(k.Topic), 0), uint32(k.Partition))
}

// Greedy returns the free keys that id's greedy subscriptions may claim immediately, sorted and
// limited to as many as they have room for. If there are more, the choice starts at a position
// derived from id, so that several greedy members tend to choose different keys.
func (p *Plan) Greedy(id lease.InstanceID) []lease.Key {
	m, ok := p.index[id]
	if !ok {
		return nil
	}
	var keys []lease.Key
	for u := p.members[m].from; u < p.members[m].to; u++ {
		if p.kinds[p.subscribers[u].kind].greedy {
			keys = append(keys, p.greedy(m, u)...)
		}
	}
	slices.SortFunc(keys, lease.CompareKeys)
	return keys
}

func (p *Plan) greedy(m, u int32) []lease.Key {
	var keys []lease.Key
	room := p.room(u)
	if room == 0 {
		return nil
	}
	for i := range p.free {
		f := &p.free[i]
		if f.pinned || f.reserved || p.isUnfit(m, f.key) {
			continue
		}
		if of, ok := p.subscriberIn(f.pool, m); ok && of == u {
			keys = append(keys, f.key)
		}
	}
	if int64(len(keys)) <= int64(room) {
		return keys
	}
	id := p.members[m].id
	begin := int(binary.BigEndian.Uint64(id[:8]) % uint64(len(keys)))
	return slices.Concat(keys[begin:], keys[:begin])[:room]
}

// Successor returns the instance that should get k if its holder must release it now, or zero if
// there is none. The holder may be draining, terminating, above its maximum, or unfit. Instances
// for which not returns true are excluded.
//
// The plan's own choice comes first. Otherwise it is the subscriber with room that is furthest
// below its share, with ties broken by k's rendezvous order. A greedy subscriber is chosen only if
// there is no other.
func (p *Plan) Successor(k lease.Key, holder lease.InstanceID, not func(lease.InstanceID) bool) lease.InstanceID {
	if m, ok := p.findMove(k); ok && m.From == holder && !m.Successor().IsZero() && (not == nil || !not(m.To)) {
		return m.To
	}
	from, ok := p.index[holder]
	if !ok {
		from = -1
	}
	k, _ = p.Lead(k)
	u, ok := p.bestSuccessor(k, from, p.rooms(), p.ahead, not)
	if !ok {
		return lease.InstanceID{}
	}
	return p.members[p.subscribers[u].member].id
}

// bestSuccessor returns the subscriber that should get k; see Successor.
func (p *Plan) bestSuccessor(k lease.Key, holder int32, room []int32, ahead []fixed, not func(lease.InstanceID) bool) (int32, bool) {
	j, ok := p.poolAt(k)
	if !ok {
		return 0, false
	}
	var ties []int32
	worse := func(a, b *subscriber) bool { // a ranks after b
		if greedy := p.kinds[a.kind].greedy; greedy != p.kinds[b.kind].greedy {
			return greedy
		}
		return ahead[a.member] > ahead[b.member]
	}
	for i := range p.wanting(j) {
		u := &p.subscribers[i]
		m := &p.members[u.member]
		if room[i] == 0 || p.getsNothing[u.member] || u.member == holder || p.isUnfit(u.member, k) || not != nil && not(m.id) {
			continue
		}
		if len(ties) > 0 {
			if worse(u, &p.subscribers[ties[0]]) {
				continue
			}
			if worse(&p.subscribers[ties[0]], u) {
				ties = ties[:0]
			}
		}
		ties = append(ties, i)
	}
	if len(ties) == 0 {
		return 0, false
	}
	if len(ties) == 1 {
		return ties[0], true
	}
	ids := make([]lease.InstanceID, len(ties))
	for i, u := range ties {
		ids[i] = p.members[p.subscribers[u].member].id
	}
	lease.Rank(keyBytes(k), ids)
	for _, u := range ties {
		if p.members[p.subscribers[u].member].id == ids[0] {
			return u, true
		}
	}
	return 0, false
}
