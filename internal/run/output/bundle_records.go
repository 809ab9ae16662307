package output

import (
	"encoding/binary"
	"slices"
	"sync"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// A bundle keeps its records as plain bytes, which take half the memory of a kafka.Record and none of the
// garbage collector's time. They become records again only while a Sink writes them.

const (
	bundleTopics = 4
	// These are the sizes of a record and of a header in packedRecords, without their fields.
	packedHead, packedHeaderHead = 14, 4
)

// packedRecords holds up to bundleMessages records. Each has its timestamp, the index of its topic, its number
// of headers and then its fields. A field has two bytes for its length plus 1, or 0 if it is nil.
type packedRecords struct {
	topics      [bundleTopics]string
	partitioner *kafka.Partitioner // the same for all outputs of a runner
	count, used int
	bytes       [8 << 10]byte
}

// fits reports whether there is room for more records. Their topics get an index even if there is not.
func (p *packedRecords) fits(records []kafka.Record) bool {
	size := 0
	for i := range records {
		r := &records[i]
		if size += packedHead + len(r.Headers)*packedHeaderHead + fieldBytes(r); p.topicIndex(r.Topic) < 0 {
			return false
		}
	}
	return p.count+len(records) <= bundleMessages && p.used+size <= len(p.bytes)
}

// topicIndex returns the index of a topic, which it adds if necessary. It returns -1 if there are too many.
func (p *packedRecords) topicIndex(topic string) int {
	for i := range p.topics {
		if p.topics[i] == "" {
			p.topics[i] = topic
		}
		if p.topics[i] == topic {
			return i
		}
	}
	return -1
}

// add adds a record that fits.
func (p *packedRecords) add(r *kafka.Record) {
	b := binary.LittleEndian.AppendUint64(p.bytes[:p.used], uint64(r.Timestamp))
	b = append(b, byte(p.topicIndex(r.Topic)), byte(len(r.Headers)))
	b = appendField(appendField(b, r.Key), r.Value)
	for _, h := range r.Headers {
		b = appendField(appendField(b, h.Key), h.Value)
	}
	if p.count, p.used = p.count+1, len(b); p.count == 1 {
		p.partitioner = r.Partitioner
	}
}

func appendField(b, field []byte) []byte {
	if field == nil {
		return append(b, 0, 0)
	}
	return append(binary.LittleEndian.AppendUint16(b, uint16(len(field)+1)), field...)
}

// next overwrites r with the record at the start of b, and returns the rest of b. r then points into p.
func (p *packedRecords) next(r *kafka.Record, b []byte) []byte {
	headers := int(b[9])
	r.Timestamp, r.Topic, r.Partitioner = kafka.Timestamp(binary.LittleEndian.Uint64(b)), p.topics[b[8]], p.partitioner
	r.Key, b = nextField(b[10:])
	r.Value, b = nextField(b)
	if r.Headers = slices.Grow(r.Headers[:0], headers)[:headers]; r.Origin != nil || r.Err != nil {
		r.Origin, r.Err, r.Receipt = nil, nil, nil
	}
	for i := range r.Headers {
		r.Headers[i].Key, b = nextField(b)
		r.Headers[i].Value, b = nextField(b)
	}
	return b
}

func nextField(b []byte) (field, rest []byte) {
	end := int(binary.LittleEndian.Uint16(b)) + 1
	if end == 1 {
		return nil, b[2:]
	}
	return b[2:end:end], b[end:]
}

// openBundle is the memory of a bundle's records while a Sink writes them.
type openBundle struct {
	records [bundleMessages]kafka.Record
	streamed
}

var spareOpenBundles = sync.Pool{New: func() any { return new(openBundle) }}

// Open sets the Records of a taken bundle, which has none until then. It does nothing to another entry.
func (e *Entry) Open() {
	b := e.bundle
	if b == nil || b.openBundle != nil {
		return
	}
	b.openBundle = spareOpenBundles.Get().(*openBundle)
	e.Records = b.records[:b.packed.count]
	rest := b.packed.bytes[:b.packed.used]
	for i := range e.Records {
		rest = b.packed.next(&e.Records[i], rest)
	}
}

// Close undoes Open, so that the next bundle gets memory that is in the CPU's cache. It is optional.
func (e *Entry) Close() {
	if b := e.bundle; b != nil && b.openBundle != nil {
		spareOpenBundles.Put(b.openBundle)
		b.openBundle, e.Records = nil, nil
	}
}
