package policy

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// requireConsistent checks the invariants that hold between any two steps of the solver for groups without a maximum.
func (e *evenProblem) requireConsistent(t *testing.T, p *problem) {
	t.Helper()
	share, ahead := make([]fixed, p.members), make([]fixed, p.members)
	for i, x := range p.evenSolution(e) {
		m := p.consumers[p.stakes[i].consumer].member
		share[m] += p.stakes[i].share
		ahead[m] += fix(x) - p.stakes[i].share
	}
	require.Equal(t, share, e.share, "each member's total share")
	require.Equal(t, ahead, e.ahead, "ahead should be each member's units minus its share")
	for j := range e.pools {
		seen := map[int32]bool{}
		for _, s := range e.slotsOf(int32(j)) {
			require.Equal(t, int32(j), s.pool)
			if s.subscriber < 0 {
				continue
			}
			require.False(t, seen[s.subscriber], "a subscriber must not be rounded up twice")
			seen[s.subscriber] = true
			i := slices.IndexFunc(p.stakesOf(j), func(o stake) bool { return o.consumer == s.subscriber })
			require.GreaterOrEqual(t, i, 0, "a subscriber that is rounded up must subscribe to the pool")
			o := &p.stakesOf(j)[i]
			require.Less(t, o.lo, o.hi, "a subscriber that is rounded up must have a fractional share")
			require.Equal(t, o.held > o.lo, s.kept)
		}
	}
	for m, i := range e.first {
		n := 0
		for ; i != none; i = e.slots[i].next {
			require.EqualValues(t, m, e.member[e.slots[i].subscriber])
			n++
		}
		for i := range e.slots {
			if e.member[e.slots[i].subscriber] == int32(m) {
				n--
			}
		}
		require.Zero(t, n, "all slots of a member are listed")
	}
}

// squares measures imbalance: it sums the squares of the differences between each member's partition
// count and its fair share.
func (e *evenProblem) squares() (sum float64) {
	for _, a := range e.ahead {
		sum += float64(a) * float64(a)
	}
	return sum
}

// Each step of the solver for groups without a maximum is checked against a simple computation over all subscribers.
func TestSolverForUnlimitedClaimsMatchesASimpleModelAtEachStep(t *testing.T) {
	for seed := range uint64(120) {
		r := rand.New(rand.NewPCG(seed, 8))
		p, e := randomEven(r, 1+r.IntN(10), 1+r.IntN(6), 14)
		p.divide()
		e.reset(p.members)

		e.divide()
		e.requireConsistent(t, p)
		for j := range e.pools {
			left, eligible := p.pools[j].units, int32(0)
			for _, s := range p.stakesOf(j) {
				left -= s.lo
				if s.lo < s.hi {
					eligible++
				}
			}
			require.EqualValues(t, max(0, min(left, eligible)), len(e.slotsOf(int32(j))), "there should be one slot for each unit left after rounding down")
		}

		ahead := slices.Clone(e.ahead)
		e.keep()
		e.requireConsistent(t, p)
		for j := range e.pools {
			var want []int32
			for _, s := range p.stakesOf(j) {
				if s.lo < s.hi && s.held > s.lo {
					want = append(want, s.consumer)
				}
			}
			slices.SortFunc(want, func(a, b int32) int {
				return cmp.Or(cmp.Compare(ahead[e.member[a]], ahead[e.member[b]]), cmp.Compare(a, b))
			})
			slots := e.slotsOf(int32(j))
			want = want[:min(len(want), len(slots))]
			var got []int32
			for _, s := range slots {
				if s.subscriber >= 0 {
					got = append(got, s.subscriber)
				}
			}
			require.ElementsMatch(t, want, got, "seed %d: current holders should keep their slots; if there are too few, those furthest behind", seed)
			for _, u := range want {
				ahead[e.member[u]] += unit
			}
		}

		before := slices.Clone(e.slots)
		e.fill()
		e.requireConsistent(t, p)
		for j := range e.pools {
			taken := map[int32]bool{}
			pl := e.pools[j].slots
			for i := pl.from; i < pl.to; i++ {
				if before[i].subscriber >= 0 {
					require.Equal(t, before[i], e.slots[i])
					taken[before[i].subscriber] = true
				}
			}
			for i := pl.from; i < pl.to; i++ {
				if before[i].subscriber >= 0 {
					continue
				}
				u := e.slots[i].subscriber
				first := int32(-1)
				for _, b := range e.blocksOf(int32(j)) {
					of := int32(-1)
					for _, o := range b.subscribers {
						if b.fraction && !taken[o] && (of < 0 || ahead[e.member[o]] < ahead[e.member[of]]) {
							of = o
						}
					}
					if of >= 0 && (first < 0 || ahead[e.member[of]] < ahead[e.member[first]]) {
						first = of
					}
				}
				require.Equal(t, first, u, "seed %d: the slot should go to the first of the subscribers furthest behind", seed)
				taken[u] = true
				ahead[e.member[u]] += unit
			}
		}

		squares := e.squares()
		e.level()
		e.requireConsistent(t, p)
		require.LessOrEqual(t, e.squares(), squares)
		squares = e.squares()
		e.improve()
		e.requireConsistent(t, p)
		require.LessOrEqual(t, e.squares(), squares)

		slots, lost := slices.Clone(e.slots), e.lost
		e.solve(p.members)
		e.requireConsistent(t, p)
		require.Equal(t, slots, e.slots, "seed %d: solving again in the same memory should give the same result", seed)
		require.Equal(t, lost, e.lost)
	}
}

