package output

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// Output has the fields of the public type with the same name.
type Output struct {
	Topic      string
	Key, Value []byte
	Headers    []*sarama.RecordHeader
	Timestamp  time.Time
}

// Kafka's timestamps are milliseconds since 1970, and its clients refuse negative ones.
var earliest, latest = time.UnixMilli(0), time.UnixMilli(math.MaxInt64 - 1)

// Check returns an error if Entry.Add cannot take o.
func (o *Output) Check() error {
	if slices.Contains(o.Headers, nil) {
		return errors.New("a header is nil")
	}
	if t := o.Timestamp; !t.IsZero() && (t.Before(earliest) || t.After(latest)) {
		return errors.New("the timestamp is before 1970, or too late for Kafka")
	}
	return nil
}

// slotBytes is the size of the keys, values and headers that fit in a slot. It fills up one of the
// allocator's size classes.
const slotBytes = 176

// headerBytes is the size of a header without its key and value.
const headerBytes = int(unsafe.Sizeof(sarama.RecordHeader{}))

// slot is the memory of an entry with one small record, which is what most messages emit.
type slot struct {
	entry   Entry
	records [1]kafka.Record
	bytes   [slotBytes]byte
}

// The application sees only copies of entries, so their memory can be reused. Slots and bundles have a
// fixed size, so neither pool holds more than the queues once did.
var (
	spareSlots   = sync.Pool{New: func() any { return new(slot) }}
	spareBundles = sync.Pool{New: func() any { return new(bundle) }}
)

// NewEntry returns an entry without records. Its memory is reused when a Queue is done with it.
func NewEntry() *Entry {
	s := spareSlots.Get().(*slot)
	s.entry.slot, s.entry.Records, s.entry.room = s, s.records[:0], s.bytes[:]
	return &s.entry
}

// recycle gives the memory of e to a later entry.
func (e *Entry) recycle() {
	if e.kept.Load() {
		return
	}
	if s := e.slot; s != nil {
		s.entry, s.records[0] = Entry{}, kafka.Record{}
		spareSlots.Put(s)
	} else if b := e.bundle; b != nil {
		e.Close()
		b.entry, b.len, b.unbundled = Entry{}, 0, 0
		b.packed.topics, b.packed.count, b.packed.used = [bundleTopics]string{}, 0, 0
		spareBundles.Put(b)
	}
}

// empty prepares a slot that has never been in a Queue's sequence for another message. That is cheaper than
// recycle, and leaves a few references for the next message to overwrite.
func (s *slot) empty() { s.entry.Records, s.entry.room = s.records[:0], s.bytes[:] }

// grow appends a record without a key, value, headers or result, and returns it. It writes no more than it
// must, because the memory is seldom in the CPU's cache.
func (e *Entry) grow(topic string, timestamp kafka.Timestamp, partitioner *kafka.Partitioner) *kafka.Record {
	e.Records = slices.Grow(e.Records, 1)[:len(e.Records)+1]
	r := &e.Records[len(e.Records)-1]
	r.Topic, r.Timestamp, r.Partitioner = topic, timestamp, partitioner
	return r
}

// Add appends a copy of o, which must pass Check.
func (e *Entry) Add(o *Output) {
	r := e.grow(o.Topic, kafka.TimestampOf(o.Timestamp), nil)
	if r.Headers = nil; len(o.Headers) > 0 {
		r.Headers = make([]sarama.RecordHeader, len(o.Headers))
		for i, h := range o.Headers {
			r.Headers[i] = *h
		}
	}
	e.own(r, o.Key, o.Value)
}

// own gives r copies of a key and a value, and replaces the contents of its headers with copies. It keeps nil
// and empty fields apart.
func (e *Entry) own(r *kafka.Record, key, value []byte) {
	size := len(key) + len(value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	var room []byte
	if size > 0 && size <= len(e.room) {
		room, e.room = e.room[:size], e.room[size:]
	} else {
		room = make([]byte, size)
	}
	keep := func(field []byte) (kept []byte) {
		if field != nil {
			n := copy(room, field)
			kept, room = room[:n:n], room[n:]
		}
		return kept
	}
	r.Key, r.Value = keep(key), keep(value)
	for i, h := range r.Headers {
		r.Headers[i] = sarama.RecordHeader{Key: keep(h.Key), Value: keep(h.Value)}
	}
}

// fieldBytes returns the length of the key, value and headers.
func fieldBytes(r *kafka.Record) int {
	n := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return n
}

// Copy returns the records of e as outputs that share no memory with it.
func (e *Entry) Copy() (outputs []Output) {
	for _, r := range e.Records {
		o := Output{Topic: r.Topic, Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value), Timestamp: r.Timestamp.Time()}
		for _, h := range r.Headers {
			o.Headers = append(o.Headers, &sarama.RecordHeader{Key: bytes.Clone(h.Key), Value: bytes.Clone(h.Value)})
		}
		outputs = append(outputs, o)
	}
	return outputs
}

// Size returns the memory that e occupies, including a sequence that it may come to need.
func (e *Entry) Size() int {
	n := int(unsafe.Sizeof(*e)+unsafe.Sizeof(sequence{})) + cap(e.Records)*int(unsafe.Sizeof(kafka.Record{}))
	for i := range e.Records {
		r := &e.Records[i]
		n += fieldBytes(r) + len(r.Headers)*headerBytes
	}
	return n + len(e.room)
}
