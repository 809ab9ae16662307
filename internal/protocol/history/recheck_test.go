package history

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// reread reads the shard a second time, starting from the given base, and returns the Recheck that
// compares this reading with the Log. The change function may modify each entry, or return false to
// drop it.
func (s *shard) reread(l *Log, b Base, change func(*entry) bool) *Recheck {
	r := l.Recheck(b)
	for _, e := range s.entries {
		if e.rec.Offset >= b.From && change(&e) {
			r.Add(&e.rec, e.value)
		}
	}
	return r
}

func keepEntry(*entry) bool { return true }

func TestRereadingAnUnchangedHistoryFindsNoDifference(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.foreign()
	s.base(s.next - 1)
	s.seqs = map[string]uint64{}
	s.join("a")
	s.claim("a", 1)
	s.probe()
	s.snapshot("a", 60)
	s.heartbeat("a")
	for _, from := range []int64{0, 1, 4} {
		b, ok := s.scan(from).Base()
		require.True(t, ok)
		same, reached := s.reread(s.log, b, keepEntry).Same()
		assert.True(t, same && reached)
	}
	same, reached := s.reread(s.log, emptyBase(coordination, 0), keepEntry).Same()
	assert.True(t, same && reached)
}

func TestRereadingAHistoryDetectsAChangedOrMissingRecord(t *testing.T) {
	s := newShard(t)
	s.join("a")
	for range 5 {
		s.heartbeat("a")
	}
	at := func(o int64, change func(*entry) bool) (same, reached bool) {
		return s.reread(s.log, emptyBase(coordination, 0), func(e *entry) bool {
			return e.rec.Offset != o || change(e)
		}).Same()
	}
	for o := range s.next {
		same, reached := at(o, func(e *entry) bool { e.value = []byte("other"); return true })
		assert.True(t, !same && reached, "another value at %d", o)
		same, reached = at(o, func(*entry) bool { return false })
		assert.False(t, same, "the record at %d is missing", o)
		assert.Equal(t, o != s.next-1, reached, "a reading that ends before the Log's last offset must not count as complete")
	}
	s.foreign()
	s.log.hash++
	same, reached := s.reread(s.log, emptyBase(coordination, 0), keepEntry).Same()
	assert.True(t, !same && reached)
}

func TestNewRecordsMayBeAppliedWhileAHistoryIsReread(t *testing.T) {
	s := newShard(t)
	s.join("a")
	r := s.log.Recheck(emptyBase(coordination, 0))
	s.heartbeat("a")
	for _, e := range s.entries {
		r.Add(&e.rec, e.value)
	}
	same, reached := r.Same()
	assert.True(t, same && reached)
}

// A Recheck is a second reading of a group's history, which verifies the first (the Log). If the Log
// receives no more records, the two are compared at the Log's last offset, however much further the
// Recheck reads.
func TestRereadingAHistoryMayGoPastTheLastAppliedOffset(t *testing.T) {
	s := newShard(t)
	s.join("a")
	upto := s.snapshot("a", 1<<20)
	s.heartbeat("a")
	log, at := s.log, s.next
	s.log = nil
	for range 3 {
		s.foreign()
	}
	for _, b := range []Base{emptyBase(coordination, 0), {From: upto + 1, World: log.World(), Hash: log.hash}} {
		r := s.reread(log, b, keepEntry)
		same, reached := r.Same()
		assert.True(t, same && reached, "from %d", b.From)
		r = s.reread(log, b, func(e *entry) bool { return e.rec.Offset >= at })
		_, reached = r.Same()
		assert.Equal(t, b.From > 0, reached, "from %d: a reading that skips the Log's last offset cannot be compared", b.From)
	}
}