// uniformProblem returns the inputs of both solvers for a group whose members all subscribe to all
// topics. Each list in pools describes one topic: it names the members that are to get a partition, and
// the topic has one partition for each of them. A list must be shorter than the group, so that every
// fair share is less than one partition.
func uniformProblem(members int32, pools ...[]int32) (*problem, *evenProblem) {
	p, e := &problem{members: int(members)}, &evenProblem{cohorts: make([][]int32, 1)}
	for m := range members {
		p.consumers = append(p.consumers, consumer{member: m, limit: noLimit})
		e.member, e.weight, e.cohort = append(e.member, m), append(e.weight, 1), append(e.cohort, 0)
		e.cohorts[0] = append(e.cohorts[0], m)
	}
	for j, up := range pools {
		units := int32(len(up))
		p.pools = append(p.pools, pool{units: units, from: int32(j) * members, to: int32(j+1) * members})
		for m := range members {
			p.stakes = append(p.stakes, stake{consumer: m, pool: int32(j), weight: 1, most: noLimit})
		}
		e.pools = append(e.pools, evenPool{units: units, cohorts: []int32{0}})
	}
	return p, e
}

// roundUp gives each topic's leftover partitions to the listed subscribers in order, as if the solver
// had chosen them.
func (e *evenProblem) roundUp(pools ...[]int32) {
	i := 0
	for _, up := range pools {
		for _, u := range up {
			e.slots[i].subscriber = u
			e.ahead[e.member[u]] += unit
			i++
		}
	}
}

func TestBalancingBringsMemberTotalsWithinOnePartition(t *testing.T) {
	for _, pools := range [][][]int32{
		{{0, 1}, {0, 1}, {0, 1}, {0, 1}, {0, 1}, {0, 1}},
		{{4, 3}, {4, 3}, {4, 3}, {4, 3}, {4, 3}, {4, 3}},
		{{2}, {2}, {2}, {2}, {2}, {2}, {2}},
		{{1, 2, 3}, {1, 2, 4}, {1, 2, 3}, {1, 3, 2}},
		{{0}, {0}, {0}},
		{{0}, {1}, {1}, {3}},
		{{0, 1, 2, 3}, {0, 1, 2, 4}, {0, 1, 2, 3}, {0, 1, 3, 2}, {2}, {3}, {4, 0}},
	} {
		p, e := uniformProblem(5, pools...)
		p.divide()
		e.reset(5)
		e.divide()
		require.Len(t, e.slots, len(slices.Concat(pools...)))
		e.roundUp(pools...)
		least, most := e.spread()
		assert.Equal(t, slices.Min(e.ahead), least)
		assert.Equal(t, slices.Max(e.ahead), most)
		e.level()
		e.requireConsistent(t, p)
		least, most = e.spread()
		assert.LessOrEqual(t, most-least, unit, "%v", pools)
		assert.False(t, e.lost, "no member held a unit, so none can have lost one")
	}
}

