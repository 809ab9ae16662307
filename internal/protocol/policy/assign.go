package policy

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The destination of a held key is a member's index or one of these.
const (
	stays  int32 = -1
	leaves int32 = -2 // it must go, but has no successor
)

// gap is how many more units of a pool a subscriber should have than it holds. It is negative for a
// surplus.
type gap struct{ pool, subscriber, more int32 }

// assigner turns the counts of a solution into moves and claims of particular keys. A subscriber
// that is at its maximum gets nothing, even if this plan makes room for it. A later plan gives it
// those keys, once the room exists.
type assigner struct {
	*planReader
	room  []int32 // by subscriber: its room, less what it has been given here
	ahead []fixed // by member: what it holds or has been given here, minus its share
	to    []int32 // the destination of each key in mustMove
}

// assign chooses the moves, and the claimant of each free key.
func (r *planReader) assign() {
	if len(r.gaps)+len(r.mustMove)+len(r.free)+len(r.splits) == 0 {
		return
	}
	a := &assigner{planReader: r, room: r.rooms(), ahead: slices.Clone(r.Plan.ahead), to: make([]int32, len(r.mustMove))}
	for i := range a.to {
		a.to[i] = stays
	}
	a.gatherSplits()
	gapAt, mustMoveAt, freeAt := 0, 0, 0
	for j := range r.names {
		gaps, mustMove, free := gapAt, mustMoveAt, freeAt
		for gapAt < len(r.gaps) && r.gaps[gapAt].pool == int32(j) {
			gapAt++
		}
		for mustMoveAt < len(r.mustMove) && !r.beyond(r.mustMove[mustMoveAt].key, j) {
			mustMoveAt++
		}
		for freeAt < len(r.free) && !r.beyond(r.free[freeAt].key, j) {
			freeAt++
		}
		a.assignPool(int32(j), r.gaps[gaps:gapAt], mustMove, mustMoveAt, r.free[free:freeAt])
	}
	a.assignRest()
	a.finish()
}

// beyond reports whether k sorts after every key of pool j.
func (p *Plan) beyond(k lease.Key, j int) bool {
	return poolOf(k).compare(p.names[j]) > 0
}

// receivers iterates, in member order, over the subscribers that should have more units than they
// hold. Each gets all its keys before the next gets any, so when one has received them, the keys
// assigned to the others stay the same.
type receivers struct {
	gaps []gap
	room []int32
	at   int
}

// next assigns one unit to the next subscriber that lacks one and has room. It returns false if
// there is none.
func (t *receivers) next() (sub int32, ok bool) {
	for ; t.at < len(t.gaps); t.at++ {
		g := &t.gaps[t.at]
		if g.more > 0 && t.room[g.subscriber] > 0 {
			g.more--
			if t.room[g.subscriber] != noLimit {
				t.room[g.subscriber]--
			}
			return g.subscriber, true
		}
	}
	return 0, false
}

func (a *assigner) assignPool(j int32, gaps []gap, from, to int, free []freeKey) {
	t := &receivers{gaps: gaps, room: a.room}
	for i := from; i < to; i++ {
		h := &a.mustMove[i]
		if h.pool != j || a.isMarked(h.key) {
			continue
		}
		if h.subscriber >= 0 {
			// The holder's surplus is in another pool. It can deliver this key again once that
			// surplus has moved.
			own, ok := slices.BinarySearchFunc(gaps, h.subscriber, func(g gap, u int32) int { return cmp.Compare(g.subscriber, u) })
			if ok && gaps[own].more > 0 {
				gaps[own].more--
				continue
			}
		}
		if u, ok := t.next(); ok {
			a.give(&a.to[i], u)
		} else {
			a.to[i] = leaves // unless assignRest finds a successor
		}
	}
	a.placeSplits(j, t)
	for _, h := range a.surplus(j, gaps) {
		u, ok := t.next()
		if !ok {
			break
		}
		a.moveTo(&h, u)
	}
	for i := range free {
		if f := &free[i]; a.freeShared(f) {
			u, ok := t.next()
			if !ok {
				break
			}
			a.give(&f.to, u)
		}
	}
}

