package policy

// cost is the cost of a change to a solution. Its parts are compared in order: the deviation from
// shares within pools, the deviation of members' totals, and the number of moves.
type cost struct{ pool, total, move int64 }

func (a cost) plus(b cost) cost {
	return cost{a.pool + b.pool, a.total + b.total, a.move + b.move}
}

func (a cost) negated() cost { return cost{-a.pool, -a.total, -a.move} }

func (a cost) less(b cost) bool {
	if a.pool != b.pool {
		return a.pool < b.pool
	}
	if a.total != b.total {
		return a.total < b.total
	}
	return a.move < b.move
}

// addCost and removeCost return the cost of adding a unit to, or removing one from, the total of a
// member that is ahead by the given amount.
func addCost(ahead fixed) cost    { return cost{total: int64(unit) + 2*int64(ahead)} }
func removeCost(ahead fixed) cost { return cost{total: int64(unit) - 2*int64(ahead)} }

// search finds the improvements to a solution, by treating it as a minimum-cost flow and cancelling
// negative cycles, which it finds with the Bellman-Ford algorithm. An edge transfers a unit from
// one node to another, so a cycle of negative cost is a set of transfers that improves the
// solution. Every cost is convex, so a solution without such a cycle is optimal.
type search struct {
	dist   []cost  // any initial distances are valid
	parent []int32 // or none
	by     []int32 // what the edge from the parent stands for; its meaning is up to the caller
	queue  []int32
	queued []bool

	expand func(v int32) (closed int32) // calls relax for each edge from v; returns the node that closes a cycle, or none
}

const none = -1

func newSearch(nodes int, expand func(int32) int32) *search {
	s := &search{
		dist: make([]cost, nodes), parent: make([]int32, nodes), by: make([]int32, nodes), queued: make([]bool, nodes), expand: expand,
	}
	s.begin()
	return s
}

// begin resets the search. The caller must then put every node that may have an outgoing edge of
// negative cost.
func (s *search) begin() {
	clear(s.dist)
	clear(s.queued)
	s.queue = s.queue[:0]
	s.forgetParents()
}

func (s *search) forgetParents() {
	for v := range s.parent {
		s.parent[v] = none
	}
}

// put queues a node for expansion.
func (s *search) put(v int32) {
	if !s.queued[v] {
		s.queued[v] = true
		s.queue = append(s.queue, v)
	}
}

// relax records an edge if it shortens the path to the node to. It reports whether the edge closes
// a cycle of negative cost there.
func (s *search) relax(from, to int32, price cost, by int32) bool {
	d := s.dist[from].plus(price)
	if !d.less(s.dist[to]) {
		return false
	}
	s.put(to)
	for v := from; v != none; v = s.parent[v] {
		if v == to {
			s.parent[to], s.by[to] = from, by
			return true
		}
	}
	s.dist[to], s.parent[to], s.by[to] = d, from, by
	return false
}

// cycle returns a cycle of negative cost, or nil if there is none. Each node in the list is
// followed by its parent.
func (s *search) cycle() []int32 {
	for at := 0; at < len(s.queue); at++ {
		v := s.queue[at]
		s.queued[v] = false
		closed := s.expand(v)
		if closed == none {
			continue
		}
		cycle := []int32{closed}
		for u := s.parent[closed]; u != closed; u = s.parent[u] {
			cycle = append(cycle, u)
		}
		s.queue = append(s.queue[:0], s.queue[at+1:]...)
		return cycle
	}
	return nil
}

// resume continues the search after the transfers of a cycle have been carried out. They changed
// only the edges from the cycle's nodes, and the distances found so far remain valid starting
// values.
func (s *search) resume(cycle []int32) {
	s.forgetParents()
	for _, v := range cycle {
		s.put(v)
	}
}