func TestBalancingLeavesAnEvenAssignmentUnchanged(t *testing.T) {
	pools := [][]int32{{0}, {1}, {3}, {2}}
	_, e := uniformProblem(5, pools...)
	e.reset(5)
	e.divide()
	e.roundUp(pools...)
	before := slices.Clone(e.slots)
	e.level()
	e.improve()
	assert.Equal(t, before, e.slots)
}

func TestBalancingPrefersToReassignPartitionsThatAreNotHeldYet(t *testing.T) {
	for _, kept := range [][]int{{0, 2}, {4, 1}, {3, 4}} {
		pools := [][]int32{{1}, {1}, {1}, {1}, {1}}
		p, e := uniformProblem(3, pools...)
		for j := range e.pools {
			e.pools[j].holds.from = int32(len(e.holds))
			if slices.Contains(kept, j) {
				e.holds = append(e.holds, holding{1, 1})
				p.stakes[3*j+1].held = 1
			}
			e.pools[j].holds.to = int32(len(e.holds))
		}
		p.divide()
		e.reset(3)
		e.divide()
		e.roundUp(pools...)
		for _, j := range kept {
			e.slots[j].kept = true
		}
		e.level()
		e.requireConsistent(t, p)
		for _, j := range kept {
			assert.EqualValues(t, 1, e.slots[j].subscriber, "the member should keep the units that it holds")
		}
		assert.False(t, e.lost)
		least, most := e.spread()
		assert.LessOrEqual(t, most-least, unit)
	}
}

func TestBalancingMovesAPartitionOnlyToAMemberThatMayTakeIt(t *testing.T) {
	// Members 0 and 1 subscribe to the first two topics. Member 1 has a second subscription to the last
	// topic. Member 2 is assigned nothing new.
	e := &evenProblem{
		member: []int32{0, 1, 1, 2}, weight: []int32{1, 1, 1, 1}, cohort: []int32{0, 0, 1, noCohort},
		cohorts: [][]int32{{0, 1}, {2}},
		pools: []evenPool{
			{units: 1, cohorts: []int32{0}}, {units: 1, cohorts: []int32{0}, holds: span{0, 1}}, {units: 1, cohorts: []int32{1}},
		},
		holds: []holding{{3, 1}},
	}
	e.reset(3)
	e.divide()
	for _, want := range []struct {
		pool int32
		may  []bool
	}{{0, []bool{true, true, false, false}}, {1, []bool{true, true, false, true}}, {2, []bool{false, false, false, false}}} {
		for u, may := range want.may {
			assert.Equal(t, may, e.eligible(want.pool, int32(u)), "%d %d", want.pool, u)
		}
	}
	e.slots[0].subscriber, e.slots[1].subscriber = 0, 0
	e.slots[1].kept = true
	e.link()
	has := make([]int32, 3)
	transfer := func(from, to, step int32) [2]int32 {
		i, u := e.findTransfer(from, to, has, step)
		if i == none {
			return [2]int32{none, none}
		}
		return [2]int32{i, u}
	}
	assert.Equal(t, [2]int32{0, 1}, transfer(0, 1, 1), "a slot that costs no move is preferred")
	assert.Equal(t, [2]int32{1, 3}, transfer(0, 2, 1), "the only slot for which member 2 is eligible")
	assert.Equal(t, [2]int32{none, none}, transfer(1, 0, 1), "a member without slots has none to give")
	has[0] = 1
	assert.Equal(t, [2]int32{1, 1}, transfer(0, 1, 1), "the pool in which the receiver has no slot yet")
	assert.Equal(t, [2]int32{0, 1}, transfer(0, 1, 2))
	e.slots[0].kept, e.slots[1].kept = true, false
	assert.Equal(t, [2]int32{1, 1}, transfer(0, 1, 2), "a slot that costs no move is preferred, even if it comes later")
	e.pass(0, 1)
	assert.True(t, e.lost, "a held slot was passed on")
	assert.Equal(t, []int32{1, 0, none}, e.first)
}

