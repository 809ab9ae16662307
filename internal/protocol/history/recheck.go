package history

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// Recheck compares a second reading of the log with the one that was applied. It compares only
// offsets and hashes, so the world state and the running claims are unaffected.
type Recheck struct {
	log    *Log
	p      int64 // the Log's position when the recheck began; target is the hash there
	target uint64
	last   int64 // the position of the second reading
	hash   uint64
	done   bool
	same   bool
}

// Recheck starts comparing l with a second reading from b, the base that a new search found.
func (l *Log) Recheck(b Base) *Recheck { return l.recheck(b.World.Last(), b.Hash) }

// RecheckFrom starts a recheck of a log that has no base left. It starts after the newest position
// below start that l remembers, or after the oldest one if none is below start. from is the first
// offset to read. ok is false if l remembers no position.
func (l *Log) RecheckFrom(start int64) (r *Recheck, from int64, ok bool) {
	p, hash, ok := l.ring.below(start)
	if !ok {
		return nil, 0, false
	}
	return l.recheck(p, hash), max(p+1, start), true
}

func (l *Log) recheck(last int64, hash uint64) *Recheck {
	r := &Recheck{log: l, last: last, hash: hash}
	r.p, r.target = l.Position()
	r.compare()
	return r
}

// Add processes the next record of the second reading.
func (r *Recheck) Add(rec *lease.Record, value []byte) {
	if r.done || rec.Kind == lease.KindProbe {
		return
	}
	if rec.Kind == lease.KindBase && validBase(rec, r.last) {
		r.hash = 0
	}
	r.last, r.hash = rec.Offset, roll(r.hash, rec.Offset, value)
	r.compare()
}

// compare decides the result once the second reading has reached r.p. If the second reading is
// beyond r.p, as when its base is newer, compare waits until the Log has caught up with it.
func (r *Recheck) compare() {
	if r.last < r.p {
		return
	}
	if r.last == r.p {
		r.done, r.same = true, r.hash == r.target
		return
	}
	if p, _ := r.log.Position(); p < r.last {
		return
	}
	hash, ok := r.log.ring.find(r.last)
	r.done, r.same = true, ok && hash == r.hash
}

// Same reports whether the log is the one that was applied. same is meaningful only if reached is
// true. If the second reading ends before it reaches the Log's position, the log has changed.
func (r *Recheck) Same() (same, reached bool) {
	if !r.done {
		r.compare()
	}
	return r.same, r.done
}
