package policy

import "slices"

// spread returns the lowest and highest amounts by which a member is ahead. The amounts sum to
// zero, so zero lies between the two.
func (e *evenProblem) spread() (least, most fixed) {
	for _, a := range e.ahead {
		least, most = min(least, a), max(most, a)
	}
	return least, most
}

// link builds each member's list of slots.
func (e *evenProblem) link() {
	e.first = zeroed(e.first, len(e.ahead))
	for m := range e.first {
		e.first[m] = -1
	}
	for i := len(e.slots) - 1; i >= 0; i-- {
		e.attach(int32(i))
	}
}

func (e *evenProblem) attach(i int32) {
	m := e.member[e.slots[i].subscriber]
	e.slots[i].next, e.first[m] = e.first[m], i
}

// pass gives a slot to another subscriber.
func (e *evenProblem) pass(i, to int32) {
	s := &e.slots[i]
	at := &e.first[e.member[s.subscriber]]
	for *at != i {
		at = &e.slots[*at].next
	}
	*at = s.next
	e.lost = e.lost || s.kept
	s.subscriber, s.kept = to, false
	e.selectPool(s.pool)
	for h := range e.holdingsOf(s.pool) {
		if h := &e.holdingsOf(s.pool)[h]; h.subscriber == to {
			s.kept = e.above(h)
		}
	}
	e.attach(i)
}

// maxMisses is how many members level tries without success as the source of a slot for one member.
// improve finds any transfer that level misses.
const maxMisses = 16

// level transfers slots from the members that are furthest ahead to those that are furthest behind,
// until their totals are even. It is only a shortcut: improve would do the same, but needs a search
// for each slot, and after a Join there can be hundreds.
func (e *evenProblem) level() {
	if least, most := e.spread(); most-least <= unit {
		return
	}
	e.link()
	members := make([]int32, len(e.ahead))
	for m := range members {
		members[m] = int32(m)
	}
	behind := newRanking(members, func(m int32) fixed { return e.ahead[m] })
	ahead := newRanking(members, func(m int32) fixed { return -e.ahead[m] })
	has := make([]int32, len(e.pools))
	var aside []int32
	for step := int32(1); len(behind) > 0; step++ {
		to := behind.pop()
		if to.by != e.ahead[to.id] {
			continue // an outdated entry; the ranking also has a current one
		}
		for i := e.first[to.id]; i != none; i = e.slots[i].next {
			has[e.slots[i].pool] = step
		}
		aside = aside[:0]
		for len(ahead) > 0 && len(aside) < maxMisses {
			from := ahead.pop()
			if -from.by != e.ahead[from.id] {
				continue
			}
			if e.ahead[from.id] <= e.ahead[to.id]+unit {
				if len(aside) == 0 {
					return
				}
				aside = append(aside, from.id)
				break
			}
			i, u := e.findTransfer(from.id, to.id, has, step)
			if i == none {
				aside = append(aside, from.id)
				continue
			}
			e.pass(i, u)
			e.ahead[from.id] -= unit
			e.ahead[to.id] += unit
			for _, m := range []int32{from.id, to.id} {
				behind.push(ranked{e.ahead[m], m})
				ahead.push(ranked{-e.ahead[m], m})
			}
			break
		}
		for _, m := range aside {
			ahead.push(ranked{-e.ahead[m], m})
		}
	}
}

// findTransfer returns a slot that one member can give to another, and the subscriber that would
// receive it, or none. The receiver already has a slot in each pool j for which has[j] is step. A
// slot that its holder has yet to fill is preferred, because passing it on adds no move.
func (e *evenProblem) findTransfer(from, to int32, has []int32, step int32) (slot, sub int32) {
	slot = none
	first, _ := slices.BinarySearch(e.member, to)
	for i := e.first[from]; i != none; i = e.slots[i].next {
		s := &e.slots[i]
		if has[s.pool] == step || slot != none && (s.kept || !e.slots[slot].kept) {
			continue
		}
		for u := first; u < len(e.member) && e.member[u] == to; u++ {
			if e.eligible(s.pool, int32(u)) {
				slot, sub = i, int32(u)
			}
		}
	}
	return slot, sub
}

// eligible reports whether a subscriber may be rounded up in a pool.
func (e *evenProblem) eligible(j, u int32) bool {
	for i := range e.blocksOf(j) {
		b := &e.blocksOf(j)[i]
		if b.fraction && (b.cohort == noCohort && b.subscribers[0] == u || b.cohort != noCohort && b.cohort == e.cohort[u]) {
			return true
		}
	}
	return false
}
