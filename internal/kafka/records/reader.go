package records

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/IBM/sarama"
)

// Reader reads one partition's batches from a Fetch response. Call Reset before the first use.
// Reuse a Reader for later responses, because it sizes decompression buffers from earlier batches.
// It is not safe for concurrent use.
type Reader struct {
	copies []byte // unused space for clone

	o     Options
	raw   []byte // the input after the current batch
	next  int64
	epoch int32
	err   *Error
	txns  transactions

	header
	current  Cursor // of the current batch
	size     int
	wireSize int

	decompressor decompressor
}

// Reset starts reading raw, the partition's RecordBatches field. Keys and values point into a
// buffer allocated for their batch or, without Options.Copy, may point into raw.
func (r *Reader) Reset(raw []byte, o Options) {
	if o.MaxBatchBytes <= 0 {
		o.MaxBatchBytes = DefaultMaxBatchBytes
	}
	*r = Reader{o: o, raw: raw, next: max(o.From, 0), epoch: -1, header: header{last: -1}, txns: r.txns, decompressor: r.decompressor}
	r.txns.reset(o.Aborted)
}

// NextBatch moves to the next batch that is not skipped, and returns an upper bound on the number
// of its records. Unread records of the previous batch are skipped. NextBatch returns false at the
// end of the input, and after an error until Skip is called.
func (r *Reader) NextBatch() (n int, ok bool) {
	if r.err != nil {
		return 0, false
	}
	r.finishBatch()
	for {
		borrowed := r.o.Copy && len(r.o.Leading) == 0
		b, err := r.take()
		if err != nil {
			base := int64(binary.BigEndian.Uint64(r.raw))
			r.header, r.raw = header{base: base, last: base, epoch: -1}, nil // without a length, the next batch cannot be found
			r.estimateBatchEnd()
			return 0, r.fail(err)
		}
		if len(b) == 0 {
			return 0, false
		}
		if err := r.header.parse(b); err != nil {
			r.estimateBatchEnd()
			return 0, r.failBatch(b, err)
		}
		r.epoch = r.header.epoch
		if r.shouldSkip(b) {
			r.finishBatch()
			continue
		}
		if err := r.open(b, borrowed); err != nil {
			return 0, r.failBatch(b, err)
		}
		r.wireSize = len(b)
		return r.current.Left(), true
	}
}

// Transactional reports whether the current batch belongs to a transaction.
func (r *Reader) Transactional() bool { return r.attrs&attrTransactional != 0 }

// Aborted reports whether the current batch belongs to one of the transactions in Options.Aborted.
func (r *Reader) Aborted() bool { return r.Transactional() && r.txns.aborted(r.producer) }

// take removes the next batch from the input. It returns an empty one at the end.
func (r *Reader) take() (b []byte, err error) {
	if len(r.o.Leading) > 0 {
		b, r.o.Leading = r.o.Leading[0], r.o.Leading[1:]
		return b, nil
	}
	b, rest, err := cutBatch(r.raw)
	if err == nil {
		r.raw = rest
	}
	return b, err
}

// shouldSkip reports whether a valid batch has no records for the consumer. It also updates the
// state of transactions, so it must be called for every batch.
func (r *Reader) shouldSkip(b []byte) bool {
	r.txns.advanceTo(r.last)
	switch {
	case r.attrs&attrControl != 0:
		if r.isAbort(b) {
			r.txns.end(r.producer)
		}
		return true
	case r.count == 0, r.last < r.next:
		return true
	case r.attrs&attrTransactional != 0 && r.o.ReadCommitted:
		return r.txns.aborted(r.producer)
	}
	return false
}

// open prepares the records of b for reading. If b is borrowed, they will not point into it.
func (r *Reader) open(b []byte, borrowed bool) (err error) {
	var records []byte
	switch codec := codec(r.attrs & attrCodec); {
	case isLegacy(b):
		if records, err = r.convertLegacy(b); err != nil {
			return err
		}
		r.size = cap(records)
	case codec != uncompressed:
		if records, err = r.decompressor.decompress(codec, b[headerSize:], r.o.MaxBatchBytes); err != nil {
			return fmt.Errorf("%v: %w", codec, err)
		}
		r.size = cap(records)
	case borrowed:
		records, r.size = r.clone(b[headerSize:]), len(b)
	default:
		records, r.size = b[headerSize:], len(b)
	}
	if r.count > len(records)/minRecord {
		return fmt.Errorf("%d records in %d bytes: %w", r.count, len(records), ErrMalformed)
	}
	r.current = Cursor{
		topic: r.o.Topic, partition: r.o.Partition, appendTime: r.LogAppendTime(), base: r.base, last: r.last, firstTime: r.firstTime,
		maxTime: r.maxTime, count: r.count, next: r.next, records: records, left: r.count, delta: -1,
	}
	return nil
}

