package policy

// network is a flow with a convex cost on each arc. Unlike balance, it stores its arcs, so it can
// have any shape, but it is slower.
type network struct {
	*search
	arcs   []arc
	arcsAt [][]int32 // by node: the arcs that begin or end there
}

// arc carries units from one node to another.
type arc struct {
	from, to   int32
	flow, most int32
	price      func(flow int32) cost // of one more unit; it must not fall as flow grows
}

// flat returns the price of an arc on which every unit costs the same.
func flat(c cost) func(int32) cost { return func(int32) cost { return c } }

// addNodes adds count nodes, and returns the number of the first.
func (n *network) addNodes(count int) int32 {
	n.arcsAt = append(n.arcsAt, make([][]int32, count)...)
	return int32(len(n.arcsAt) - count)
}

// addArc adds an arc, and returns its index.
func (n *network) addArc(a arc) int32 {
	i := int32(len(n.arcs))
	n.arcs = append(n.arcs, a)
	n.arcsAt[a.from] = append(n.arcsAt[a.from], i)
	n.arcsAt[a.to] = append(n.arcsAt[a.to], i)
	return i
}

// minimize reroutes units until the flow has the lowest cost; see search.
func (n *network) minimize() {
	n.search = newSearch(len(n.arcsAt), n.expandNode)
	for v := range n.arcsAt {
		n.put(int32(v))
	}
	for cycle := n.cycle(); cycle != nil; cycle = n.cycle() {
		for _, v := range cycle {
			if a := &n.arcs[n.by[v]]; a.to == v {
				a.flow++
			} else {
				a.flow--
			}
		}
		n.resume(cycle)
	}
}

// expandNode relaxes the edges from a node. It returns the node at which a cycle closes, or none.
func (n *network) expandNode(v int32) int32 {
	for _, i := range n.arcsAt[v] {
		a := &n.arcs[i]
		if a.from == v && a.flow < a.most && n.relax(v, a.to, a.price(a.flow), i) {
			return a.to
		}
		if a.to == v && a.flow > 0 && n.relax(v, a.from, a.price(a.flow-1).negated(), i) {
			return a.from
		}
	}
	return none
}
