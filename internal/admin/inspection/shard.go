package inspection

import (
	"context"
	"errors"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// shard is an open partition of the coordination topic.
type shard struct {
	reader     *coordlog.Reader
	gaps       *gaps
	start, end int64
	decoder    coordlog.Decoder
	recent     excerpt // of the last range that was read from the broker
}

// read opens a shard and calls use. It starts over if retention overtakes the reader.
func (in *Inspector) read(ctx context.Context, id int32, use func(*shard) error) error {
	s := &shard{reader: in.NewReader(id), gaps: &in.gaps}
	defer s.reader.Close()
	s.reader.OnRetry = func(err error, failing time.Duration) error {
		if kafka.Unauthorized(err) {
			return err
		}
		return coordlog.LimitRetries(err, failing)
	}
	err := s.reader.Retry(ctx, func() error {
		topic, err := s.reader.Metadata(ctx)
		if err == nil {
			s.reader.TopicID = topic.ID
			s.start, s.end, err = s.reader.Bounds(ctx)
		}
		return err
	})
	for err == nil {
		if err = s.reader.ConfirmEnd(ctx, max(s.start, s.end)); err == nil {
			s.end = s.reader.Position()
			err = use(s)
		}
		moved, ok := errors.AsType[*coordlog.StartMovedError](err)
		if !ok || moved.Start <= s.start {
			break
		}
		s.start, err = moved.Start, nil
	}
	return err
}

// offsetAt returns the first offset written at or after a time, or the end.
func (s *shard) offsetAt(ctx context.Context, at time.Time) (offset int64, err error) {
	if at.UnixMilli() <= 0 { // negative timestamps have special meanings
		return s.start, nil
	}
	err = s.reader.Retry(ctx, func() (err error) {
		_, offset, err = s.reader.OffsetAt(ctx, at, s.end)
		return err
	})
	return offset, err
}

// decode returns the record of e, which is valid until the next call.
func (s *shard) decode(e *coordlog.Entry) *lease.Record {
	s.decoder.Decode(e)
	return &s.decoder.Record
}

// records passes a group's records between two offsets to each, until it returns false.
func (s *shard) records(ctx context.Context, group string, from, to int64, each func(rec *lease.Record, value []byte) bool) error {
	visit := func(e *coordlog.Entry) bool { return each(s.decode(e), e.Value) }
	if from >= to || !s.recent.covers(group, from) {
		return s.fetchAndKeep(ctx, group, from, to, visit)
	}
	for i := range s.recent.entries {
		if e := &s.recent.entries[i]; from <= e.Offset && e.Offset < to && !visit(e) {
			s.reader.SeekTo(e.Offset + 1)
			return nil
		}
	}
	return s.fetch(ctx, group, min(s.recent.to, to), to, visit)
}

// fetchAndKeep is like fetch, and keeps what it has passed on in s.recent.
func (s *shard) fetchAndKeep(ctx context.Context, group string, from, to int64, each func(*coordlog.Entry) bool) error {
	x := excerpt{group: group, from: from, to: to}
	err := s.fetch(ctx, group, from, to, func(e *coordlog.Entry) bool {
		x.add(e)
		more := each(e)
		if !more {
			x.to = e.Offset + 1
		}
		return more
	})
	if err == nil && from < to {
		s.recent = x
	}
	return err
}

// fetch reads a group's records between two offsets from the broker, until each returns false.
func (s *shard) fetch(ctx context.Context, group string, from, to int64, each func(*coordlog.Entry) bool) error {
	s.reader.SeekTo(from)
	key, emptyFrom := gapKey{s.reader.TopicID, group}, from
	emptyUntil := func(offset int64) {
		if offset = min(offset, s.end-unsettled); offset-emptyFrom >= minGap {
			s.gaps.add(gap{key, emptyFrom, offset, time.Now()})
		}
	}
	for more := true; more && s.reader.Position() < to; {
		if next := s.gaps.skip(key, s.reader.Position(), s.end, time.Now()); next > s.reader.Position() {
			s.reader.SeekTo(min(next, to))
			continue
		}
		err := s.reader.Advance(ctx, to, func(e *coordlog.Entry) {
			if string(e.Key) == group {
				emptyUntil(e.Offset)
				emptyFrom = e.Offset + 1
				more = more && each(e)
			}
		})
		if err != nil {
			return err
		}
		emptyUntil(s.reader.Position())
	}
	return nil
}

// provesGroup reports whether a record shows that its key is the name of a group.
func provesGroup(rec *lease.Record) bool {
	return rec.Kind != lease.Foreign && rec.Kind != lease.KindProbe && rec.Kind != lease.KindNewer
}
