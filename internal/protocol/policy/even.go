package policy

import (
	"cmp"
	"slices"
)

// evenProblem is the assignment when no maximum limits it, as in nearly every group. There is then
// a solution that places every unit and gives every subscriber its share of each pool, rounded up
// or down. All that is left to decide is who is rounded up.
//
// It does not store a stake for every subscriber in every pool. Subscribers of one kind form a
// cohort and have the same share of a pool, so the work grows with the number of units, not with
// members times pools.
//
// By the four goals of problem, its solution is as good as the general one.
type evenProblem struct {
	member  []int32 // by subscriber, in ascending order
	weight  []int32 // by subscriber
	cohort  []int32 // by subscriber; noCohort if it gets nothing new and can only keep keys
	cohorts [][]int32
	pools   []evenPool
	holds   []holding // grouped by pool

	blocks []block // grouped by pool
	slots  []slot  // grouped by pool
	share  []fixed // by member: its total share
	ahead  []fixed // by member: its units in the current solution minus its total share
	lost   bool    // a slot that needed no move has been passed to another subscriber

	atCohort, atSubscriber []int32 // the block of each cohort, and of each subscriber in none, in the selected pool
	taken                  []int32 // by subscriber: the latest visit to a pool in which it was found to have a slot
	visit                  int32
	first                  []int32 // by member: the head of its list of slots, or -1
}

// noCohort marks a subscriber that is in no cohort.
const noCohort = -1

// evenPool is a pool of an evenProblem.
type evenPool struct {
	units   int32
	cohorts []int32 // those that subscribe to it
	holds   span
	blocks  span
	slots   span
}

// span is a range of indexes.
type span struct{ from, to int32 }

// holding is how many units of a pool a subscriber holds.
type holding struct{ subscriber, held int32 }

// block is a set of subscribers that each have the same share of a pool.
type block struct {
	subscribers []int32
	cohort      int32
	most        fixed // the upper bound of share
	share       fixed
	full        bool  // share has reached that bound
	lo          int32 // share rounded down
	fraction    bool  // share is not a whole number, so it may be rounded up
}

// slot is one unit of a pool that goes to a subscriber whose share is rounded up.
type slot struct {
	pool, subscriber int32
	next             int32 // the member's next slot, or -1
	kept             bool  // the subscriber holds that many already, so the slot needs no move
}

func (e *evenProblem) blocksOf(j int32) []block {
	return e.blocks[e.pools[j].blocks.from:e.pools[j].blocks.to]
}
func (e *evenProblem) slotsOf(j int32) []slot {
	return e.slots[e.pools[j].slots.from:e.pools[j].slots.to]
}
func (e *evenProblem) holdingsOf(j int32) []holding {
	return e.holds[e.pools[j].holds.from:e.pools[j].holds.to]
}

// solve computes the solution for the given number of members. The caller must have set the fields
// from member to holds.
func (e *evenProblem) solve(members int) {
	e.reset(members)
	e.divide()
	e.keep()
	e.fill()
	e.level()
	e.improve()
}

func (e *evenProblem) reset(members int) {
	e.blocks, e.slots, e.lost, e.visit = e.blocks[:0], e.slots[:0], false, 0
	e.share, e.ahead = zeroed(e.share, members), zeroed(e.ahead, members)
	e.atCohort, e.atSubscriber = zeroed(e.atCohort, len(e.cohorts)), zeroed(e.atSubscriber, len(e.member))
	e.taken, e.first = zeroed(e.taken, len(e.member)), e.first[:0]
}

// divide computes the exact shares, and the number of slots in each pool.
func (e *evenProblem) divide() {
	share, lo := make([]fixed, len(e.cohorts)), make([]fixed, len(e.cohorts))
	for j := range e.pools {
		pl := &e.pools[j]
		pl.blocks.from = int32(len(e.blocks))
		for _, c := range pl.cohorts {
			if len(e.cohorts[c]) > 0 {
				e.blocks = append(e.blocks, block{subscribers: e.cohorts[c], cohort: c, most: fix(pl.units)})
			}
		}
		for i := pl.holds.from; i < pl.holds.to; i++ {
			if h := &e.holds[i]; e.cohort[h.subscriber] == noCohort {
				e.blocks = append(e.blocks, block{subscribers: []int32{h.subscriber}, cohort: noCohort, most: fix(min(h.held, pl.units))})
			}
		}
		pl.blocks.to = int32(len(e.blocks))
		blocks := e.blocksOf(int32(j))
		e.divideBlocks(pl.units, blocks)
		left, eligible := pl.units, int32(0)
		for i := range blocks {
			b := &blocks[i]
			b.lo, b.fraction = int32(b.share>>fraction), b.share&(unit-1) != 0
			left -= b.lo * int32(len(b.subscribers))
			if b.fraction {
				eligible += int32(len(b.subscribers))
			}
			if b.cohort != noCohort {
				share[b.cohort] += b.share
				lo[b.cohort] += fix(b.lo)
			} else {
				m := e.member[b.subscribers[0]]
				e.share[m] += b.share
				e.ahead[m] += fix(b.lo) - b.share
			}
		}
		pl.slots.from = int32(len(e.slots))
		for range min(left, eligible) {
			e.slots = append(e.slots, slot{pool: int32(j), subscriber: -1, next: -1})
		}
		pl.slots.to = int32(len(e.slots))
	}
	for u, c := range e.cohort {
		if c != noCohort {
			e.share[e.member[u]] += share[c]
			e.ahead[e.member[u]] += lo[c] - share[c]
		}
	}
}

