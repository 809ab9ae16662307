package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// group is the name of the one group that is simulated.
const group = "g"

// topicID is the ID of the virtual coordination topic.
var topicID = lease.TopicID{0xc0}

// origin says who wrote a record, and what its author knew. Only the checkers see it, never the code under test.
type origin struct {
	by             *agent // the author, or nil if no member wrote the record
	readTo         int64  // the latest offset that the author had applied when it decided to write
	historyDiffers bool   // the author had applied records that the coordination topic has lost
	chain          uint64 // for a Snapshot, the hash of the records that its author had applied up to Snapshot.Upto
	injected       string // the kind of injected record, or "" if the record was not injected
}

// entry is one record in the virtual coordination topic.
type entry struct {
	offset        int64
	millis        int64 // broker's timestamp, Unix ms
	group         bool  // it belongs to the simulated group; other groups' records only use up offsets
	rec           lease.Record
	value         []byte
	uid           uint64 // the same for every copy of a record
	origin        origin
	duplicate     bool   // an earlier copy of it was already appended
	countsAgain   bool   // the world state has forgotten its author, so no reader can tell if it is a duplicate (see copyCountsAgain)
	void          bool   // it is no longer in the group's history, because a starting process skipped it and wrote a gap record
	renewedAuthor bool   // it was accepted, and so renewed its author's lease
	chain         uint64 // a hash that identifies the sequence of the group's records up to this one
	digest        uint64 // the digest of the reference world state after it
	bytes         []byte // the encoding of that world state, kept for one record in 32
	real          time.Duration
}

// virtualLog is the simulated group's partition of the coordination topic.
type virtualLog struct {
	entries []*entry
	first   int64 // offset of entries[0]
	start   int64 // the log start offset; earlier records can no longer be read
	next    int64 // offset of the next entry
	holes   bool  // some offsets have no entry, and stand for other groups' records
	millis  int64 // broker's clock at real time 0, Unix ms
	down    bool  // an outage makes it unreachable for all processes
	blind   bool  // fetches do not report a diverging leader epoch, so only the hashes in heartbeats reveal a truncation

	jumpedAt time.Duration // when the broker's clock last jumped while a lease may have been valid
}

func (l *virtualLog) end() int64 { return l.next }

// add appends an entry and assigns its offset.
func (l *virtualLog) add(e *entry) {
	e.offset = l.next
	l.next++
	l.entries = append(l.entries, e)
}

// skip advances the end offset by n, as if other groups had written n records. Only the last of them gets an entry.
func (l *virtualLog) skip(n int64, last *entry) {
	l.holes = true
	l.next += n - 1
	l.add(last)
}

// cut truncates the log: it removes the entries at or above offset. If the offset just below has no
// entry, it adds one for another group's record, so that readers can still reach the end.
func (l *virtualLog) cut(offset int64) {
	i := l.index(offset)
	if below := l.below(offset); i < len(l.entries) && offset > max(l.first, l.start) && (below == nil || below.offset < offset-1) {
		e := l.entries[i]
		l.entries = append(l.entries[:i], &entry{offset: offset - 1, uid: e.uid, millis: e.millis, real: e.real})
		i++
	}
	l.entries, l.next = l.entries[:i], offset
}

// index returns the index of the first entry at or above offset.
func (l *virtualLog) index(offset int64) int {
	if offset <= l.first {
		return 0
	}
	if !l.holes {
		return min(int(offset-l.first), len(l.entries))
	}
	i, _ := slices.BinarySearchFunc(l.entries, offset, func(e *entry, o int64) int { return cmp.Compare(e.offset, o) })
	return i
}

// at returns the first entry at or above offset, or nil.
func (l *virtualLog) at(offset int64) *entry {
	if i := l.index(offset); i < len(l.entries) {
		return l.entries[i]
	}
	return nil
}

// below returns the last entry below offset, or nil.
func (l *virtualLog) below(offset int64) *entry {
	if i := l.index(offset); i > 0 {
		return l.entries[i-1]
	}
	return nil
}

// before returns the group's last record at or below offset, or nil.
func (l *virtualLog) before(offset int64) *entry {
	for i := l.index(offset+1) - 1; i >= 0; i-- {
		if e := l.entries[i]; e.group {
			return e
		}
	}
	return nil
}

// read returns up to limit entries, starting at offset from.
func (l *virtualLog) read(from int64, limit int) []*entry {
	i := l.index(from)
	return l.entries[i:min(len(l.entries), i+limit)]
}

// between returns the entries with offsets in [from, to).
func (l *virtualLog) between(from, to int64) []*entry {
	i := l.index(from)
	return l.entries[i:max(i, l.index(to))]
}
