// Package txn makes the decisions behind ConsumerOptions.ExactlyOnce (docs/contributing/protocol.md §8). It does no
// I/O: internal/consume/start loads checkpoints, and internal/run/transaction commits them.
//
// A [Checkpoint] says which messages of a partition have their outputs committed. It is written in the
// transaction that holds those outputs. Read step.go first, which has the order of a commit. Package
// progress decides what fits in a checkpoint, and whether a new owner uses the one that it finds.
package txn

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"math"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

// Group returns the Kafka group whose offsets are the checkpoints of a Marshal group.
func Group(group string) string { return group + ".marshal-txn" }

// ID returns the transactional ID of an instance.
func ID(group string, instance lease.InstanceID) string {
	return Group(group) + "/" + hex.EncodeToString(instance[:])
}

// Checkpoint is an offset of [Group] with its metadata. Next is the offset.
type Checkpoint struct {
	progress.Set
	TopicID lease.TopicID
	Mark    progress.Mark
}

// The metadata is text, because brokers corrupt anything else: the prefix, then base64 of the topic ID,
// the mark, 1 + the leader epoch, and the ranges relative to Next. Readers ignore what follows a space.
const (
	metadataPrefix = "marshal-txn/1:"
	headerSize     = 16 + 8 + 8 + 4

	// MaxMetadata is the default of the brokers' offset.metadata.max.bytes.
	MaxMetadata = 4096
	// MinMetadata is the length of metadata without ranges.
	MinMetadata = len(metadataPrefix) + headerSize/3*4
)

// Metadata returns the text to commit with c.Next.
func (c Checkpoint) Metadata() string {
	b := append(make([]byte, 0, headerSize), c.TopicID[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(c.Mark.TokenBase))
	b = binary.BigEndian.AppendUint64(b, uint64(c.Mark.Offset))
	b = binary.BigEndian.AppendUint32(b, uint32(c.LeaderEpoch)+1)
	return metadataPrefix + base64.RawURLEncoding.EncodeToString(append(b, encodeRanges(c.Set)...))
}

func encodeRanges(p progress.Set) string {
	relative := make(window.Ranges, len(p.Ranges))
	for i, r := range p.Ranges {
		relative[i] = window.Range{From: r.From - p.Next, To: r.To - p.Next}
	}
	return extension.EncodeRanges(0, relative)
}

var errMalformed = errors.New("its metadata is not a checkpoint that this release can read")

// Parse reverses Metadata.
func Parse(offset int64, metadata string) (Checkpoint, error) {
	text, known := strings.CutPrefix(metadata, metadataPrefix)
	text, _, _ = strings.Cut(text, " ")
	b, err := base64.RawURLEncoding.DecodeString(text)
	if !known || err != nil || len(b) < headerSize || len(b) >= headerSize+extension.MaxRangeBytes || offset < 0 {
		return Checkpoint{}, errMalformed
	}
	c := Checkpoint{TopicID: lease.TopicID(b[:16])}
	c.Mark = progress.Mark{TokenBase: int64(binary.BigEndian.Uint64(b[16:])), Offset: int64(binary.BigEndian.Uint64(b[24:]))}
	c.Next, c.LeaderEpoch = offset, int32(binary.BigEndian.Uint32(b[32:])-1)
	_, c.Ranges = extension.DecodeRanges(string(b[headerSize:]))
	if c.LeaderEpoch < -1 || c.Mark.TokenBase < 0 || c.Mark.Offset < 0 || c.Ranges.End() > math.MaxInt64-offset ||
		len(b) > headerSize && (len(c.Ranges) == 0 || c.Ranges[0].From == 0) {
		return Checkpoint{}, errMalformed
	}
	for i := range c.Ranges {
		c.Ranges[i].From += offset
		c.Ranges[i].To += offset
	}
	return c, nil
}

// Capacity returns how many bytes of ranges fit in metadata of the given length.
func Capacity(metadataSize int) int {
	return base64.RawURLEncoding.DecodedLen(metadataSize-len(metadataPrefix)) - headerSize
}
