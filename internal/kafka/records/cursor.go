package records

import (
	"bytes"
	"fmt"
	"time"

	"github.com/IBM/sarama"
)

// Cursor decodes the records of one batch that a Reader has verified and decompressed. It does not
// depend on the Reader. Records are decoded on demand, so a queued batch takes only the memory of
// its bytes. A Cursor is not safe for concurrent use.
type Cursor struct {
	topic      string
	partition  int32
	appendTime bool  // every record has the broker's timestamp, which is maxTime
	base, last int64 // the batch's offset range; compaction may have removed records at either end
	firstTime  int64 // ms
	maxTime    int64
	count      int

	next    int64 // records below this offset are skipped
	records []byte
	at      int   // the index of the next record in records
	left    int   // the number of records not yet decoded
	delta   int64 // the offset delta of the previous record; deltas must increase
	slab    headerSlab
	err     *Error
}

// Record decodes the next record into m, which must be zeroed. It returns false at the end of the
// batch and after an error; see Err.
func (c *Cursor) Record(m *sarama.ConsumerMessage) bool {
	for c.left > 0 {
		timeDelta, delta, at, end, ok := recordHead(c.records, c.at)
		if !ok || delta <= c.delta || delta > c.last-c.base {
			return c.malformed("length or offset")
		}
		rec := c.records[:end:end]
		c.left--
		if c.left == 0 && end < len(c.records) {
			return c.malformed("end")
		}
		c.at, c.delta = end, delta
		offset := c.base + delta
		if offset < c.next {
			continue
		}
		if m.Key, at, ok = readBytes(rec, at); !ok {
			return c.malformed("key")
		}
		if m.Value, at, ok = readBytes(rec, at); !ok {
			return c.malformed("value")
		}
		if at != end-1 || rec[at] != 0 {
			if m.Headers, ok = c.slab.read(rec, at, c.left+1); !ok {
				return c.malformed("headers")
			}
		}
		m.Topic, m.Partition, m.Offset = c.topic, c.partition, offset
		m.Timestamp = c.time(timeDelta)
		c.next = offset + 1
		if c.left == 0 {
			c.next = c.last + 1
		}
		return true
	}
	if c.err == nil {
		c.SkipTo(c.last + 1)
	}
	return false
}

// time returns a record's timestamp. Like sarama, it returns the zero time if the record has none.
func (c *Cursor) time(delta int64) time.Time {
	ms := c.firstTime + delta
	if c.appendTime {
		ms = c.maxTime
	}
	if ms < 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

// SkipTo skips the records below the offset next.
func (c *Cursor) SkipTo(next int64) {
	if c.next = max(c.next, next); c.next > c.last {
		c.records, c.left, c.slab = nil, 0, headerSlab{}
	}
}

// Consumed returns the bytes of the records that have been decoded since the last Trim.
func (c *Cursor) Consumed() int { return c.at }

// Trim copies the remaining records, so that the cursor no longer keeps the others in memory. It
// returns the size of the copy.
func (c *Cursor) Trim() int {
	c.records, c.at, c.slab = bytes.Clone(c.records[min(c.at, len(c.records)):]), 0, headerSlab{}
	return len(c.records)
}

// Left returns an upper bound on the number of records that Record will still return. It is not
// exact because offsets can have gaps.
func (c *Cursor) Left() int {
	return int(max(min(int64(c.left), c.last-max(c.base, c.next)+1), 0))
}

// Next returns the offset after the records that were read or skipped. After the last record, it is
// the offset after the whole batch, including any gap at its end.
func (c *Cursor) Next() int64 { return c.next }

// Err returns the *Error that ended the batch early, or nil.
func (c *Cursor) Err() error {
	if c.err == nil {
		return nil
	}
	return c.err
}

func (c *Cursor) malformed(what string) bool {
	return c.fail(fmt.Errorf("%s of record %d of %d: %w", what, c.count-c.left, c.count, ErrMalformed))
}

// fail ends the batch with err and returns false.
func (c *Cursor) fail(err error) bool {
	c.err = &Error{Offset: c.base, Next: max(c.next, c.last+1), Err: err}
	c.records, c.left, c.slab = nil, 0, headerSlab{}
	return false
}