// A second reading of the history (a Recheck) starts from a snapshot that the first reading (the Log)
// has not reached. When the Log reaches that offset, the two differ if the Log has another hash there,
// or no record at all.
func TestRereadingFromANewerBaseDetectsAWrongOrMissingHash(t *testing.T) {
	s := newShard(t)
	s.join("a")
	behind, without := s.follow(emptyBase(coordination, 0)), s.follow(emptyBase(coordination, 0))
	upto := s.snapshot("a", 1<<20)
	b, ok := s.scan(1).Base()
	require.True(t, ok)
	exact, other := behind.Recheck(b), behind.Recheck(Base{From: b.From, World: b.World})
	behind.Take(&s.entries[upto].rec, s.entries[upto].value, nil)
	require.Equal(t, upto, behind.World().Last())
	same, reached := exact.Same()
	assert.True(t, same && reached, "the Log is exactly at the base's offset")
	same, reached = other.Same()
	assert.True(t, !same && reached)

	r := without.Recheck(Base{From: b.From, World: b.World})
	rec := lease.Record{Kind: lease.Foreign, Offset: upto + 1}
	without.Take(&rec, nil, nil)
	same, reached = r.Same()
	assert.True(t, !same && reached, "the Log has no hash at that offset, which must not match a hash of 0")
}

func TestRereadingFromANewerBaseWaitsForTheLiveReaderToCatchUp(t *testing.T) {
	s := newShard(t)
	s.join("a")
	behind := s.follow(emptyBase(coordination, 0))
	s.snapshot("a", 1<<20)
	b, ok := s.scan(1).Base()
	require.True(t, ok)
	r := behind.Recheck(b)
	_, reached := r.Same()
	assert.False(t, reached)
	for _, e := range s.entries[1:] {
		behind.Take(&e.rec, e.value, nil)
	}
	same, reached := r.Same()
	assert.True(t, same && reached)
	b.Hash++
	same, reached = s.reread(behind, b, keepEntry).Same()
	assert.True(t, !same && reached)
	empty := NewLog(emptyBase(coordination, 0))
	same, reached = empty.Recheck(emptyBase(coordination, 0)).Same()
	assert.True(t, same && reached, "two empty histories must match")
}

// Retention may have removed every snapshot from which the history could be read again. A reader must
// still detect that the brokers have lost records which it applied, so RecheckFrom starts from a hash
// that the Log remembers.
func TestRereadingWithoutABaseStartsFromARememberedHash(t *testing.T) {
	s := newShard(t)
	s.join("a")
	for range 6 {
		s.heartbeat("a")
	}
	read := func(l *Log, start int64, change func(*entry) bool) (same, reached bool) {
		_, ok := s.scan(start).Base()
		require.False(t, ok && start > 0)
		r, from, ok := l.RecheckFrom(start)
		require.True(t, ok)
		require.GreaterOrEqual(t, from, start)
		for _, e := range s.entries {
			if e.rec.Offset >= from && change(&e) {
				r.Add(&e.rec, e.value)
			}
		}
		return r.Same()
	}
	for start := int64(1); start < s.next; start++ {
		same, reached := read(s.log, start, keepEntry)
		assert.True(t, same && reached, "from %d", start)
		for o := start; o < s.next; o++ {
			same, reached = read(s.log, start, func(e *entry) bool {
				if e.rec.Offset == o {
					e.value = []byte("other")
				}
				return true
			})
			assert.True(t, !same && reached, "from %d, another value at %d", start, o)
		}
	}
	same, reached := read(s.log, s.next, keepEntry)
	assert.True(t, same && reached, "no record is left to compare")

	late := s.follow(emptyBase(coordination, 0))
	late.ring.reset()
	rec := lease.Record{Kind: lease.Foreign, Offset: s.next}
	late.Take(&rec, nil, nil)
	_, from, ok := late.RecheckFrom(1)
	require.True(t, ok)
	assert.Equal(t, s.next+1, from, "the oldest remembered hash is above the log start offset")

	_, _, ok = NewLog(emptyBase(coordination, 0)).RecheckFrom(0)
	assert.False(t, ok, "a new Log remembers no hash")
}
