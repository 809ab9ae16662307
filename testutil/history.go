package testutil

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
)

// step is the kind of an operation on a partition.
type step uint8

const (
	claims   step = iota // the process becomes the owner
	receives             // the process receives the messages from first to last
	releases             // the process stops being the owner
)

// op is an operation on a partition, as input for the linearizability checker porcupine. It holds all
// that was observed, so the operation needs no separate output value.
type op struct {
	step        step
	by          *ProcessLog // the process that performed it
	token       int64
	first, last int64 // the delivered offsets, if the operation is a delivery
}

func (o op) String() string {
	switch o.step {
	case claims:
		return fmt.Sprintf("%s claims it, token %d", o.by.Process, o.token)
	case releases:
		return fmt.Sprintf("%s releases it, token %d", o.by.Process, o.token)
	}
	return fmt.Sprintf("%s receives %v, token %d", o.by.Process, Span{o.first, o.last + 1}, o.token)
}

// histories returns the operations on each partition that delivered a message, ordered by their call times.
//
// Each operation takes effect at some point between its call and its return:
//   - A delivery lies between Before and After, because the call that reads the message also checks the lease.
//   - A claim lies between when its process learned of it and when the process logged it, but no later
//     than the return of its first delivery. If the process did not get to log it, it lies within that
//     first delivery.
//   - The end of a claim lies between when its process learned of the end and when the process logged it.
//
// All messages that one call returned count as one delivery. A claim of a whole topic counts as a claim
// of each of its partitions.
func histories(logs []ProcessLog) map[Place][]porcupine.Operation {
	type claimKey struct {
		by    *ProcessLog
		token int64
	}
	delivered := map[Place]map[claimKey][]Handout{}
	for i := range logs {
		l := &logs[i]
		for _, h := range l.Handouts {
			if delivered[h.Place] == nil {
				delivered[h.Place] = map[claimKey][]Handout{}
			}
			u := claimKey{l, h.Token}
			all := delivered[h.Place][u]
			if n := len(all); n > 0 && all[n-1].Before == h.Before {
				all[n-1].First, all[n-1].Last = min(all[n-1].First, h.First), max(all[n-1].Last, h.Last)
				all[n-1].After = max(all[n-1].After, h.After)
			} else {
				delivered[h.Place][u] = append(all, h)
			}
		}
	}
	all := map[Place][]porcupine.Operation{}
	for place, by := range delivered {
		var ops []porcupine.Operation
		add := func(o op, call, end int64) {
			ops = append(ops, porcupine.Operation{Input: o, Call: call, Return: end})
		}
		known := map[claimKey]bool{}
		for i := range logs {
			l := &logs[i]
			for _, k := range l.Holdings {
				if k.Place != place && k.Place != (Place{place.Topic, wholeTopic}) {
					continue
				}
				u, end := claimKey{l, k.Token}, k.Noted
				o := op{step: claims, by: l, token: k.Token}
				switch {
				case k.Over:
					o.step = releases
				case !known[u]:
					end = min(end, firstDeliveryTime(by[u]))
				}
				known[u] = known[u] || !k.Over
				add(o, min(k.Since, end), end)
			}
		}
		for u, hs := range by {
			if !known[u] {
				at := slices.MinFunc(hs, func(a, b Handout) int { return cmp.Compare(a.After, b.After) })
				add(op{step: claims, by: u.by, token: u.token}, at.Before, at.After)
			}
			for _, h := range hs {
				add(op{receives, u.by, u.token, h.First, h.Last}, h.Before, h.After)
			}
		}
		slices.SortFunc(ops, func(a, b porcupine.Operation) int {
			x, y := a.Input.(op), b.Input.(op)
			return cmp.Or(cmp.Compare(a.Call, b.Call), cmp.Compare(a.Return, b.Return), cmp.Compare(x.token, y.token),
				cmp.Compare(x.step, y.step), cmp.Compare(x.first, y.first))
		})
		all[place] = ops
	}
	return all
}

// wholeTopic is the partition number in a Holding for a whole topic.
const wholeTopic = -1

// firstDeliveryTime returns when the earliest of a claim's deliveries returned.
func firstDeliveryTime(hs []Handout) int64 {
	first := int64(math.MaxInt64)
	for _, h := range hs {
		first = min(first, h.After)
	}
	return first
}

// splitHistory divides a history into pieces of at least size operations. It splits where no operation
// is in progress, so that in every valid order one piece precedes the next. If several readers wait at
// once, there may be no such point. It then splits at twice that size, and leaves out the deliveries
// that are in progress. Leaving them out cannot make a valid history invalid. left is how many were
// left out.
func splitHistory(ops []porcupine.Operation, size int) (pieces [][]porcupine.Operation, left int) {
	begin, open := 0, int64(math.MinInt64)
	for i, o := range ops {
		if n := i - begin; n >= size && open < o.Call {
			pieces = append(pieces, ops[begin:i])
			begin = i
		} else if n >= 2*size {
			inProgress := func(h porcupine.Operation) bool { return h.Return >= o.Call }
			whole := ops[begin:i]
			if !slices.ContainsFunc(whole, func(h porcupine.Operation) bool { return inProgress(h) && h.Input.(op).step != receives }) {
				piece := slices.DeleteFunc(slices.Clone(whole), inProgress)
				pieces, left = append(pieces, piece), left+len(whole)-len(piece)
				begin, open = i, math.MinInt64
			}
		}
		open = max(open, o.Return)
	}
	return append(pieces, ops[begin:]), left
}
