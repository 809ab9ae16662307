package kafka

import (
	"encoding/binary"
	"hash/crc32"
	"math/bits"
	"time"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Positions in a record batch of format 2. The checksum covers everything after it.
const (
	batchSize       = 8
	batchCRC        = 17
	batchAttributes = 21
	batchProducer   = 43 // ID, epoch and first sequence number
	batchHead       = 61 // where the records start
)

// recordBatch returns a sealed batch without a producer ID.
func recordBatch(ms []Message, now time.Time) []byte {
	records, pointers := make([]Record, len(ms)), make([]*Record, len(ms))
	for i, m := range ms {
		records[i], pointers[i] = Record{Key: m.Key, Value: m.Value}, &records[i]
	}
	b := encodeBatch(pointers, now)
	sealBatch(b, noProducer, 0, false)
	return b
}

// encodeBatch returns an uncompressed record batch of format 2. It is not sealed.
func encodeBatch(records []*Record, now time.Time) []byte {
	e := batchEncoder{bytes: make([]byte, 0, batchHead+maxSizeOf(records))}
	return e.finish(records, now)
}

func maxSizeOf(records []*Record) (size int) {
	for _, r := range records {
		size += r.MaxSize()
	}
	return size
}

// batchEncoder encodes the records of a batch, all at once or as they come.
type batchEncoder struct {
	bytes   []byte // room for the head, and then the records
	records int
	untimed int // records without a timestamp

	// These are in Unix milliseconds. now stands in for the timestamp of the records that have none.
	now, first, largest int64
}

// encode adds the records that it does not have yet. They must begin with those that it has.
func (e *batchEncoder) encode(records []*Record) {
	for ; e.records < len(records); e.records++ {
		r := records[e.records]
		at := int64(r.Timestamp) - 1
		if r.Timestamp == 0 {
			at = e.now
			e.untimed++
		}
		if e.records == 0 {
			e.bytes, e.first, e.largest = append(e.bytes[:0], make([]byte, batchHead)...), at, at
		}
		e.bytes, e.largest = r.appendTo(e.bytes, e.records, at-e.first), max(e.largest, at)
	}
}

// finish returns the batch of these records, without what sealBatch writes. Those without a timestamp get now.
func (e *batchEncoder) finish(records []*Record, now time.Time) []byte {
	switch e.now = now.UnixMilli(); e.untimed {
	case 0:
	case e.records: // they are encoded relative to the first
		e.first, e.largest = e.now, e.now
	default:
		e.records, e.untimed = 0, 0
	}
	e.encode(records)
	b, be := e.bytes, binary.BigEndian
	be.PutUint32(b[12:], ^uint32(0))          // partition leader epoch, which the broker sets
	b[16] = 2                                 // magic
	be.PutUint32(b[23:], uint32(e.records-1)) // last offset delta
	be.PutUint64(b[27:], uint64(e.first))
	be.PutUint64(b[35:], uint64(e.largest))
	be.PutUint32(b[57:], uint32(e.records))
	return b
}

// appendTo appends the record at an index of a batch. delay is its timestamp less that of the first record.
func (r *Record) appendTo(b []byte, index int, delay int64) []byte {
	b = binary.AppendVarint(b, int64(r.bodySize(index, delay)))
	b = append(b, 0) // attributes
	b = binary.AppendVarint(b, delay)
	b = binary.AppendVarint(b, int64(index))
	b = appendBytes(b, r.Key)
	b = appendBytes(b, r.Value)
	b = binary.AppendVarint(b, int64(len(r.Headers)))
	for _, h := range r.Headers {
		b = append(binary.AppendVarint(b, int64(len(h.Key))), h.Key...) // never null
		b = appendBytes(b, h.Value)
	}
	return b
}

// bodySize returns the size of what appendTo appends, without its length field.
func (r *Record) bodySize(index int, delay int64) int {
	field := func(v []byte) int { return varintSize(len(v)) + len(v) } // null takes one byte, like empty
	delaySize := bits.Len64(uint64(delay^delay>>63))/7 + 1
	size := 1 + delaySize + varintSize(index) + field(r.Key) + field(r.Value) + varintSize(len(r.Headers))
	for _, h := range r.Headers {
		size += field(h.Key) + field(h.Value)
	}
	return size
}

// varintSize returns the size of a signed varint that is not negative.
func varintSize(n int) int { return bits.Len(uint(n))/7 + 1 }

// MaxSize returns an upper bound on the record's size in an uncompressed batch. Its five lengths and counts
// take five bytes each if it is alone. In a batch of several they take three, which leaves ten for the timestamp.
func (r *Record) MaxSize() int {
	size := 2 + 5*binary.MaxVarintLen32 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += 2*binary.MaxVarintLen32 + len(h.Key) + len(h.Value)
	}
	return size
}

// appendBytes appends a nullable field of a record.
func appendBytes(b, v []byte) []byte {
	if v == nil {
		return binary.AppendVarint(b, -1)
	}
	return append(binary.AppendVarint(b, int64(len(v))), v...)
}

// sealBatch fills in the producer, the first sequence number, the size and the checksum. It may be repeated.
func sealBatch(b []byte, p producer, sequence int32, transactional bool) {
	be := binary.BigEndian
	if p == noProducer {
		sequence = -1
	}
	if transactional {
		be.PutUint16(b[batchAttributes:], be.Uint16(b[batchAttributes:])|1<<4)
	}
	be.PutUint64(b[batchProducer:], uint64(p.id))
	be.PutUint16(b[batchProducer+8:], uint16(p.epoch))
	be.PutUint32(b[batchProducer+10:], uint32(sequence))
	be.PutUint32(b[batchSize:], uint32(len(b)-batchSize-4))
	be.PutUint32(b[batchCRC:], crc32.Checksum(b[batchCRC+4:], castagnoli))
}
