package history

import (
	"hash/crc32"
	"math/bits"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// roll returns the rolling hash after one more record, computed from the previous hash and the
// record's offset and value. It costs one pass of CRC-32C and two multiplications. It distinguishes
// logs that differ by accident or through a broker fault, but does not resist deliberate
// collisions. A nil value counts as empty.
func roll(hash uint64, offset int64, value []byte) uint64 {
	sum := uint64(crc32.Checksum(value, castagnoli)) | uint64(len(value))<<32
	return mix(mix(hash^0xa0761d6478bd642f, uint64(offset)^0xe7037ed1a0b428db), sum^0x8ebc6af09c88c6e3)
}

// mix folds the 128-bit product of two numbers (the step of wyhash).
func mix(a, b uint64) uint64 {
	hi, lo := bits.Mul64(a, b)
	return hi ^ lo
}
