package policy

import "math"

// noLimit is the maximum of a subscriber that has none.
const noLimit int32 = math.MaxInt32

// problem is the general form of the assignment as pure arithmetic, without keys or leases: how
// many units of each pool each consumer should have. A consumer is a subscriber. It belongs to a
// member and draws from several pools, and a stake is its part in one pool.
//
// The solution is the x of every stake. It meets these goals, the most important first:
//  1. As many units as possible are placed.
//  2. Every stake gets its exact share of its pool, rounded up or down, as far as limits allow.
//  3. Every member's total is its exact total share, rounded up or down, as far as goal 2 allows.
//  4. As few units as possible move from their current holders.
//
// Goals 1 to 3 do not depend on who holds what. When a plan is half carried out, the next plan
// therefore needs exactly as many moves as remain, just as the rest of a shortest path is itself a
// shortest path. That is why no key moves twice.
//
// There are two caveats. The next plan may choose another of several equally good solutions, so a
// member must not act on it while one of its Releases from an older plan is unresolved. And a key
// that reaches a member that has pinned it is no longer balanced, which changes the best solution
// and may cost one more move. Where units differ in their number of keys, see keyProblem.
type problem struct {
	members   int
	consumers []consumer
	pools     []pool
	stakes    []stake // grouped by pool, and in member order within each
	ahead     []fixed // by member: its units in the current solution minus its total share
}

// consumer is what the problem needs to know about a subscriber.
type consumer struct {
	member int32
	limit  int32 // the most units that it may have over all pools
	used   int32 // its units in the current solution
}

// pool is a number of units that are divided together.
type pool struct {
	units    int32
	from, to int32 // the range of its stakes
	unplaced int32 // in the solution, the units that no consumer may take
}

// stake is one consumer's part in one pool.
type stake struct {
	consumer int32
	pool     int32
	weight   int32  // at least 1
	held     int32  // units that it has already
	most     int32  // the most units of this pool that it may have
	tie      uint32 // breaks ties in the initial solution; lower is preferred

	share  fixed // exact share of the pool
	lo, hi int32 // share rounded down and up
	x      int32 // its units in the solution
}

// stakesOf returns the stakes in one pool.
func (p *problem) stakesOf(j int) []stake {
	return p.stakes[p.pools[j].from:p.pools[j].to]
}

// solve computes the solution.
func (p *problem) solve() {
	p.divide()
	p.start()
	p.level()
	newBalance(p).run()
}
