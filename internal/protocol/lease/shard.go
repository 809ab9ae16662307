package lease

import (
	"crypto/sha256"
	"encoding/binary"
)

// Shards is the number of partitions of the coordination topic. Any further partitions are unused.
const Shards = 32

// ShardOf returns the partition of the coordination topic that holds a group's records.
func ShardOf(group string) int32 {
	sum := sha256.Sum256([]byte(group))
	return int32(binary.BigEndian.Uint64(sum[:8]) % Shards)
}
