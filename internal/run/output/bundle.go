package output

import (
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// A Queue can hold more entries than fit in the CPU's caches, and each step of writing them looks at
// all of them. So a busy input packs consecutive messages of its shared sequence into a bundle: one Entry
// that has the records of all, and one Outcome.
//
// A bundle can only be finished as a whole. Anything else unpacks it into the entries that its messages
// would have had, and the rules of Queue apply to those.

const (
	bundleMessages = 64
	// bundleAfter is how many messages in a row keep their own entries before a bundle is worth its size.
	bundleAfter = 8
	// maxBundledBytes is the size of the largest entry that joins a bundle. It keeps a bundle small enough
	// for Take's limit.
	maxBundledBytes = 2 << 10
	// bundleStep is the least by which the size of a bundle grows, so that few messages change the budget.
	bundleStep = 4 << 10
)

const bundleBytes = int(unsafe.Sizeof(bundle{}) + unsafe.Sizeof(openBundle{}))

type bundle struct {
	entry       Entry
	*openBundle // nil unless a Sink has opened it

	// If it was unpacked while a Sink had it, the Queue holds these entries instead.
	members  []*Entry
	unpacked atomic.Bool

	packed    packedRecords
	len       int
	unbundled int // the size of its messages as separate entries
	offsets   [bundleMessages]int64
	sequences [bundleMessages]uint64
	outputs   [bundleMessages]uint8 // how many of the records belong to each message
}

// Bundled returns the offsets of the messages in a bundle, or nil if e is a single message. A bundle has
// no replayed message, dead letter or refusal. Its Offset is that of its first message. Its Sequence is 0,
// because its messages may have different keys.
func (e *Entry) Bundled() []int64 {
	if e.bundle == nil {
		return nil
	}
	return e.bundle.offsets[:e.bundle.len]
}

// Unpacked reports whether e is a bundle that the Queue has unpacked since it was taken, so that some of
// its messages may be Dropped. It is safe for concurrent use.
func (e *Entry) Unpacked() bool { return e.bundle != nil && e.bundle.unpacked.Load() }

func (e *Entry) messages() int { return max(len(e.Bundled()), 1) }

// pack adds e to the shared sequence s, if possible as part of a bundle.
func (q *Queue) pack(s *sequence, e *Entry) {
	s.streak++
	if !e.suitsBundle() {
		s.streak = 0
	}
	if s.streak <= bundleAfter {
		s.push(e)
		return
	}
	switch {
	case s.last.hasRoomFor(e):
		s.length++
	case q.Share() < bundleBytes: // a bundle for each input would be far more than their limit
		s.push(e)
		return
	default:
		s.push(newBundle(e.Input, e.Offset))
	}
	s.grow(s.last.bundle.add(e))
	e.recycle()
}

// newBundle returns an empty bundle, whose first message will have this offset.
func newBundle(in *Input, offset int64) *Entry {
	b := spareBundles.Get().(*bundle)
	b.entry = Entry{Input: in, Offset: offset, bundle: b}
	return &b.entry
}

// suitsBundle reports whether e may be part of a bundle.
func (e *Entry) suitsBundle() bool {
	return !e.Replay && !e.DeadLetter && e.bytes <= maxBundledBytes && (len(e.Records) <= bundleTopics || e.topics() <= bundleTopics)
}

// topics returns the number of topics that e has records for.
func (e *Entry) topics() (n int) {
	for i, r := range e.Records {
		if !slices.ContainsFunc(e.Records[:i], func(earlier kafka.Record) bool { return earlier.Topic == r.Topic }) {
			n++
		}
	}
	return n
}

// hasRoomFor reports whether e is a bundle that another entry may join.
func (e *Entry) hasRoomFor(other *Entry) bool {
	return e.bundle != nil && !e.taken && !e.written && e.bundle.len < bundleMessages && e.bundle.packed.fits(other.Records)
}

// add copies a message into b, and returns by how much the size of b has grown. That size leaves room for
// unpacking, so a failure cannot push the input over its limit.
func (b *bundle) add(e *Entry) (grown int) {
	b.offsets[b.len], b.sequences[b.len], b.outputs[b.len] = e.Offset, e.Sequence, uint8(len(e.Records))
	b.len++
	for i := range e.Records {
		b.packed.add(&e.Records[i])
	}
	b.entry.outputs += e.outputs
	b.unbundled += e.bytes - len(e.room) // unpack leaves no room
	if needed := max(b.unbundled, bundleBytes); needed > b.entry.bytes {
		grown = max(needed-b.entry.bytes, bundleStep)
	}
	b.entry.bytes += grown
	return grown
}

// unpack returns an entry for each message. They share no memory with b, so one that is stuck does not
// keep the others alive.
func (b *bundle) unpack() []*Entry {
	members, rest := make([]*Entry, b.len), b.packed.bytes[:b.packed.used]
	for i := range members {
		n := int(b.outputs[i])
		m := &Entry{Records: make([]kafka.Record, 0, n)}
		for range n {
			var packed kafka.Record
			rest = b.packed.next(&packed, rest)
			r := m.grow(packed.Topic, packed.Timestamp, packed.Partitioner)
			r.Headers = packed.Headers
			m.own(r, packed.Key, packed.Value)
		}
		m.Input, m.Offset, m.Sequence, m.taken = b.entry.Input, b.offsets[i], b.sequences[i], b.entry.taken
		m.outputs, m.bytes, m.written = n, m.Size(), b.entry.written
		members[i] = m
	}
	if b.entry.taken {
		b.members = members
		b.unpacked.Store(true)
	}
	return members
}

// Unpack carries out Outbox.Unpack.
func (q *Queue) Unpack(entries []*Entry) (single []*Entry) {
	for _, e := range entries {
		if e.bundle == nil {
			single = append(single, e)
			continue
		}
		if !e.Unpacked() {
			q.split(e.Input)
		}
		records := e.Records
		for _, m := range e.bundle.members {
			m.Outcome, m.Err, m.RetryIn = e.Outcome, e.Err, e.RetryIn
			if q.TakeAll && records != nil { // or its records may still be under way, or it has not been opened
				for i := range m.Records {
					m.Records[i].Err = records[i].Err
				}
				records = records[len(m.Records):]
			}
			single = append(single, m)
		}
	}
	return single
}
