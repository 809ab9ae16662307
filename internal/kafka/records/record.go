package records

import (
	"encoding/binary"

	"github.com/IBM/sarama"
)

// minRecord is the size of the smallest record. It has one byte each for the length, the
// attributes, the two deltas, the key length, the value length and the header count.
const minRecord = 7

// recordHead decodes the fields that precede the key in the record that starts at b[at]. It also
// returns the indexes in b of the key and of the record's end. The attributes byte is unused and is
// skipped.
//
// The fast path loads eight bytes at once. It applies when each of the three varints has at most
// two bytes.
func recordHead(b []byte, at int) (timeDelta, offsetDelta int64, key, end int, ok bool) {
	if at <= len(b)-8 {
		u := binary.LittleEndian.Uint64(b[at:])
		long := u & (u >> 8)
		size, n := shortVarint(u)
		begin := at + n/8
		u >>= n + 8
		long |= u & (u >> 8)
		timeDelta, n = shortVarint(u)
		key = begin + 1 + n/8
		u >>= n
		long |= u & (u >> 8)
		offsetDelta, n = shortVarint(u)
		if long&0x80 == 0 && size >= minRecord-1 && size <= int64(len(b)-begin) {
			return timeDelta, offsetDelta, key + n/8, begin + int(size), true
		}
	}
	size, at := varint(b, at)
	if at == 0 || size < minRecord-1 || size > int64(len(b)-at) {
		return 0, 0, 0, 0, false
	}
	end = at + int(size)
	if timeDelta, at = varint(b[:end], at+1); at > 0 {
		offsetDelta, at = varint(b[:end], at)
	}
	return timeDelta, offsetDelta, at, end, at > 0
}

// shortVarint decodes a varint of one or two bytes from the low end of u, and returns its width in
// bits. The result is wrong if both bytes have their high bit set, so the caller must check that.
func shortVarint(u uint64) (v int64, bits int) {
	two := u >> 7 & 1
	u = u&0x7f | u>>1&0x3f80*two
	return int64(u>>1) ^ -int64(u&1), 8 + 8*int(two)
}

// readBytes decodes the length-prefixed key or value at b[at:], and returns the index after it. The
// result is nil for null, and empty but not nil for a length of zero.
func readBytes(b []byte, at int) (v []byte, end int, ok bool) {
	n, at := varint(b, at)
	if at == 0 || n < -1 || n > int64(len(b)-at) {
		return nil, 0, false
	}
	if n == -1 {
		return nil, at, true
	}
	end = at + int(n)
	return b[at:end:end], end, true
}

// headerSlab allocates record headers in blocks, so that a batch in which every record has headers
// needs few allocations.
type headerSlab struct {
	headers  []sarama.RecordHeader
	pointers []*sarama.RecordHeader
}

// slabHeaders is the most headers in one block, unless a single record has more.
const slabHeaders = 256

// read decodes the headers at b[at:], which must end exactly at the end of b. left is the number of
// records that remain in the batch, including this one, and limits the size of a new block.
func (s *headerSlab) read(b []byte, at, left int) ([]*sarama.RecordHeader, bool) {
	count, at := varint(b, at)
	if at == 0 || count < 0 || count > int64((len(b)-at)/2) {
		return nil, false
	}
	if count == 0 {
		return nil, at == len(b)
	}
	n := int(count)
	if n > len(s.headers) {
		block := n * min(left, max(1, slabHeaders/n))
		s.headers, s.pointers = make([]sarama.RecordHeader, block), make([]*sarama.RecordHeader, block)
	}
	hs, ps := s.headers[:n], s.pointers[:n:n]
	s.headers, s.pointers = s.headers[n:], s.pointers[n:]
	for i := range hs {
		var ok bool
		if hs[i].Key, at, ok = readBytes(b, at); !ok {
			return nil, false
		}
		if hs[i].Value, at, ok = readBytes(b, at); !ok {
			return nil, false
		}
		ps[i] = &hs[i]
	}
	return ps, at == len(b)
}

// varint decodes the varint at b[at:] like binary.Varint. It returns the index after it, or 0 if it
// is invalid. Varints of one or two bytes, which cover lengths up to 8,191, have a fast path.
func varint(b []byte, at int) (v int64, end int) {
	if at < len(b)-1 {
		u := uint64(b[at])
		if u < 0x80 {
			return int64(u>>1) ^ -int64(u&1), at + 1
		}
		if next := uint64(b[at+1]); next < 0x80 {
			u = u&0x7f | next<<7
			return int64(u>>1) ^ -int64(u&1), at + 2
		}
	}
	v, w := binary.Varint(b[min(at, len(b)):])
	if w <= 0 {
		return 0, 0
	}
	return v, at + w
}