// onePoolProblem returns an assignment problem with one topic of the given number of partitions. Each
// entry in stakes describes one subscriber, which is a member of its own.
func onePoolProblem(units int32, stakes ...stake) *problem {
	p := &problem{members: len(stakes), pools: []pool{{units: units, to: int32(len(stakes))}}, ahead: make([]fixed, len(stakes))}
	for i := range stakes {
		stakes[i].consumer = int32(i)
		if stakes[i].most == 0 {
			stakes[i].most = noLimit
		}
		p.consumers = append(p.consumers, consumer{member: int32(i), limit: noLimit, used: stakes[i].x})
	}
	p.stakes = stakes
	return p
}

func TestLeftoverPartitionsGoToTheMemberLeastAboveItsFairShare(t *testing.T) {
	p := onePoolProblem(10, stake{x: 1, hi: 1}, stake{x: 1, hi: 3}, stake{x: 1, hi: 5, most: 1})
	p.spread(0)
	assert.Equal(t, []int32{4, 5, 1}, p.solution(), "stakes should take turns once they are equal")
	assert.Zero(t, p.pools[0].unplaced)
	assert.Equal(t, []fixed{3 * unit, 4 * unit, 0}, p.ahead)
	p = onePoolProblem(10, stake{x: 1, hi: 1}, stake{x: 1, hi: 3}, stake{x: 1, hi: 5, most: 1})
	p.consumers[0].limit, p.consumers[1].limit = 2, 3
	p.spread(0)
	assert.Equal(t, []int32{2, 3, 1}, p.solution())
	assert.EqualValues(t, 4, p.pools[0].unplaced)
	p = onePoolProblem(3, stake{x: 1, hi: 1}, stake{x: 2, hi: 2})
	p.spread(0)
	assert.Equal(t, []int32{1, 2}, p.solution())
}

func TestInitialAssignmentPrefersOwnersThenMembersBelowTheirShare(t *testing.T) {
	two := func() *problem {
		p := &problem{members: 3, pools: []pool{{units: 5, from: 0, to: 3}, {units: 5, from: 3, to: 6}}}
		for m := range int32(3) {
			p.consumers = append(p.consumers, consumer{member: m, limit: noLimit})
		}
		for i, tie := range []uint32{9, 1, 4, 4, 5, 3} {
			p.stakes = append(p.stakes, stake{consumer: int32(i % 3), pool: int32(i / 3), weight: 1, most: noLimit, tie: tie})
		}
		return p
	}
	p := two()
	p.stakes[2].held = 2
	p.divide()
	p.start()
	assert.Equal(t, []int32{1, 2, 2, 2, 1, 2}, p.solution(), "holders come first, then the member furthest behind, then the tie number")
	assert.Equal(t, []int32{3, 3, 4}, []int32{p.consumers[0].used, p.consumers[1].used, p.consumers[2].used})
	assert.Equal(t, []int32{0, 0}, []int32{p.pools[0].unplaced, p.pools[1].unplaced})
	for m := range p.ahead {
		assert.Equal(t, fix(p.consumers[m].used)-p.stakes[m].share-p.stakes[3+m].share, p.ahead[m])
	}
	p = two()
	p.stakes[0].held, p.stakes[1].held, p.stakes[2].held = 1, 2, 2
	p.stakes[3].held, p.stakes[4].held, p.stakes[5].held = 2, 2, 1
	p.divide()
	p.start()
	assert.Equal(t, []int32{1, 2, 2, 2, 2, 1}, p.solution(), "held units should stay")
	p = two()
	p.stakes[1].held, p.stakes[4].held = 5, 5
	p.divide()
	p.start()
	assert.Equal(t, []int32{1, 2, 2, 2, 2, 1}, p.solution())
	p = two()
	p.divide()
	p.consumers[1].limit = 2
	p.start()
	assert.Equal(t, []int32{2, 1, 2, 2, 1, 2}, p.solution(), "no consumer may exceed its limit")
}

