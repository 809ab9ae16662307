// Package records decodes Kafka record batches, in formats v0 to v2. The input is the bytes that a
// Fetch response holds for one partition, and the output is messages. The package decides which
// records a consumer gets, and where reading can resume after a damaged batch. It does no I/O.
//
// Control batches, records below Options.From and, under Options.ReadCommitted, aborted
// transactions are skipped; Reader.Next counts them as read. Decoding does not allocate for each
// record. Sizes in the input are checked before memory is allocated for them.
//
// Read reader.go first. A Reader verifies and decompresses one batch at a time, and a Cursor
// (cursor.go) decodes the records of that batch:
//
//	r.Reset(raw, options)
//	for {
//		n, ok := r.NextBatch()
//		if !ok {
//			break // at the end, or r.Err says why
//		}
//		messages := make([]sarama.ConsumerMessage, n)
//		for i := 0; i < n && r.Record(&messages[i]); i++ {
//		}
//	}
package records

import (
	"errors"
	"fmt"
)

// Aborted identifies an aborted transaction, as listed in a Fetch response.
type Aborted struct{ ProducerID, FirstOffset int64 }

// DefaultMaxBatchBytes is the default of Options.MaxBatchBytes.
const DefaultMaxBatchBytes = 64 << 20

// Options configures a Reader for one response.
type Options struct {
	Topic         string
	Partition     int32
	From          int64 // records below this offset are skipped
	ReadCommitted bool
	Aborted       []Aborted // the Reader does not modify it, and drops it at the next Reset
	MaxBatchBytes int       // limits the decompressed size of a batch; 0 means DefaultMaxBatchBytes

	// Leading holds complete batches that precede the raw bytes, each in its own allocation.
	Leading [][]byte
	// Copy makes messages independent of the raw bytes, so that the caller can reuse them.
	Copy bool
}

// The reasons why a batch cannot be read. An *Error wraps one of them.
var (
	ErrMagic     = errors.New("invalid message format version")
	ErrChecksum  = errors.New("checksum does not match")
	ErrMalformed = errors.New("malformed")
	ErrCodec     = errors.New("unknown compression codec")
	ErrTooLarge  = errors.New("larger than the limit when decompressed")
)

// Error describes a batch that cannot be read, and where reading can resume.
type Error struct {
	Offset int64 // base offset of the batch
	Next   int64 // the offset after the batch, which may be an estimate; above every offset read so far
	Err    error

	// Offsets from LostFrom up to LostTo hold no readable message. LostTo is the offset after the batch. It can be
	// too low for a compacted batch with a damaged header, but unlike Next it is never too high. Both are 0 if
	// the batch's end is in doubt, or if its messages may still be readable.
	LostFrom, LostTo int64
}

func (e *Error) Error() string {
	return fmt.Sprintf("record batch at offset %d: %v", e.Offset, e.Err)
}

// Unwrap returns the reason, which wraps one of the errors above.
func (e *Error) Unwrap() error { return e.Err }
