package records

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"

	"github.com/twmb/franz-go/pkg/kbin"
)

// legacyMessage is a message in format v0 or v1, which a partition can still hold if it was written
// before Kafka 4.0. It counts as one batch. If it is compressed, its value is a sequence of further
// messages and its offset is that of the last one.
type legacyMessage struct {
	offset     int64
	magic      byte
	attrs      uint16
	timestamp  int64 // ms; -1 in v0
	key, value []byte
}

// isLegacy reports whether b, a result of cutBatch, is in format v0 or v1.
func isLegacy(b []byte) bool { return b[atMagic] < 2 }

// parseLegacy verifies and decodes a result of cutBatch.
func parseLegacy(b []byte) (legacyMessage, error) {
	be := binary.BigEndian
	m := legacyMessage{offset: int64(be.Uint64(b)), magic: b[atMagic], timestamp: -1}
	if crc32.ChecksumIEEE(b[atMagic:]) != be.Uint32(b[lengthEnd:]) {
		// The checksum of a v2 batch does not cover its magic byte.
		if len(b) >= headerSize && checksumMatches(b) {
			return m, fmt.Errorf("magic %d on a v2 batch: %w", m.magic, ErrMagic)
		}
		return m, ErrChecksum
	}
	in := kbin.Reader{Src: b[magicEnd:]}
	m.attrs = uint16(in.Int8()) & (attrCodec | attrLogAppendTime)
	if m.magic == 1 {
		m.timestamp = in.Int64()
	}
	m.key, m.value = in.NullableBytes(), in.NullableBytes()
	if !in.Ok() || len(in.Src) > 0 || m.offset < 0 || m.offset == math.MaxInt64 {
		return m, fmt.Errorf("message in format v%d: %w", m.magic, ErrMalformed)
	}
	return m, nil
}

// convertLegacy returns the messages in b as v2 records, so that one Cursor reads every format.
// It completes the reader's header with their count and base offset.
func (r *Reader) convertLegacy(b []byte) ([]byte, error) {
	outer, err := parseLegacy(b)
	if err != nil {
		return nil, err
	}
	codec := codec(outer.attrs & attrCodec)
	if codec == uncompressed {
		return outer.appendRecord(make([]byte, 0, len(b)), 0), nil
	}
	set, err := r.decompressor.decompress(codec, outer.value, r.o.MaxBatchBytes)
	if err != nil {
		return nil, fmt.Errorf("%v: %w", codec, err)
	}
	records := make([]byte, 0, len(set))
	first, last := int64(0), int64(-1)
	for r.count = 0; len(set) > 0; r.count++ {
		if b, set, err = cutBatch(set); err != nil || len(b) == 0 || b[atMagic] != outer.magic {
			return nil, fmt.Errorf("inner message %d: %w", r.count, ErrMalformed)
		}
		m, err := parseLegacy(b)
		if err != nil {
			return nil, fmt.Errorf("inner message %d: %w", r.count, err)
		}
		if r.count == 0 {
			first = m.offset
		}
		if m.offset <= last || m.offset-first > outer.offset || m.attrs&attrCodec != 0 {
			return nil, fmt.Errorf("offset or codec of inner message %d: %w", r.count, ErrMalformed)
		}
		records, last = m.appendRecord(records, m.offset-first), m.offset
	}
	if r.count == 0 {
		return nil, fmt.Errorf("no inner messages: %w", ErrMalformed)
	}
	// Inner offsets are absolute in v0 and relative in v1. Counting back works for both.
	r.base = outer.offset - (last - first)
	return records, nil
}

// appendRecord appends m as a record of a v2 batch whose first timestamp is zero.
func (m *legacyMessage) appendRecord(dst []byte, offsetDelta int64) []byte {
	size := 2 + kbin.VarlongLen(m.timestamp) + kbin.VarlongLen(offsetDelta) +
		kbin.VarintLen(int32(len(m.key))) + len(m.key) + kbin.VarintLen(int32(len(m.value))) + len(m.value)
	dst = binary.AppendVarint(dst, int64(size))
	dst = append(dst, 0) // attributes
	dst = binary.AppendVarint(dst, m.timestamp)
	dst = binary.AppendVarint(dst, offsetDelta)
	dst = kbin.AppendVarintBytes(dst, m.key)
	dst = kbin.AppendVarintBytes(dst, m.value)
	return append(dst, 0) // headers
}
