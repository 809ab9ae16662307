package records

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
)

// The positions of a v2 batch's header fields, in bytes from its start.
const (
	atLength    = 8  // int32: the number of bytes after this field
	atEpoch     = 12 // int32: the leader epoch; the broker sets it, and the checksum does not cover it
	atMagic     = 16
	atChecksum  = 17 // CRC-32C of the rest of the batch
	atAttrs     = 21
	atLastDelta = 23
	atFirstTime = 27
	atMaxTime   = 35
	atProducer  = 43
	atCount     = 57
	headerSize  = 61

	lengthEnd = atLength + 4
	magicEnd  = atMagic + 1 // the number of bytes needed to tell a batch's format
)

// Bits of the attributes.
const (
	attrCodec         = 0x07
	attrLogAppendTime = 0x08
	attrTransactional = 0x10
	attrControl       = 0x20
)

// header holds the decoded header of a batch.
type header struct {
	base      int64 // the offset that the records' deltas are added to
	last      int64 // the offset of the last record, even if compaction has removed it
	epoch     int32
	attrs     uint16
	firstTime int64 // ms
	maxTime   int64
	producer  int64
	count     int
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// cutBatch splits raw into its first batch, of any format, and the rest. It returns an empty batch
// if the first is incomplete, because a broker may cut a response off at any byte.
func cutBatch(raw []byte) (b, rest []byte, err error) {
	if len(raw) < magicEnd {
		return nil, nil, nil
	}
	n := int64(int32(binary.BigEndian.Uint32(raw[atLength:]))) + lengthEnd
	if n < magicEnd {
		return nil, nil, fmt.Errorf("length %d: %w", n-lengthEnd, ErrMalformed)
	}
	if n > int64(len(raw)) {
		return nil, nil, nil
	}
	return raw[:n:n], raw[n:], nil
}

// parse verifies a batch and decodes its header. After an error, h holds the fields that could be
// read.
func (h *header) parse(b []byte) error {
	be := binary.BigEndian
	*h = header{base: int64(be.Uint64(b)), epoch: -1}
	h.last = h.base
	if isLegacy(b) {
		m, err := parseLegacy(b)
		h.attrs, h.maxTime, h.count = m.attrs, m.timestamp, 1
		return err
	}
	if b[atMagic] != 2 {
		return fmt.Errorf("magic %d: %w", b[atMagic], ErrMagic)
	}
	if len(b) < headerSize {
		return fmt.Errorf("truncated header of %d bytes: %w", len(b), ErrMalformed)
	}
	h.epoch = int32(be.Uint32(b[atEpoch:]))
	h.attrs = be.Uint16(b[atAttrs:])
	h.firstTime = int64(be.Uint64(b[atFirstTime:]))
	h.maxTime = int64(be.Uint64(b[atMaxTime:]))
	h.producer = int64(be.Uint64(b[atProducer:]))
	h.count = int(int32(be.Uint32(b[atCount:])))
	delta := int64(int32(be.Uint32(b[atLastDelta:])))
	valid := h.base >= 0 && delta >= 0 && h.base < math.MaxInt64-delta
	if valid {
		h.last = h.base + delta
	}
	if !checksumMatches(b) {
		return ErrChecksum
	}
	if !valid {
		return fmt.Errorf("last offset delta %d: %w", delta, ErrMalformed)
	}
	if h.count < 0 {
		return fmt.Errorf("%d records: %w", h.count, ErrMalformed)
	}
	return nil
}

func checksumMatches(b []byte) bool {
	return crc32.Checksum(b[atAttrs:], castagnoli) == binary.BigEndian.Uint32(b[atChecksum:])
}

// confirmedEnd returns the offset after the damaged batch b, which rest follows. It reports false if that
// offset is in doubt.
//
// Three fields indicate the end: the last offset delta, the number of records, and the base offset of the
// following batch, which is found by b's length. Any of them may be the damaged one, so two must support
// the result. They agree in an intact log, except that compaction lowers the number and leaves gaps between batches.
func confirmedEnd(b, rest []byte) (end int64, ok bool) {
	be := binary.BigEndian
	if len(b) < headerSize || b[atMagic] != 2 && !checksumMatches(b) { // older formats lack these fields
		return 0, false
	}
	base := int64(be.Uint64(b))
	byDelta := base + int64(be.Uint32(b[atLastDelta:])) + 1
	byCount := base + int64(be.Uint32(b[atCount:]))
	if len(rest) < magicEnd || rest[atMagic] != 2 { // a batch in an older format starts with its last offset
		return byDelta, byDelta == byCount || checksumMatches(b)
	}
	following := int64(be.Uint64(rest))
	if following == byDelta || following == byCount {
		return following, true
	}
	end = min(byDelta, following)
	return end, byCount <= end
}

// isAbort reports whether the control batch b is an abort marker.
func (h *header) isAbort(b []byte) bool {
	_, _, at, end, ok := recordHead(b, headerSize)
	if !ok || h.count == 0 || h.attrs&attrCodec != 0 {
		return false
	}
	key, _, ok := readBytes(b[:end], at)
	const atType = 2 // the key holds a version and then the marker's type
	return ok && len(key) >= atType+2 && binary.BigEndian.Uint16(key[atType:]) == 0
}