// sharedCopyBytes limits an allocation that consecutive small batches share. A producer without
// linger writes a batch for each record. The limit keeps one message from pinning a whole response.
const sharedCopyBytes = 1 << 10

// clone copies the records of the batch that was just taken from the input.
func (r *Reader) clone(records []byte) []byte {
	n := len(records)
	if n > len(r.copies) {
		following := len(r.raw) / (headerSize + n) // if they have the same size
		r.copies = make([]byte, n*max(min(1+following, sharedCopyBytes/n), 1))
	}
	copied := r.copies[:n:n]
	r.copies = r.copies[copy(copied, records):]
	return copied
}

// Record decodes the next record of the current batch into m, which must be zeroed. It returns
// false at the end of the batch and after an error; see Err.
func (r *Reader) Record(m *sarama.ConsumerMessage) bool {
	if r.current.Record(m) {
		r.next = r.current.next
		return true
	}
	if r.current.err != nil {
		r.stop(r.current.err)
	} else if r.err == nil {
		r.finishBatch()
	}
	return false
}

// Detach returns a Cursor for the rest of the current batch. The Reader counts the whole batch as
// read.
func (r *Reader) Detach() Cursor {
	c := r.current
	r.finishBatch()
	return c
}

// Check reports whether the rest of the current batch can be decoded, without consuming it. If it
// cannot, Check sets Err.
func (r *Reader) Check() bool {
	c := r.current
	for m := (sarama.ConsumerMessage{}); c.Record(&m); m = (sarama.ConsumerMessage{}) {
	}
	if c.err != nil {
		r.stop(c.err)
	}
	return c.err == nil
}

// finishBatch counts the whole current batch as read, if there is one.
func (r *Reader) finishBatch() {
	r.next = max(r.next, r.last+1)
	r.current, r.size = Cursor{}, 0
}

// fail stops reading with an error about the current batch, and returns false.
func (r *Reader) fail(err error) bool {
	r.stop(&Error{Offset: r.base, Next: max(r.next, r.last+1), Err: err})
	return false
}

// failBatch is fail for the complete batch b. It also notes which offsets are lost, if that is known.
func (r *Reader) failBatch(b []byte, err error) bool {
	r.fail(err)
	if end, ok := confirmedEnd(b, r.following()); ok && end > r.next && !errors.Is(err, ErrTooLarge) {
		r.err.LostFrom, r.err.LostTo = r.next, end
	}
	return false
}

// following returns the input after the current batch, or its first part.
func (r *Reader) following() []byte {
	if len(r.o.Leading) > 0 {
		return r.o.Leading[0]
	}
	return r.raw
}

// stop stops reading until Skip is called.
func (r *Reader) stop(err *Error) { r.err, r.current, r.size = err, Cursor{}, 0 }

// estimateBatchEnd sets r.last for a batch whose header may be corrupt. It uses the base offset of
// the following batch if that is plausible. Otherwise it uses the header, but covers at least one
// unread offset, so that skipping the batch always makes progress.
func (r *Reader) estimateBatchEnd() {
	if rest := r.following(); len(rest) >= lengthEnd {
		following := int64(binary.BigEndian.Uint64(rest))
		if n := following - r.base; r.base >= 0 && 0 < n && n <= math.MaxInt32 {
			r.last = following - 1
			return
		}
	}
	r.last = min(max(r.last, r.next), math.MaxInt64-1)
}

// Skip continues after the batch that Err describes. It clears the error and moves Next to the
// error's Next.
func (r *Reader) Skip() {
	if r.err == nil {
		return
	}
	r.next, r.err = r.err.Next, nil
	r.epoch = max(r.epoch, r.header.epoch)
}

// Next returns the offset after everything read so far, including gaps and control records. It
// never decreases.
func (r *Reader) Next() int64 { return r.next }

// LastEpoch returns the leader epoch of the last batch read, or -1 if there is none.
func (r *Reader) LastEpoch() int32 { return r.epoch }

// Size returns the decompressed size of the current batch in bytes, or 0 between batches. Without
// Options.Copy, an uncompressed batch also keeps all the raw bytes in memory.
func (r *Reader) Size() int { return r.size }

// WireSize returns the size that the current batch has in the input.
func (r *Reader) WireSize() int { return r.wireSize }

// LogAppendTime reports whether the broker set the timestamps of the current batch.
func (r *Reader) LogAppendTime() bool { return r.attrs&attrLogAppendTime != 0 }

// Err returns the *Error that stopped reading, or nil.
func (r *Reader) Err() error {
	if r.err == nil {
		return nil
	}
	return r.err
}