// divideBlocks divides units among blocks by weight, giving none more than its bound. Only a block
// with a single subscriber can have a bound below the number of units.
func (e *evenProblem) divideBlocks(units int32, blocks []block) {
	left := fix(units)
	for again := true; again; {
		var weights uint64
		for i := range blocks {
			if b := &blocks[i]; !b.full {
				weights += uint64(e.weight[b.subscribers[0]]) * uint64(len(b.subscribers))
			}
		}
		again = false
		rest := left
		for i := range blocks {
			b := &blocks[i]
			if b.full {
				continue
			}
			b.share = fixed(mulDiv(uint64(left), uint64(e.weight[b.subscribers[0]]), weights))
			if b.share > b.most {
				b.share, b.full, again = b.most, true, true
				rest -= b.most
			}
		}
		left = rest
	}
}

// selectPool makes j the pool in which blockOf looks.
func (e *evenProblem) selectPool(j int32) {
	from := e.pools[j].blocks.from
	for i, b := range e.blocksOf(j) {
		if b.cohort == noCohort {
			e.atSubscriber[b.subscribers[0]] = from + int32(i)
		} else {
			e.atCohort[b.cohort] = from + int32(i)
		}
	}
}

// blockOf returns a subscriber's block in the selected pool. The subscriber must have one.
func (e *evenProblem) blockOf(u int32) *block {
	if c := e.cohort[u]; c != noCohort {
		return &e.blocks[e.atCohort[c]]
	}
	return &e.blocks[e.atSubscriber[u]]
}

// above reports whether a subscriber holds more than its share rounded down, and may be rounded up.
func (e *evenProblem) above(h *holding) bool {
	b := e.blockOf(h.subscriber)
	return b.fraction && h.held > b.lo
}

// keep gives slots to the subscribers that already hold more than their share rounded down. If
// there are too few slots, those that are furthest behind get them.
func (e *evenProblem) keep() {
	var queue []int32
	for j := range e.pools {
		slots := e.slotsOf(int32(j))
		if len(slots) == 0 {
			continue
		}
		e.selectPool(int32(j))
		queue = queue[:0]
		holds := e.holdingsOf(int32(j))
		for i := range holds {
			if e.above(&holds[i]) {
				queue = append(queue, holds[i].subscriber)
			}
		}
		if len(queue) > len(slots) {
			slices.SortFunc(queue, func(a, b int32) int {
				return cmp.Or(cmp.Compare(e.ahead[e.member[a]], e.ahead[e.member[b]]), cmp.Compare(a, b))
			})
		}
		for i, u := range queue[:min(len(slots), len(queue))] {
			slots[i].subscriber, slots[i].kept = u, true
			e.ahead[e.member[u]] += unit
		}
	}
}

// fill gives the remaining slots to the members that are furthest behind.
func (e *evenProblem) fill() {
	ranks := make([]ranking, len(e.cohorts))
	var aside []int32
	for j := range e.pools {
		slots := e.slotsOf(int32(j))
		at := len(slots)
		for at > 0 && slots[at-1].subscriber < 0 {
			at--
		}
		if at == len(slots) {
			continue
		}
		e.visit++
		for i := range slots[:at] {
			e.taken[slots[i].subscriber] = e.visit
		}
		aside = aside[:0]
		for ; at < len(slots); at++ {
			best := int32(-1)
			for _, b := range e.blocksOf(int32(j)) {
				if !b.fraction || b.cohort == noCohort {
					continue // such a subscriber gets nothing new, and keep has let it keep what it may
				}
				r := &ranks[b.cohort]
				if *r == nil {
					*r = newRanking(b.subscribers, func(u int32) fixed { return e.ahead[e.member[u]] })
				}
				var u int32
				u, aside = e.furthestBehind(r, aside)
				if u >= 0 && (best < 0 || e.ahead[e.member[u]] < e.ahead[e.member[best]]) {
					best = u
				}
			}
			slots[at].subscriber = best
			e.taken[best] = e.visit
			e.ahead[e.member[best]] += unit
		}
		for _, u := range aside {
			ranks[e.cohort[u]].push(ranked{e.ahead[e.member[u]], u})
		}
	}
}

// furthestBehind returns the subscriber of a cohort that is furthest behind and has no slot in this
// pool, or -1. Those that it passes over because they have one are moved from the ranking to aside.
func (e *evenProblem) furthestBehind(r *ranking, aside []int32) (int32, []int32) {
	for len(*r) > 0 {
		top := (*r)[0]
		now := e.ahead[e.member[top.id]]
		switch {
		case e.taken[top.id] == e.visit:
			aside = append(aside, r.pop().id)
		case top.by != now:
			r.pop()
			r.push(ranked{now, top.id})
		default:
			return top.id, aside
		}
	}
	return -1, aside
}
