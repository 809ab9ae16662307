package coordlog

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// ErrLogChanged means that the shard no longer continues what was read from it: it was truncated or
// re-created, or its start has moved past the reader.
var ErrLogChanged = errors.New("the log changed")

// StartMovedError is the ErrLogChanged of a reader whose position is below the log's start.
type StartMovedError struct{ Start, Wanted int64 }

func (e *StartMovedError) Error() string {
	return fmt.Sprintf("%v: it starts at %d now, offset %d is gone", ErrLogChanged, e.Start, e.Wanted)
}

func (e *StartMovedError) Unwrap() error { return ErrLogChanged }

// A broker with stale metadata, or a new leader, can briefly deny that a topic or an offset exists.
// The denial is believed once it has been repeated this often and for this long.
const (
	logChangeResponses = 4
	logChangeDelay     = 2 * time.Second
)

// suspicion counts the signs of a changed log since the last response that refuted them.
type suspicion struct {
	since time.Time
	signs int
}

// note records a sign and returns it, wrapped in ErrLogChanged if the change is now confirmed.
func (s *suspicion) note(sign error, now time.Time) error {
	s.signs++
	if s.signs == 1 {
		s.since = now
	}
	if s.signs < logChangeResponses || now.Sub(s.since) < logChangeDelay {
		return sign
	}
	return fmt.Errorf("%w: %w", ErrLogChanged, sign)
}

// lastRecord identifies the last record read. After a failed Fetch the Reader reads it again, which
// detects a replaced log without the help of topic IDs or leader epochs.
type lastRecord struct {
	known    bool
	verify   bool // the next Fetch starts at this record
	offset   int64
	checksum uint32 // of its value
}

// verifyLast compares the first record of a response with the last record read. If the response
// has no complete batch, the check stays pending.
func (r *Reader) verifyLast(p *kafka.FetchedPart) error {
	if p.LogStart > r.last.offset {
		r.last = lastRecord{}
		return nil
	}
	r.resetBatches(p.Records, r.last.offset)
	var m sarama.ConsumerMessage
	_, ok := r.batches.NextBatch()
	switch {
	case ok && r.batches.Record(&m) && m.Offset == r.last.offset && crc32.ChecksumIEEE(m.Value) == r.last.checksum:
		r.last.verify = false
	case r.batches.Err() != nil:
		return r.corrupt(r.batches.Err())
	case r.batches.Next() > r.last.offset:
		return fmt.Errorf("%w: offset %d no longer holds the record that was read there", ErrLogChanged, r.last.offset)
	default:
		return r.stalled(r.last.offset)
	}
	return nil
}

// diagnose refreshes the metadata after a failed Fetch and decides whether the log has changed.
func (r *Reader) diagnose(ctx context.Context, cause error) error {
	r.last.verify, r.replicaUntil = r.last.known, time.Time{}
	if ctx.Err() != nil || kafka.Unauthorized(cause) {
		return cause
	}
	topic, err := r.Metadata(ctx)
	switch {
	case errors.Is(err, kafka.ErrUnknownTopic):
		return r.deleted.note(err, time.Now())
	case err != nil:
		return errors.Join(cause, err)
	case !r.TopicID.Same(topic.ID):
		return fmt.Errorf("%w: topic %s was deleted or recreated", ErrLogChanged, r.topic)
	case r.TopicID.IsZero() && len(topic.Partitions) <= int(r.shard): // without topic IDs, nothing else shows a re-creation
		return r.deleted.note(fmt.Errorf("%v does not exist", r), time.Now())
	case r.TopicID.IsZero(): // the brokers may have been upgraded
		r.TopicID = topic.ID
	}
	r.deleted = suspicion{} // the topic exists, so earlier denials were stale
	if !errors.Is(cause, kafka.ErrOutOfRange) {
		return cause
	}
	start, end, err := r.Bounds(ctx)
	switch {
	case err != nil:
		return errors.Join(cause, err)
	case r.next < start:
		return &StartMovedError{Start: start, Wanted: r.next}
	case r.next > end:
		return r.change.note(fmt.Errorf("%v ends at %d, before offset %d: %w", r, end, r.next, cause), time.Now())
	case r.last.offset < start:
		r.last = lastRecord{}
	}
	r.epoch = -1 // a restored broker rejects an epoch above its own; verifyLast still finds a changed log
	return cause
}

// endsBelow reports whether the first batch of raw lies wholly below offset.
func endsBelow(raw []byte, offset int64) bool {
	const header = 27 // base offset at 0, last offset delta at 23
	if len(raw) < header {
		return false
	}
	base, delta := int64(binary.BigEndian.Uint64(raw)), int32(binary.BigEndian.Uint32(raw[23:]))
	return base+int64(delta) < offset
}
