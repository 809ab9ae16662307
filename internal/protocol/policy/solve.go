package policy

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"math/bits"
	"slices"
)

// maxStakes limits the size of a problem that is solved with its maxima. A larger group, which may
// come from garbage in the coordination topic, gets the even solution. No subscriber then exceeds
// its maximum, but the keys that it cannot take are not added to the others' shares. The others
// claim those keys when their turn comes.
const maxStakes = 1 << 20

// solve computes how many keys of each pool each subscriber should have. It uses the even solution
// unless a maximum gets in its way, or co-partitioned sets make some moves cheaper than others.
func (r *planReader) solve() {
	e := &r.even
	e.member, e.weight = zeroed(e.member, len(r.subscribers)), zeroed(e.weight, len(r.subscribers))
	e.cohort, e.cohorts = zeroed(e.cohort, len(r.subscribers)), zeroed(e.cohorts, len(r.kinds))
	r.ahead = make([]fixed, len(r.members))
	for u := range r.subscribers {
		k := r.subscribers[u].kind
		e.member[u], e.weight[u], e.cohort[u] = r.subscribers[u].member, r.kinds[k].weight, k
		if r.kinds[k].greedy || r.getsNothing[e.member[u]] {
			e.cohort[u] = noCohort
		}
	}
	for k := range r.kinds {
		e.cohorts[k] = r.byKind[k]
		if slices.ContainsFunc(r.byKind[k], func(u int32) bool { return e.cohort[u] == noCohort }) {
			e.cohorts[k] = slices.DeleteFunc(slices.Clone(r.byKind[k]), func(u int32) bool { return e.cohort[u] == noCohort })
		}
	}
	for _, h := range e.holds {
		r.ahead[e.member[h.subscriber]] += fix(h.held)
	}
	if r.needsKeyProblem() {
		r.solveByKeys()
		return
	}
	e.solve(len(r.members))
	if r.maximumBinds() && r.stakes() <= maxStakes {
		p := r.generalProblem()
		p.solve()
		r.takeSolution(p)
		return
	}
	for m := range r.ahead {
		r.ahead[m] -= e.share[m]
	}
	for j := range e.pools {
		r.evenGaps(int32(j))
	}
}

// stakes returns the number of pairs of a subscriber and one of its pools.
func (s *roster) stakes() (n int) {
	for k := range s.kinds {
		n += len(s.kinds[k].pools) * len(s.byKind[k])
	}
	return n
}

// limit returns how many balanced keys a subscriber may have.
func (r *planReader) limit(u int32) int32 {
	if most := r.kinds[r.subscribers[u].kind].max; most != noLimit {
		return most - r.aside[u]
	}
	return noLimit
}

// maximumBinds reports whether some subscriber's maximum is below its share, or below what the even
// solution gives it.
func (r *planReader) maximumBinds() bool {
	e := &r.even
	used := make(map[int32]int32)
	for i := range e.slots {
		if u := e.slots[i].subscriber; r.kinds[r.subscribers[u].kind].max != noLimit {
			used[u]++
		}
	}
	for k := range r.kinds {
		if r.kinds[k].max == noLimit {
			continue
		}
		var share fixed
		var lo int32
		for i := range e.blocks {
			if e.blocks[i].cohort == int32(k) {
				share += e.blocks[i].share
				lo += e.blocks[i].lo
			}
		}
		for _, u := range e.cohorts[k] {
			if limit := r.limit(u); share > fix(limit) || lo+used[u] > limit {
				return true
			}
		}
	}
	return false
}

// evenGaps appends the gaps of a pool under the even solution.
func (r *planReader) evenGaps(j int32) {
	e := &r.even
	from := len(r.gaps)
	add := func(u, lo int32) {
		if more := lo + r.count[u]; more != 0 {
			r.gaps = append(r.gaps, gap{j, u, more})
		}
		r.count[u] = 0
	}
	slots, holds := e.slotsOf(j), e.holdingsOf(j)
	for i := range slots {
		r.count[slots[i].subscriber]++
	}
	for i := range holds {
		r.count[holds[i].subscriber] -= holds[i].held
	}
	for _, b := range e.blocksOf(j) {
		if b.lo > 0 {
			for _, u := range b.subscribers {
				add(u, b.lo)
			}
		}
	}
	for i := range slots {
		add(slots[i].subscriber, 0)
	}
	for i := range holds {
		add(holds[i].subscriber, 0)
	}
	slices.SortFunc(r.gaps[from:], func(a, b gap) int { return cmp.Compare(a.subscriber, b.subscriber) })
}

// generalProblem returns the problem that has a stake for each subscriber in each of its pools.
func (r *planReader) generalProblem() *problem {
	p := &problem{members: len(r.members), consumers: make([]consumer, len(r.subscribers)), pools: make([]pool, len(r.names))}
	seeds := make([]uint64, len(r.members))
	for i := range seeds {
		id := r.members[i].id
		seeds[i] = binary.LittleEndian.Uint64(id[:8]) ^ bits.RotateLeft64(binary.LittleEndian.Uint64(id[8:]), 29)
	}
	for u := range p.consumers {
		p.consumers[u] = consumer{member: r.subscribers[u].member, limit: r.limit(int32(u))}
	}
	for j := range p.pools {
		pl := &p.pools[j]
		pl.units, pl.from = r.even.pools[j].units, int32(len(p.stakes))
		for _, h := range r.even.holdingsOf(int32(j)) {
			r.count[h.subscriber] = h.held
		}
		topic := uint64(crc32.ChecksumIEEE([]byte(r.names[j].topic)))
		for u := range r.wanting(int32(j)) {
			k := &r.kinds[r.subscribers[u].kind]
			if k.greedy {
				continue
			}
			m := r.subscribers[u].member
			s := stake{consumer: u, pool: int32(j), weight: k.weight, held: r.count[u], most: noLimit, tie: tieNumber(topic, seeds[m])}
			if r.getsNothing[m] {
				s.most = s.held
			}
			r.count[u] = 0
			p.stakes = append(p.stakes, s)
		}
		pl.to = int32(len(p.stakes))
		slices.SortFunc(p.stakesOf(j), func(a, b stake) int { return cmp.Compare(a.consumer, b.consumer) })
	}
	return p
}

// takeSolution appends the gaps of a solved problem.
func (r *planReader) takeSolution(p *problem) {
	for i := range p.stakes {
		s := &p.stakes[i]
		r.ahead[r.subscribers[s.consumer].member] -= s.share
		if s.x != s.held {
			r.gaps = append(r.gaps, gap{s.pool, s.consumer, s.x - s.held})
		}
	}
}

// tieNumber breaks ties between equally good solutions. It only has to vary with the member and the
// topic, and be the same in every process. It works like a rendezvous hash, without the cost of
// SHA-256 for every pair.
func tieNumber(topic, member uint64) uint32 {
	h := (topic*0x9e3779b97f4a7c15 ^ member) * 0xd6e8feb86659fd93
	h = (h ^ h>>32) * 0xd6e8feb86659fd93
	return uint32(h >> 32)
}