func TestBalancingTakesFromTheMemberFurthestAboveItsFairShare(t *testing.T) {
	newProblem := func() *problem {
		p := onePoolProblem(9, stake{x: 1, lo: 1, hi: 2}, stake{x: 2, lo: 1, hi: 2}, stake{x: 2, lo: 1, hi: 2}, stake{x: 2, lo: 2, hi: 3}, stake{x: 2, lo: 1, hi: 2})
		p.ahead = []fixed{-unit, unit / 2, unit, 3 * unit, unit}
		return p
	}
	p := newProblem()
	p.levelStake(&p.stakes[0])
	assert.Equal(t, []int32{2, 2, 1, 2, 2}, p.solution(), "the unit should come from the first such member that is rounded up")
	assert.Equal(t, []fixed{0, unit / 2, 0, 3 * unit, unit}, p.ahead)
	p.ahead[4] = unit
	p.stakes[2].x, p.stakes[0].x = 2, 1
	p.levelStake(&p.stakes[0])
	assert.Equal(t, []int32{1, 2, 2, 2, 2}, p.solution(), "a difference of one unit is already level")
	p = newProblem()
	p.level()
	assert.Equal(t, []int32{2, 2, 1, 2, 2}, p.solution())
	p = newProblem()
	p.consumers[0].limit = 1
	p.level()
	assert.Equal(t, []int32{1, 2, 2, 2, 2}, p.solution(), "a consumer at its limit should take nothing")
	p = newProblem()
	p.stakes[0].most = 1
	p.level()
	assert.Equal(t, []int32{1, 2, 2, 2, 2}, p.solution())
	p = newProblem()
	p.stakes[0].hi = 1
	p.level()
	assert.Equal(t, []int32{1, 2, 2, 2, 2}, p.solution(), "a stake that is already rounded up should take nothing")
}

func TestBalancingSpreadsPartitionsThatAllStartOnOneMember(t *testing.T) {
	const members, pools = 4, 6
	for _, first := range []int32{0, 2} {
		p := &problem{members: members, ahead: make([]fixed, members)}
		for m := range int32(members) {
			p.consumers = append(p.consumers, consumer{member: m, limit: noLimit})
		}
		for j := range int32(pools) {
			p.pools = append(p.pools, pool{units: 1, from: j * members, to: (j + 1) * members})
			for m := range int32(members) {
				p.stakes = append(p.stakes, stake{consumer: m, pool: j, weight: 1, most: noLimit})
			}
		}
		p.divide()
		for i := range p.stakes {
			s := &p.stakes[i]
			p.ahead[s.consumer] -= s.share
			if s.consumer == first {
				p.give(s)
			}
		}
		for c, of := range p.byConsumer() {
			want := []int32{}
			for j := range int32(pools) {
				want = append(want, j*members+int32(c))
			}
			assert.Equal(t, want, of)
		}
		p.level()
		assert.LessOrEqual(t, slices.Max(p.ahead)-slices.Min(p.ahead), unit)
		used := []int32{}
		for j := range p.pools {
			assert.Zero(t, p.left(j))
		}
		for _, c := range p.consumers {
			used = append(used, c.used)
		}
		slices.Sort(used)
		assert.Equal(t, []int32{1, 1, 2, 2}, used)
	}
}

