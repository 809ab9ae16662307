package policy

import (
	"cmp"
	"slices"
	"sort"
)

const (
	candidateBins  = 8  // how many of the least loaded bins a step considers
	candidateItems = 12 // how many items of the busiest bin it tries to exchange

	// searchBudget limits the lookups for one assignment, which bounds planning time and the number
	// of moves. The next round continues the work.
	searchBudget = 12_000
)

// item is a unit that the packing may move.
type item struct {
	work  int64
	pool  int32
	bin   int32 // none if it has no place
	avoid int32 // the bin that it left recently, or none
	unit  int32 // the caller's number for it
	trial bool  // it is assigned to bin for a trial, and is not among that bin's items
}

// bin is a consumer. Its load is its work times its factor.
type bin struct {
	slowness int64 // see extension.State.Slowness
	factor   int64 // slowness divided by weight
	load     int64
	fixed    int64   // the part of load that cannot move
	noise    int64   // the uncertainty of load, in percent
	room     int32   // how many more items it may take
	pools    []int32 // those from which it accepts items, in order
	items    []int32 // in order
}

// packing lowers the highest load by local search from the present assignment, so that few items
// move. It knows nothing of keys or members.
type packing struct {
	items []item // by ascending work, so that lists of item numbers are too
	bins  []bin

	order     []int32 // the bins that take part, by ascending load
	journal   []shift
	spent     int  // of searchBudget
	mayReturn bool // item.avoid is ignored
}

// shift records where an item was before a move.
type shift struct{ item, from int32 }

func (p *packing) size(i, b int32) int64 { return p.items[i].work * p.bins[b].factor }
func (p *packing) top() int32            { return p.order[len(p.order)-1] }
func (p *packing) peak() int64           { return p.bins[p.top()].load }
func (p *packing) exhausted() bool       { return p.spent >= searchBudget }

func (p *packing) compareBins(a, b int32) int {
	if x, y := p.bins[a].load, p.bins[b].load; x != y {
		return cmp.Compare(x, y)
	}
	return int(a - b)
}

// rank makes all bins take part.
func (p *packing) rank() {
	p.order = p.order[:0]
	for b := range p.bins {
		p.order = append(p.order, int32(b))
	}
	slices.SortFunc(p.order, p.compareBins)
}

func (p *packing) subscribes(b, i int32) bool {
	_, ok := slices.BinarySearch(p.bins[b].pools, p.items[i].pool)
	return ok
}

func (p *packing) accepts(b, i int32) bool {
	return p.subscribes(b, i) && (p.mayReturn || p.items[i].avoid != b)
}

func (p *packing) addLoad(b int32, load int64) {
	at, _ := slices.BinarySearchFunc(p.order, b, p.compareBins)
	p.order = slices.Delete(p.order, at, at+1)
	p.bins[b].load += load
	at, _ = slices.BinarySearchFunc(p.order, b, p.compareBins)
	p.order = slices.Insert(p.order, at, b)
}

// remove takes an item out of its bin, if it has one.
func (p *packing) remove(i int32) {
	if from := p.items[i].bin; from != none {
		b := &p.bins[from]
		at, _ := slices.BinarySearch(b.items, i)
		b.items, b.room = slices.Delete(b.items, at, at+1), b.room+1
		p.addLoad(from, -p.size(i, from))
	}
}

// put moves an item without recording it in the journal.
func (p *packing) put(i, to int32) {
	p.remove(i)
	b := &p.bins[to]
	at, _ := slices.BinarySearch(b.items, i)
	b.items, b.room = slices.Insert(b.items, at, i), b.room-1
	p.addLoad(to, p.size(i, to))
	p.items[i].bin = to
}

func (p *packing) move(i, to int32) {
	p.spent += 8
	p.journal = append(p.journal, shift{i, p.items[i].bin})
	p.put(i, to)
}

// undo takes back all moves but the first n.
func (p *packing) undo(n int) {
	for _, s := range slices.Backward(p.journal[n:]) {
		p.put(s.item, s.from)
	}
	p.spent += 8 * (len(p.journal) - n)
	p.journal = p.journal[:n]
}

// place finds bins for the items that have none, largest first. It returns false if one is left over.
func (p *packing) place() bool {
	p.mayReturn = true
	defer func() { p.mayReturn = false; p.rank() }()
	p.order = slices.DeleteFunc(p.order, func(b int32) bool { return p.bins[b].room <= 0 || len(p.bins[b].pools) == 0 })
	for i := int32(len(p.items)) - 1; i >= 0; i-- {
		if p.items[i].bin != none {
			continue
		}
		best, lowest, seen := int32(none), int64(0), 0
		for _, b := range p.order {
			if !p.accepts(b, i) {
				continue
			}
			if load := p.bins[b].load + p.size(i, b); best == none || load < lowest {
				best, lowest = b, load
			}
			seen++
			if seen == candidateBins {
				break
			}
		}
		if best == none {
			return false
		}
		p.put(i, best)
		if p.bins[best].room == 0 {
			p.order = slices.DeleteFunc(p.order, func(b int32) bool { return b == best })
		}
	}
	return true
}

