package kafka

import (
	"fmt"
	"sync"
	"time"
)

// topicRules is what a Writer has learned of the batches that a topic accepts. It is safe for concurrent use.
type topicRules struct {
	mu      sync.Mutex
	batches batchLimit
	record  refusedSize // of a batch with one record, as it was sent
	codec   refusedFeature
	id      refusedFeature // the producer ID
}

// refusedFeature is a part of batches that is left out for a time.
type refusedFeature struct {
	until  time.Time
	reason error // until a batch without the feature has been accepted, which confirms it
}

// allow returns the size to which a batch of several records must be cut.
func (t *topicRules) allow(size int) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.batches.allow(size, time.Now())
}

// batchBytes returns the size of the batches that the topic is known or assumed to accept.
func (t *topicRules) batchBytes() int { return t.allow(0) }

// features reports whether batches may be compressed, and whether they may have a producer ID.
func (t *topicRules) features(now time.Time) (codec, id bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !now.Before(t.codec.until), !now.Before(t.id.until)
}

// refusesRecord reports whether a batch of one record is known to be too large.
func (t *topicRules) refusesRecord(size int, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.record.covers(size, now)
}

// refusedSize notes that b was too large.
func (t *topicRules) refusedSize(b *produceBatch, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(b.records) > 1 {
		t.batches.refused(b.size, now)
	} else {
		t.record.refused(len(b.encoded), now, now.Add(refusalMemory))
	}
}

// refusedFeature leaves a feature of b out of the next batches, and reports whether b has one that err may
// concern. If it has none, the features that were left out on suspicion were not the cause, and come back.
func (t *topicRules) refusedFeature(b *produceBatch, err error, now time.Time) (found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	refused := refusedFeature{now.Add(refusalMemory), err}
	switch {
	case b.codec != (codec{}) && refusesCodec(err):
		t.codec = refused
	case b.idempotent && refusesProducerID(err):
		t.id = refused
	default:
		for _, f := range []*refusedFeature{&t.codec, &t.id} {
			if f.reason != nil {
				*f = refusedFeature{}
			}
		}
		return false
	}
	return true
}

// refusedID leaves the producer ID out of the next batches.
func (t *topicRules) refusedID(err error, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.id = refusedFeature{now.Add(refusalMemory), err}
}

// accepted notes that b was written, and warns if that proves a feature to be refused.
func (t *topicRules) accepted(c *Client, topic string, b *produceBatch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.record.accepted(len(b.encoded))
	if !b.shrunk() {
		t.batches.accepted(b.size)
	}
	if t.codec.reason != nil && b.codec == (codec{}) {
		c.warnOnce("codec", fmt.Sprintf("topic %s refuses the compression codec (%v); writing uncompressed wherever it is refused", topic, t.codec.reason))
		t.codec.reason = nil
	}
	if t.id.reason != nil && !b.idempotent {
		c.warnNotIdempotent(fmt.Errorf("topic %s refuses them: %w", topic, t.id.reason))
		t.id.reason = nil
	}
}
