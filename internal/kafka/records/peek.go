package records

import "encoding/binary"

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
