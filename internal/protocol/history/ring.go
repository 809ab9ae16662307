package history

// ringSize is the number of positions that a Log remembers.
const ringSize = 4096

// ring remembers the latest positions: the offsets of the group's records, with the rolling hash at
// each. It grows to ringSize and then overwrites the oldest. A lookup is O(1): the positions in one
// hash bucket are chained from newest to oldest, and a chain ends at a position that has been
// overwritten.
type ring struct {
	entries []position
	heads   []uint64 // for each bucket, the number of its newest position, or 0
	count   uint64   // positions ever added; they are numbered from 1
}

type position struct {
	offset int64
	hash   uint64
	before uint64 // number of the next older position in the same bucket
}

func (r *ring) bucket(offset int64) *uint64 {
	return &r.heads[uint64(offset)*0x9e3779b97f4a7c15>>32&uint64(len(r.heads)-1)]
}

// kept returns the number of positions in the ring.
func (r *ring) kept() uint64 { return min(r.count, uint64(len(r.entries))) }

func (r *ring) entry(number uint64) *position { return &r.entries[number&uint64(len(r.entries)-1)] }

// add remembers a position. Offsets must be ascending.
func (r *ring) add(offset int64, hash uint64) {
	if r.count == uint64(len(r.entries)) && r.count < ringSize {
		r.grow()
	}
	r.count++
	head := r.bucket(offset)
	*r.entry(r.count) = position{offset, hash, *head}
	*head = r.count
}

// grow quadruples the capacity. It is called only before any position has been overwritten.
func (r *ring) grow() {
	old := *r
	size := max(64, 4*len(old.entries))
	*r = ring{entries: make([]position, size), heads: make([]uint64, size)}
	for n := uint64(1); n <= old.count; n++ {
		e := old.entry(n)
		r.add(e.offset, e.hash)
	}
}

// find returns the hash at an offset.
func (r *ring) find(offset int64) (hash uint64, ok bool) {
	if r.count == 0 {
		return 0, false
	}
	for n := *r.bucket(offset); n != 0 && r.count-n < r.kept(); n = r.entry(n).before {
		if e := r.entry(n); e.offset == offset {
			return e.hash, true
		}
	}
	return 0, false
}

// oldest returns the lowest offset in the ring.
func (r *ring) oldest() (offset int64, ok bool) {
	if r.count == 0 {
		return 0, false
	}
	return r.entry(r.count - r.kept() + 1).offset, true
}

// below returns the newest position below offset, or the oldest position if none is below it.
func (r *ring) below(offset int64) (p int64, hash uint64, ok bool) {
	if r.count == 0 {
		return 0, 0, false
	}
	n, oldest := r.count, r.count-r.kept()+1
	for n > oldest && r.entry(n).offset >= offset {
		n--
	}
	e := r.entry(n)
	return e.offset, e.hash, true
}

// reset forgets all positions.
func (r *ring) reset() {
	clear(r.heads)
	r.count = 0
}
