package policy

// keyProblem is a problem whose fourth goal is to move few keys, instead of few units. The two differ
// with co-partitioned sets. A set costs more to move than a single partition, and a split set costs
// less if it goes to a member that holds part of it.
//
// If units were counted, the plan could switch halfway to a solution that moves as many units but
// more keys. With keys counted, every planned move lowers the number that remain.
type keyProblem struct {
	*problem
	whole  [][]int32 // by stake: the number of keys in each unit that no other member shares, largest first
	splits []splitUnit
}

// splitUnit is a unit whose keys have several holders.
type splitUnit struct {
	pool  int32
	parts []part // the first is the owner's, whose stake counts the unit as held
	stake int32  // in the solution, the stake of the holder that gets it, or none if it goes to another
}

// part is the number of keys that one stake holds of a split unit.
type part struct{ stake, keys int32 }

// solve computes the solution. It starts from the one that moves the fewest units.
func (p *keyProblem) solve() {
	p.problem.solve()
	var n network
	pools, stakes := n.addNodes(len(p.pools)), n.addNodes(len(p.stakes))
	consumers, members, outside := n.addNodes(len(p.consumers)), n.addNodes(p.members), n.addNodes(1)

	// A split unit that stays with a holder passes from its pool to that stake through its own node.
	gathered := make([]int32, len(p.stakes))
	firstPart := make([]int32, len(p.splits))
	for i, u := range p.splits {
		node, owner, flow := n.addNodes(1), u.parts[0].stake, int32(0)
		if gathered[owner]+int32(len(p.whole[owner])) < p.stakes[owner].x {
			flow = 1
			gathered[owner]++
		}
		firstPart[i] = n.addArc(arc{pools + u.pool, node, flow, 1, flat(cost{})}) + 1
		for _, part := range u.parts {
			n.addArc(arc{node, stakes + part.stake, flow, 1, flat(cost{move: -int64(part.keys)})})
			flow = 0
		}
	}
	totals := make([]int32, p.members)
	stakeArcs := make([]int32, len(p.stakes))
	for i, s := range p.stakes {
		node, most := stakes+int32(i), noLimit
		if s.most != noLimit { // it gets nothing new
			most = int32(len(p.whole[i]))
		}
		n.addArc(arc{pools + s.pool, node, s.x - gathered[i], most, keeping(p.whole[i])})
		stakeArcs[i] = n.addArc(arc{node, consumers + s.consumer, s.x, s.most, s.deviation})
	}
	for i, c := range p.consumers {
		n.addArc(arc{consumers + int32(i), members + c.member, c.used, c.limit, flat(cost{})})
		totals[c.member] += c.used
	}
	for m, total := range totals {
		share := fix(total) - p.ahead[m]
		price := func(flow int32) cost { return addCost(fix(flow) - share) }
		n.addArc(arc{members + int32(m), outside, total, noLimit, price})
	}
	for j, pl := range p.pools {
		n.addArc(arc{pools + int32(j), outside, pl.unplaced, noLimit, flat(cost{pool: unplacedCost})})
	}

	n.minimize()
	for i := range p.stakes {
		p.stakes[i].x = n.arcs[stakeArcs[i]].flow
	}
	for i := range p.splits {
		u := &p.splits[i]
		u.stake = none
		for at, part := range u.parts {
			if n.arcs[firstPart[i]+int32(at)].flow > 0 {
				u.stake = part.stake
			}
		}
	}
}

// keeping returns the price of a stake's units that are not split. Each that it already holds saves
// the moves of that unit's keys.
func keeping(keys []int32) func(int32) cost {
	return func(flow int32) cost {
		if int(flow) < len(keys) {
			return cost{move: -int64(keys[flow])}
		}
		return cost{}
	}
}

// deviation returns how one more than x units changes the stake's deviation from its share.
func (s stake) deviation(x int32) cost {
	s.x = x
	return cost{pool: s.add().pool}
}