// give sets a key's destination to subscriber u's member.
func (a *assigner) give(to *int32, u int32) {
	*to = a.subscribers[u].member
	a.ahead[*to] += unit
}

// moveTo moves a held key to subscriber u's member.
func (a *assigner) moveTo(h *heldKey, u int32) {
	to := stays
	a.give(&to, u)
	a.move(h, to)
}

// surplus returns the leases of a pool that their holders should give up, sorted by key. Each
// holder gives up its newest: those with the largest (epoch, key). Where keys are counted, smaller
// sets go before those.
func (a *assigner) surplus(j int32, gaps []gap) []heldKey {
	var givers []lease.InstanceID
	walk := 0 // the number of keys that they hold in all pools
	for _, g := range gaps {
		if g.more < 0 {
			a.count[g.subscriber] = -g.more
			id := a.members[a.subscribers[g.subscriber].member].id
			givers = append(givers, id)
			walk += a.w.HeldCount(id)
		}
	}
	if len(givers) == 0 {
		return nil
	}
	var all []heldKey
	a.selectPool(j)
	look := func(k lease.Key, l lease.Lease) {
		m, joined := a.index[l.Instance]
		if !joined || poolOf(k) != a.names[j] || !a.exists(j, k) {
			return
		}
		h := heldKey{key: k, epoch: l.Epoch, member: m}
		a.classify(&h, j)
		if h.state == shared && a.count[h.subscriber] > 0 {
			all = append(all, h)
		}
	}
	if walk < int(a.even.pools[j].units) {
		for _, id := range givers {
			for k, l := range a.heldBy(id) {
				look(k, l)
			}
		}
	} else {
		for k, l := range a.leasesOf(a.names[j].topic) {
			look(k, l)
		}
	}
	slices.SortFunc(all, func(x, y heldKey) int {
		return cmp.Or(cmp.Compare(y.epoch, x.epoch), lease.CompareKeys(y.key, x.key))
	})
	if a.byKeys {
		all = a.smallestFirst(all)
	}
	all = slices.DeleteFunc(all, func(h heldKey) bool {
		a.count[h.subscriber]--
		return a.count[h.subscriber] < 0
	})
	slices.SortFunc(all, func(x, y heldKey) int { return lease.CompareKeys(x.key, y.key) })
	return all
}

// assignRest finds successors for the keys that must move but are in no subscriber's share.
func (a *assigner) assignRest() {
	for i := range a.mustMove {
		h := &a.mustMove[i]
		if a.to[i] < 0 {
			if a.to[i] == stays && h.pool >= 0 && !a.isMarked(h.key) && a.shared[h.pool] {
				continue // it stays, and will be delivered again
			}
			if u, ok := a.bestSuccessor(h.key, h.member, a.room, a.ahead, nil); ok {
				if a.room[u] != noLimit {
					a.room[u]--
				}
				a.give(&a.to[i], u)
			}
		}
		a.move(h, a.to[i])
	}
}

func (a *assigner) move(h *heldKey, to int32) {
	m := Move{Key: h.key, From: a.members[h.member].id, Forced: h.state != shared}
	if to >= 0 {
		m.To = a.members[to].id
	}
	a.moves = append(a.moves, m)
}

// finish sorts the moves, and drops the free keys for which no subscriber has room.
func (a *assigner) finish() {
	a.indexMoves()
	pool, roomy := int32(-1), false
	a.free = slices.DeleteFunc(a.free, func(f freeKey) bool {
		if f.pool != pool && f.pool >= 0 {
			pool, roomy = f.pool, false
			for u := range a.wanting(pool) {
				if roomy = a.Plan.room(u) > 0; roomy {
					break
				}
			}
		}
		return !f.pinned && !roomy
	})
}

// indexMoves sorts the moves and indexes them by holder.
func (p *Plan) indexMoves() {
	slices.SortFunc(p.moves, func(x, y Move) int { return lease.CompareKeys(x.Key, y.Key) })
	p.byFrom = make(map[int32][]int32)
	for i := range p.moves {
		m := p.index[p.moves[i].From]
		p.byFrom[m] = append(p.byFrom[m], int32(i))
	}
}
