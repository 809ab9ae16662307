package fetch

import (
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

// PublicCause describes a failure for readers outside this process. It uses only fixed texts: a
// decompressor's error can quote record bytes, and an authentication error credentials.
func PublicCause(err error) string {
	for _, known := range []error{
		records.ErrMagic, records.ErrChecksum, records.ErrCodec, records.ErrTooLarge, records.ErrMalformed,
	} {
		if errors.Is(err, known) {
			return "record batch: " + known.Error()
		}
	}
	if e, ok := errors.AsType[*kafka.BrokerError](err); ok {
		return (&kafka.BrokerError{Code: e.Code}).Error()
	}
	for _, known := range []error{kafka.ErrOutOfRange, kafka.ErrUnknownTopic, kafka.ErrUnstable, errNoLeader, errSilent} {
		if errors.Is(err, known) {
			return known.Error()
		}
	}
	if e, ok := errors.AsType[*kafka.ConnError](err); ok {
		return "no working connection to " + e.Addr
	}
	return "see the owner's log"
}

// PublicFailure is PublicCause for a partition with the given committed offset. For a corrupt batch, it adds
// the offset to seek to, but only if that seek would pass no readable message.
func PublicFailure(err error, committed int64) string {
	bad, ok := errors.AsType[*records.Error](err)
	switch {
	case !ok || bad.LostTo <= max(committed, 0):
		return PublicCause(err)
	case committed < bad.LostFrom:
		return PublicCause(err) + "; do not seek yet, because messages before it are unfinished"
	}
	return fmt.Sprintf("%s; to pass it, seek to offset %d", PublicCause(err), bad.LostTo)
}

// Unreachable returns the partitions whose broker has a lasting problem, with its public cause.
func (f *Fetcher) Unreachable() map[*Partition]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	causes, now := map[*Partition]string{}, time.Now()
	for _, b := range f.brokers {
		if b.down.Load() && f.config.Problems.Persists(b.name(), now) {
			cause := fmt.Sprintf("cannot fetch from %s: %s", b.name(), PublicCause(f.config.Problems.Get(b.name(), now)))
			for _, p := range b.partitions {
				causes[p] = cause
			}
		}
	}
	return causes
}
