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
	id         int32
	client     *kafka.Client
	reader     *coordlog.Reader
	cache      *cache
	start, end int64
	time       time.Time // all that was written before it is below end
	decoder    coordlog.Decoder
}

// read opens a shard and calls use. It starts over if retention overtakes the reader.
func (in *Inspector) read(ctx context.Context, id int32, use func(*shard) error) error {
	s := &shard{id: id, client: in.Client, reader: in.NewReader(id), time: time.Now()}
	cluster, reached := in.Client.ClusterID(), in.endOf(id)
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
			s.cache = in.cacheOf(id, logID{cluster, s.reader.TopicID}, reached, s.end)
			err = use(s)
		}
		moved, ok := errors.AsType[*coordlog.StartMovedError](err)
		if !ok || moved.Start <= s.start {
			break
		}
		s.start, err = moved.Start, nil
	}
	if errors.Is(err, coordlog.ErrLogChanged) {
		in.forget(id)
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
