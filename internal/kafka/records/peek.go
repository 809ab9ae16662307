package records

import (
	"cmp"
	"encoding/binary"
	"math"
)

// PeekSize is the number of bytes that UncompressedSize needs.
const PeekSize = headerSize

// UncompressedSize returns the total size of the batch that starts with head, if that is an
// uncompressed v2 batch. It does not verify the batch.
func UncompressedSize(head []byte) (size int, ok bool) {
	size = int(int32(binary.BigEndian.Uint32(head[atLength:]))) + lengthEnd
	compressed := binary.BigEndian.Uint16(head[atAttrs:])&attrCodec != 0
	return size, size >= headerSize && head[atMagic] == 2 && !compressed
}

// End returns the offset after the last complete batch in raw and that batch's leader epoch, or 0
// and -1 if there is none. It reads only headers and does not verify them.
func End(raw []byte) (next int64, epoch int32) {
	be := binary.BigEndian
	epoch = -1
	for {
		b, rest, err := cutBatch(raw)
		if err != nil || len(b) == 0 || !isLegacy(b) && len(b) < headerSize {
			return next, epoch
		}
		next, epoch, raw = int64(be.Uint64(b))+1, -1, rest
		if !isLegacy(b) {
			next += int64(int32(be.Uint32(b[atLastDelta:])))
			epoch = int32(be.Uint32(b[atEpoch:]))
		}
	}
}

// Sizes returns the sizes of the smallest and the largest complete batch in raw, and the whole size of a
// last one that is cut short. Each is 0 if there is none. It does not verify the batches.
func Sizes(raw []byte) (smallest, largest, cut int) {
	for len(raw) >= magicEnd {
		b, rest, err := cutBatch(raw)
		if err != nil {
			break
		}
		if len(b) == 0 {
			return smallest, largest, int(min(int64(binary.BigEndian.Uint32(raw[atLength:]))+lengthEnd, math.MaxInt32))
		}
		smallest, largest, raw = min(cmp.Or(smallest, len(b)), len(b)), max(largest, len(b)), rest
	}
	return smallest, largest, 0
}