// exchange moves one item to another bin, and perhaps one back.
type exchange struct {
	out, back, to int32
	peak          int64 // the higher load of the two bins afterwards
}

// around returns the items of a bin that the bin to accepts and whose work is nearest to the given
// work, from below and from above. Either may be none.
func (p *packing) around(from, to int32, work int64) [2]int32 {
	p.spent++
	items, found := p.bins[from].items, [2]int32{none, none}
	at := sort.Search(len(items), func(n int) bool { return p.items[items[n]].work > work })
	for side, step := range [2]int{-1, 1} {
		for n := at - 1 + side; n >= 0 && n < len(items); n += step {
			if p.accepts(to, items[n]) {
				found[side] = items[n]
				break
			}
			if n%8 == 0 {
				p.spent++
			}
		}
	}
	return found
}

// excess returns the work that would have to go from a to b to make their loads equal.
func (p *packing) excess(a, b int32) int64 {
	return (p.bins[a].load - p.bins[b].load) / (p.bins[a].factor + p.bins[b].factor)
}

func (p *packing) peakAfter(a, b int32, work int64) int64 {
	return max(p.bins[a].load-work*p.bins[a].factor, p.bins[b].load+work*p.bins[b].factor)
}

// partners appends the least loaded bins that accept some item of a.
func (p *packing) partners(list []int32, a int32) []int32 {
	for _, b := range p.order {
		if len(list) == candidateBins || len(p.bins[a].items) == 0 {
			break
		}
		if b != a && p.around(a, b, 0)[1] != none {
			list = append(list, b)
		}
	}
	return list
}

// bestMove returns the single move that relieves a most. Its out is none if no move does.
func (p *packing) bestMove(a int32, partners ...int32) exchange {
	best := exchange{none, none, none, p.bins[a].load}
	for _, b := range partners {
		for _, i := range p.around(a, b, p.excess(a, b)) {
			if i == none || p.bins[b].room <= 0 {
				continue
			}
			if peak := p.peakAfter(a, b, p.items[i].work); peak < best.peak {
				best = exchange{i, none, b, peak}
			}
		}
	}
	return best
}

// sample appends items of a bin of all sizes, largest first.
func (p *packing) sample(list []int32, b int32) []int32 {
	items := p.bins[b].items
	for n := len(items) - 1; n >= 0; n -= 1 + (len(items)-1)/candidateItems {
		list = append(list, items[n])
	}
	return list
}

// bestSwap returns the swap that relieves a most, if it brings both bins below limit.
func (p *packing) bestSwap(a int32, partners []int32, limit int64) exchange {
	best := exchange{none, none, none, limit}
	items := p.sample(make([]int32, 0, candidateItems), a)
	for _, b := range partners {
		excess := p.excess(a, b)
		for _, i := range items {
			if p.peakAfter(a, b, min(excess, p.items[i].work)) >= best.peak {
				break
			}
			for _, j := range p.around(b, a, p.items[i].work-excess) {
				if j == none || !p.accepts(b, i) {
					continue
				}
				if peak := p.peakAfter(a, b, p.items[i].work-p.items[j].work); peak < best.peak {
					best = exchange{i, j, b, peak}
				}
			}
		}
	}
	return best
}

// relieve lowers the load of a with one move or swap. A swap must gain twice as much as a move.
func (p *packing) relieve(a int32) bool {
	partners := p.partners(make([]int32, 0, candidateBins), a)
	best := p.bestMove(a, partners...)
	if swap := p.bestSwap(a, partners, 2*best.peak-p.bins[a].load); swap.out != none {
		best = swap
	}
	if best.out != none {
		p.move(best.out, best.to)
	}
	if best.back != none {
		p.move(best.back, a)
	}
	return best.out != none
}

// displace escapes from a local optimum. It forces an item of a into another bin, and relieves the
// bins that this overloads until all that it has touched are below a's former load.
func (p *packing) displace(a int32) bool {
	limit, mark := p.bins[a].load, len(p.journal)
	partners := p.partners(make([]int32, 0, candidateBins), a)
	for _, i := range p.sample(make([]int32, 0, candidateItems), a) {
		for _, b := range partners {
			if p.exhausted() || p.bins[b].room <= 0 || !p.accepts(b, i) || p.bins[b].fixed+p.size(i, b) >= limit {
				continue
			}
			p.move(i, b)
			pool := p.items[i].pool
			p.items[i].pool = none // no bin accepts it, so it stays
			over := p.overloaded(mark, limit)
			for over != none && !p.exhausted() && p.relieve(over) {
				over = p.overloaded(mark, limit)
			}
			if p.items[i].pool = pool; over == none {
				return true
			}
			p.undo(mark)
		}
	}
	return false
}

// overloaded returns the busiest bin at or above limit that has received an item since mark, or none.
func (p *packing) overloaded(mark int, limit int64) int32 {
	over := int32(none)
	p.spent += (len(p.journal) - mark) / 16
	for _, s := range p.journal[mark:] {
		if b := p.items[s.item].bin; p.bins[b].load >= limit {
			over, limit = b, p.bins[b].load
		}
	}
	return over
}
