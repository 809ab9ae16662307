package records

import (
	"cmp"
	"slices"
)

// transactions tracks which producers are inside an aborted transaction. It must see the batches in
// offset order.
type transactions struct {
	pending []Aborted // not reached yet, sorted by first offset
	open    map[int64]struct{}
}

func (t *transactions) reset(aborted []Aborted) {
	byOffset := func(a, b Aborted) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) }
	if !slices.IsSortedFunc(aborted, byOffset) {
		aborted = slices.Clone(aborted)
		slices.SortFunc(aborted, byOffset)
	}
	t.pending = aborted
	clear(t.open)
}

// advanceTo opens the aborted transactions that begin at or before the offset last.
func (t *transactions) advanceTo(last int64) {
	for len(t.pending) > 0 && t.pending[0].FirstOffset <= last {
		if t.open == nil {
			t.open = make(map[int64]struct{})
		}
		t.open[t.pending[0].ProducerID] = struct{}{}
		t.pending = t.pending[1:]
	}
}

// aborted reports whether the producer is inside an aborted transaction.
func (t *transactions) aborted(producer int64) bool {
	_, ok := t.open[producer]
	return ok
}

// end closes the producer's transaction when its abort marker is read.
func (t *transactions) end(producer int64) { delete(t.open, producer) }
