package policy

import "slices"

// thresholds say by how much a set of moves must lower a load, in percent of a fair share.
type thresholds struct {
	peak int64 // of the busiest bin
	rest int64 // of the next busiest, where nothing more can be done for those above it
}

// A group that has just moved partitions is held to a closer balance than it later takes to disturb
// it. With a single threshold, noise would sooner or later tip a group that had stopped just below.
var (
	whileMoving = thresholds{peak: 4, rest: 12}
	onceSettled = thresholds{peak: 9, rest: 30}
)

const (
	returnThreshold = 15 // for moves that undo recent ones
	slackPercent    = 2  // at least this much balance is given up to save moves
)

// totals sums the work and the capacity of bins.
type totals struct{ work, capacity int64 }

const capacityUnit = 1 << 40

func (t *totals) add(b *bin, sign int64) {
	if len(b.pools) > 0 || len(b.items) > 0 {
		t.work += sign * b.load / b.factor
		t.capacity += sign * capacityUnit / b.factor
	}
}

// share returns the load that each bin would have if work could be divided freely.
func (t totals) share() int64 {
	if t.capacity <= 0 || t.work <= 0 {
		return 1
	}
	return max(int64(mulDiv(uint64(t.work), capacityUnit, uint64(t.capacity))), 1)
}

func (p *packing) totals() (t totals) {
	for b := range p.bins {
		t.add(&p.bins[b], 1)
	}
	return t
}

// level lowers the peak. If a bin stays far above its share, for example because one item
// dominates, it is set aside and the others are levelled among themselves.
func (p *packing) level(t thresholds) {
	defer p.rank()
	rest := p.totals()
	overall := rest.share()
	avoiding := slices.ContainsFunc(p.items, func(it item) bool { return it.avoid != none })
	for threshold := t.peak; len(p.order) > 1 && !p.exhausted(); threshold = t.rest {
		share := rest.share()
		percent := max(share, overall/8) / 100 // negligible loads are not worth moves
		if p.peak()-share < p.withNoise(threshold, share)*percent {
			return
		}
		stuck := p.lower(share, percent, threshold)
		if avoiding && len(p.order) == len(p.bins) {
			p.mayReturn = true
			stuck = p.lower(share, percent, returnThreshold)
			p.mayReturn = false
		}
		rest.add(&p.bins[stuck], -1)
		at, _ := slices.BinarySearchFunc(p.order, stuck, p.compareBins)
		p.order = slices.Delete(p.order, at, at+1)
	}
}

// withNoise raises a threshold by the uncertainty of the peak. Of a peak far above its share, most
// cannot move and does not count.
func (p *packing) withNoise(threshold, share int64) int64 {
	noise := portion(p.bins[p.top()].noise, min(p.peak(), 2*share), share)
	gap := threshold - whileMoving.peak // noise widens it up to twofold
	return max(threshold+min(2*noise, gap), noise)
}

// lower brings the peak as close to share as it can, and keeps the moves if they gain threshold
// percent. It returns the bin at which the search ended.
func (p *packing) lower(share, percent, threshold int64) (stuck int32) {
	type point struct {
		moves int
		peak  int64
	}
	start := point{len(p.journal), p.peak()}
	need := p.withNoise(threshold, share) * percent
	if start.peak-share < need {
		return p.top()
	}
	path := []point{start}
	for p.peak() > share+percent/2 && !p.exhausted() && (p.relieve(p.top()) || p.displace(p.top())) {
		path = append(path, point{len(p.journal), p.peak()})
	}
	stuck, reached := p.top(), p.peak()
	limit := reached + max(slackPercent*percent, need/4)
	switch {
	case reached <= start.peak-need:
		p.undo(path[slices.IndexFunc(path, func(at point) bool { return at.peak <= limit })].moves)
		p.trim(start.moves, limit)
	case !p.exhausted() || !p.levelled(start.moves, need):
		p.undo(start.moves)
	}
	return stuck
}

// levelled reports whether the moves since mark were many, between bins that differed by twice
// need on average. Such a search was cut short with more to do than fits in a round.
func (p *packing) levelled(mark int, need int64) bool {
	moves := p.journal[mark:]
	before := make([]int64, len(p.bins))
	for b := range before {
		before[b] = p.bins[b].load
	}
	var gap int64
	at := map[int32]int32{}
	for _, s := range slices.Backward(moves) {
		to, ok := at[s.item]
		if !ok {
			to = p.items[s.item].bin
		}
		at[s.item] = s.from
		before[to] -= p.size(s.item, to)
		before[s.from] += p.size(s.item, s.from)
		gap += (before[s.from] - before[to]) / int64(len(moves))
	}
	return len(moves) >= 100 && gap >= 2*need
}

// trim takes back the moves since mark that are not needed to keep every bin within limit.
func (p *packing) trim(mark int, limit int64) {
	seen := map[int32]bool{}
	for _, s := range p.journal[mark:] {
		if home := &p.bins[s.from]; !seen[s.item] && home.room > 0 && home.load+p.size(s.item, s.from) <= limit {
			p.put(s.item, s.from)
		}
		seen[s.item] = true
	}
}

// fill gives a new member work from the busiest bins. In a large group one more member hardly
// changes the peak, so level would leave it idle.
func (p *packing) fill(b int32, share int64) {
	for skip := 1; skip <= len(p.order) && !p.exhausted(); {
		from := p.order[len(p.order)-skip]
		if p.bins[b].load >= min(share, p.bins[from].load)/4*3 {
			return
		}
		if best := p.bestMove(from, b); best.out != none {
			p.move(best.out, b)
		} else {
			skip++
		}
	}
}
