package policy

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// randomEven returns a random assignment problem in which no member has a maximum. It returns the input
// for both solvers: the general one, and the faster one for groups without a maximum (evenProblem).
// Consumers come in cohorts, which have the same weight and subscribe to the same topics. The second
// half of the cohorts holds members' second subscriptions, which cover other topics. Some consumers are
// assigned nothing new.
func randomEven(r *rand.Rand, members, pools, units int) (*problem, *evenProblem) {
	p, e := &problem{members: members}, &evenProblem{}
	cohorts := 1 + r.IntN(3)
	wanted := make([][]bool, 2*cohorts)
	weights := make([]int32, 2*cohorts)
	for c := range wanted {
		wanted[c] = make([]bool, pools)
		for j := range wanted[c] {
			wanted[c][j] = r.IntN(4) > 0 && (c < cohorts || !wanted[c-cohorts][j])
		}
		weights[c] = int32(1 + r.IntN(1+3*r.IntN(2)))
	}
	e.cohorts = make([][]int32, 2*cohorts)
	var kind []int
	for m := range members {
		first := r.IntN(cohorts)
		for _, c := range []int{first, first + cohorts}[:1+r.IntN(3)/2] {
			u := int32(len(p.consumers))
			p.consumers = append(p.consumers, consumer{member: int32(m), limit: noLimit})
			e.member, e.weight = append(e.member, int32(m)), append(e.weight, weights[c])
			kind = append(kind, c)
			if r.IntN(8) == 0 {
				e.cohort = append(e.cohort, noCohort)
			} else {
				e.cohort = append(e.cohort, int32(c))
				e.cohorts[c] = append(e.cohorts[c], u)
			}
		}
	}
	for j := range pools {
		pl := pool{units: int32(r.IntN(units + 1)), from: int32(len(p.stakes))}
		ep := evenPool{units: pl.units}
		for c := range wanted {
			if wanted[c][j] {
				ep.cohorts = append(ep.cohorts, int32(c))
			}
		}
		ep.holds.from = int32(len(e.holds))
		left := pl.units
		for u, c := range kind {
			if !wanted[c][j] {
				continue
			}
			s := stake{consumer: int32(u), pool: int32(j), weight: weights[c], most: noLimit, tie: r.Uint32()}
			if left > 0 && r.IntN(2) == 0 {
				s.held = int32(r.IntN(min(4, int(left)+1)))
				left -= s.held
			}
			if e.cohort[u] == noCohort {
				s.most = s.held
			}
			if s.held > 0 {
				e.holds = append(e.holds, holding{int32(u), s.held})
			}
			p.stakes = append(p.stakes, s)
		}
		ep.holds.to = int32(len(e.holds))
		pl.to = int32(len(p.stakes))
		p.pools, e.pools = append(p.pools, pl), append(e.pools, ep)
	}
	return p, e
}

// evenSolution converts the solution of e to the form that p uses: a number of partitions for each pair
// of consumer and topic.
func (p *problem) evenSolution(e *evenProblem) []int32 {
	x := make([]int32, len(p.stakes))
	for j := range e.pools {
		for _, b := range e.blocksOf(int32(j)) {
			for _, u := range b.subscribers {
				for i := p.pools[j].from; i < p.pools[j].to; i++ {
					if p.stakes[i].consumer == u {
						x[i] = b.lo
					}
				}
			}
		}
		for _, s := range e.slotsOf(int32(j)) {
			for i := p.pools[j].from; i < p.pools[j].to; i++ {
				if p.stakes[i].consumer == s.subscriber {
					x[i]++
				}
			}
		}
	}
	return x
}

// The solver for groups without a maximum must do as well as brute force, on each of the four goals
// that the problem type lists, in order of importance.
func TestSolverForUnlimitedClaimsMatchesBruteForce(t *testing.T) {
	for seed := range rounds.Count(5000, 500) {
		r := rand.New(rand.NewPCG(seed, 6))
		p, e := randomEven(r, 1+r.IntN(4), 1+r.IntN(3), 3)
		e.solve(p.members)
		p.divide()
		want := p.bestPrice()
		require.Zerof(t, p.price(p.evenSolution(e)).compare(want), "seed %d: %+v, want %+v", seed, p.price(p.evenSolution(e)), want)
	}
}

// These problems are too large for brute force, so the solver for groups without a maximum is compared
// with the general solver.
func TestSolverForUnlimitedClaimsMatchesTheGeneralSolver(t *testing.T) {
	for seed := range uint64(2000) {
		r := rand.New(rand.NewPCG(seed, 7))
		p, e := randomEven(r, 1+r.IntN(20), 1+r.IntN(12), 1+r.IntN(30))
		e.solve(p.members)
		p.solve()
		require.Zerof(t, p.price(p.evenSolution(e)).compare(p.price(p.solution())), "seed %d: %+v, want %+v",
			seed, p.price(p.evenSolution(e)), p.price(p.solution()))
	}
}
