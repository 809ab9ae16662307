package policy

// evenSearch improves the solution of an evenProblem until it is optimal; see search.
//
// The nodes are the members, the pools, and one node called outside, which is the source and sink
// of changes to members' totals. A member gives up a slot along an edge to a pool, and takes one
// along an edge from a pool.
type evenSearch struct {
	*evenProblem
	*search
}

// improve makes the solution optimal. It already is if the totals are even and no slot that needed
// no move has been passed on. In any other case level has linked the slots, which the search relies
// on.
func (e *evenProblem) improve() {
	least, most := e.spread()
	if !e.lost && most-least <= unit {
		return
	}
	r := &evenSearch{evenProblem: e}
	r.search = newSearch(len(e.ahead)+len(e.pools)+1, r.expandNode)
	for {
		r.seed()
		cycle := r.cycle()
		if cycle == nil {
			return
		}
		r.apply(cycle)
		r.begin() // few edges have a negative cost, so starting again is cheaper than resuming
	}
}

// seed queues the nodes that may have an outgoing edge of negative cost.
func (r *evenSearch) seed() {
	_, most := r.spread()
	r.dist[r.outside()].total = 2*int64(most) - int64(unit) // so that even totals alone relax no edge
	for j := range r.pools {
		r.expandPool(int32(j), true)
	}
	for m := range r.ahead {
		r.put(int32(m))
	}
}

func (r *evenSearch) pool(j int32) int32 { return int32(len(r.ahead)) + j }
func (r *evenSearch) outside() int32     { return int32(len(r.dist) - 1) }

// expandNode relaxes the edges from a node. It returns the node at which a cycle closes, or none.
func (r *evenSearch) expandNode(v int32) int32 {
	switch {
	case v == r.outside():
		return r.expandOutside()
	case v >= r.pool(0):
		return r.expandPool(v-r.pool(0), false)
	}
	return r.expandMember(v)
}

func (r *evenSearch) expandOutside() int32 {
	for m := range r.ahead {
		if r.relax(r.outside(), int32(m), removeCost(r.ahead[m]), none) {
			return int32(m)
		}
	}
	return none
}

func (r *evenSearch) expandMember(m int32) int32 {
	if r.relax(m, r.outside(), addCost(r.ahead[m]), none) {
		return r.outside()
	}
	for i := r.first[m]; i != none; i = r.slots[i].next {
		price := cost{}
		if r.slots[i].kept {
			price.move = 1
		}
		if to := r.pool(r.slots[i].pool); r.relax(m, to, price, i) {
			return to
		}
	}
	return none
}

// expandPool relaxes the edges from a pool. If held is set, it relaxes only those to subscribers
// for which a slot would need no move.
func (r *evenSearch) expandPool(j int32, held bool) int32 {
	slots, holds := r.slotsOf(j), r.holdingsOf(j)
	if len(slots) == 0 || held && len(holds) == 0 {
		return none
	}
	r.visit++
	for i := range slots {
		r.taken[slots[i].subscriber] = r.visit
	}
	r.selectPool(j)
	from := r.pool(j)
	for i := range holds {
		if u := holds[i].subscriber; r.taken[u] != r.visit && r.above(&holds[i]) {
			if m := r.member[u]; r.relax(from, m, cost{move: -1}, u) {
				return m
			}
		}
	}
	if held {
		return none
	}
	for _, b := range r.blocksOf(j) {
		if !b.fraction {
			continue
		}
		for _, u := range b.subscribers {
			if m := r.member[u]; r.taken[u] != r.visit && r.relax(from, m, cost{}, u) {
				return m
			}
		}
	}
	return none
}

// apply carries out the transfers along a cycle.
func (r *evenSearch) apply(cycle []int32) {
	for i, v := range cycle {
		next := cycle[(i+len(cycle)-1)%len(cycle)] // each node's edge leads to the one before it in the list
		switch {
		case v == r.outside():
			r.ahead[r.parent[v]] += unit
			r.ahead[next] -= unit
		case v >= int32(len(r.ahead)):
			r.pass(r.by[v], r.by[next])
		}
	}
}