// The cost of giving a member one more partition has two parts: the change in the squared distance from
// its rounded fair share, and the change in the number of moves.
func TestSolverCostOfAPartitionIsTheChangeInImbalanceAndMoves(t *testing.T) {
	square := func(s stake) int64 { out := int64(max(s.lo-s.x, s.x-s.hi, 0)); return out * out }
	for lo := range int32(3) {
		for hi := lo; hi <= lo+1; hi++ {
			for held := range int32(5) {
				for x := range int32(6) {
					s := stake{x: x, lo: lo, hi: hi, held: held}
					next := s
					next.x++
					want := cost{pool: square(next) - square(s), move: int64(max(0, held-next.x) - max(0, held-s.x))}
					assert.Equal(t, want, s.add(), "%+v", s)
					assert.Equal(t, cost{pool: -want.pool, move: -want.move}, next.remove(), "%+v", next)
				}
			}
		}
	}
	for _, a := range []fixed{-3 * unit, -5, 0, 7, 2 * unit} {
		f, u := float64(a), float64(unit)
		assert.InDelta(t, (f+u)*(f+u)-f*f, float64(addCost(a).total)*u, 1)
		assert.InDelta(t, (f-u)*(f-u)-f*f, float64(removeCost(a).total)*u, 1)
	}
	costs := []cost{{-1, 5, 5}, {0, -1, 9}, {0, 0, -1}, {0, 0, 0}, {0, 0, 1}, {0, 2, -9}, {3, -9, -9}}
	for i, a := range costs {
		for j, b := range costs {
			assert.Equal(t, i < j, a.less(b))
		}
	}
	assert.Equal(t, cost{4, 7, 10}, cost{1, 2, 3}.plus(cost{3, 5, 7}))
}

// Members without a common topic cannot exchange partitions. That must not stop the balancing among
// members that do have one.
func TestBalancingEvensOutEachSubgroupIfSubgroupsShareNoTopic(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 10))
		const cohorts, members, each = 3, 9, 4
		e := &evenProblem{cohorts: make([][]int32, cohorts)}
		for m := range int32(members) {
			e.member, e.weight, e.cohort = append(e.member, m), append(e.weight, 1), append(e.cohort, m%cohorts)
			e.cohorts[m%cohorts] = append(e.cohorts[m%cohorts], m)
		}
		for j := range int32(cohorts * each) {
			e.pools = append(e.pools, evenPool{units: 1 + r.Int32N(2), cohorts: []int32{j % cohorts}})
		}
		e.reset(members)
		e.divide()
		for i := range e.slots {
			s := &e.slots[i]
			of, first := e.cohorts[s.pool%cohorts], r.IntN(1+r.IntN(3))
			if i > 0 && e.slots[i-1].pool == s.pool && e.slots[i-1].subscriber == of[first] {
				first = (first + 1) % len(of)
			}
			s.subscriber = of[first]
			e.ahead[s.subscriber] += unit
		}
		e.level()
		for _, of := range e.cohorts {
			least, most := e.ahead[of[0]], e.ahead[of[0]]
			for _, m := range of {
				least, most = min(least, e.ahead[m]), max(most, e.ahead[m])
			}
			assert.LessOrEqual(t, most-least, unit, "seed %d", seed)
		}
	}
}

// The solver's earlier steps are only shortcuts. Its last step, improve, finds an optimal assignment
// whichever members start with the leftover partitions.
func TestSolverForUnlimitedClaimsFindsTheOptimumFromARandomStart(t *testing.T) {
	for seed := range uint64(150) {
		r := rand.New(rand.NewPCG(seed, 11))
		p, e := randomEven(r, 1+r.IntN(4), 1+r.IntN(3), 3)
		p.divide()
		e.reset(p.members)
		e.divide()
		for j := range e.pools {
			var may []int32
			held := map[int32]bool{}
			for _, s := range p.stakesOf(j) {
				if s.lo < s.hi {
					may = append(may, s.consumer)
					held[s.consumer] = s.held > s.lo
				}
			}
			r.Shuffle(len(may), func(a, b int) { may[a], may[b] = may[b], may[a] })
			slots := e.slotsOf(int32(j))
			for i := range slots {
				slots[i].subscriber, slots[i].kept = may[i], held[may[i]]
				e.ahead[e.member[may[i]]] += unit
			}
		}
		e.lost = true
		e.link()
		e.improve()
		e.requireConsistent(t, p)
		got, want := p.price(p.evenSolution(e)), p.bestPrice()
		require.Zerof(t, got.compare(want), "seed %d: %+v, want %+v", seed, got, want)
	}
}
