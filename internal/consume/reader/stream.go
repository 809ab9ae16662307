package reader

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// readerStream is a Reader's run from one start offset. Moving the Reader replaces the stream, so
// no message or error from the old offset can reach a later read.
//
// Its exported methods implement fetch.Owner. The others need Reader.mu unless noted.
type readerStream[M any] struct {
	reader      *Reader[M]
	from        int64             // an offset, or FirstOffset
	startPolicy fetch.ResetPolicy // applies until the first successful fetch

	state    streamState
	cancel   context.CancelFunc // stops resolve
	buffer   fetch.Partition    // valid in streamFetching
	chunk    []M                // decoded and not yet read
	err      error              // for the next read that finds no message
	failedAt time.Time          // when err was last set
	haltedBy string             // the reason for streamHalted
}

type streamState int

const (
	streamIdle      streamState = iota // waiting for the first read
	streamResolving                    // looking up FirstOffset
	streamFetching
	streamHalted // its offset has lost its meaning under FailOutOfRange
)

// fetching reports whether s.buffer is in use. s may be nil.
func (s *readerStream[M]) fetching() bool { return s != nil && s.state == streamFetching }

// start begins fetching. FirstOffset is resolved in the background, so that reads with short
// deadlines still make progress.
func (s *readerStream[M]) start() {
	if s.from != FirstOffset {
		s.fetchFrom(s.from)
		return
	}
	ctx, cancel := context.WithCancel(s.reader.ctx)
	s.state, s.cancel = streamResolving, cancel
	s.reader.wg.Go(func() {
		defer cancel()
		s.reader.client.OnEachCluster(ctx, s.resolve)
	})
}

// resolve looks up the first offset and fetches from there. It takes Reader.mu itself.
func (s *readerStream[M]) resolve(ctx context.Context) {
	r, began := s.reader, time.Now()
	report := func(err error) {
		r.report(fetch.Problem{Key: "start", Period: r.client.RequestTimeout(), Began: began, What: "cannot find the first offset", Err: err})
	}
	defer r.health.Clear("start")
	for ctx.Err() == nil {
		offset, err := r.listOffset(kafka.OnDelay(ctx, report), FirstOffset, report)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			s.ifCurrent(func() { s.fetchFrom(offset) })
			return
		}
		if !kafka.Retriable(err) || errors.Is(err, kafka.ErrUnknownTopic) {
			s.Failed(-1, err)
		}
		clock.Sleep(ctx, r.config.Fetch.RetryBackoffMax)
	}
}

// ifCurrent takes Reader.mu and calls do, unless the stream has been replaced or closed.
func (s *readerStream[M]) ifCurrent(do func()) {
	s.reader.mu.Lock()
	defer s.reader.mu.Unlock()
	if s.reader.stream == s {
		do()
	}
}

func (s *readerStream[M]) fetchFrom(offset int64) {
	r := s.reader
	s.state, s.err = streamFetching, nil
	s.buffer.Init(r.fetcher, s, fetch.Start{
		Topic: r.config.Topic, TopicID: r.topic.ID, Partition: r.id, Offset: offset, MaxInFlight: r.config.MaxInFlight,
	})
	r.fetcher.Add(&s.buffer)
}

// take returns the next message, or the next batch if many is set, and moves the position past it.
func (s *readerStream[M]) take(many bool) (ms []M) {
	if len(s.chunk) == 0 && !s.refill(many) {
		return nil
	}
	// The buffer of the current stream is open, so neither Advance nor Done can fail.
	if many {
		ms, s.chunk = s.chunk, nil
		_, _ = s.buffer.Advance(s.reader.config.Format.Offset(&ms[len(ms)-1]) + 1)
	} else {
		ms, s.chunk = s.chunk[:1], s.chunk[1:]
		_, _ = s.buffer.Done(s.reader.config.Format.Offset(&ms[0]))
	}
	return ms
}

// refill decodes the next chunk and reports whether it has any messages.
func (s *readerStream[M]) refill(many bool) bool {
	if s.fetching() {
		s.chunk = s.reader.config.Format.Take(&s.buffer, many)
	}
	if len(s.chunk) == 0 {
		return false
	}
	s.err, s.failedAt = nil, time.Time{} // a failure that persists is reported again
	return true
}

// position returns the next offset to read, or FirstOffset if that is not resolved yet.
func (s *readerStream[M]) position() int64 {
	if s.fetching() {
		return s.buffer.Position()
	}
	return s.from
}

// fail sets the error for the next read, at most once a second.
func (s *readerStream[M]) fail(offset int64, err error) {
	if time.Since(s.failedAt) < time.Second {
		return
	}
	if errors.Is(err, io.EOF) { // to the application, io.EOF means that the Reader is closed
		err = fmt.Errorf("%w: %s", io.ErrUnexpectedEOF, err.Error())
	}
	s.err, s.failedAt = s.reader.config.Format.Failure(offset, err), time.Now()
	s.Ready()
}

func (s *readerStream[M]) close() {
	if s.cancel != nil {
		s.cancel()
	}
	if s.fetching() {
		s.buffer.Close(io.ErrClosedPipe, nil)
	}
}

func (s *readerStream[M]) Open() bool { return true }

func (s *readerStream[M]) Ready() { clock.Notify(s.reader.changed) }

func (s *readerStream[M]) Failed(offset int64, err error) {
	s.ifCurrent(func() { s.fail(offset, err) })
}

func (s *readerStream[M]) Report(_ int64, problem fetch.Problem) { s.reader.report(problem) }

func (s *readerStream[M]) ResetPolicy() fetch.ResetPolicy {
	if s.buffer.Status().Accepted {
		return s.reader.config.OnOutOfRange
	}
	return s.startPolicy
}

func (s *readerStream[M]) Rewind(to int64, reason string) {
	s.ifCurrent(func() {
		s.reader.warn(reason)
		s.reader.moveTo(to, s.reader.config.OnOutOfRange)
	})
}

func (s *readerStream[M]) Skipped(_ int64, reason string) { s.reader.warn(reason) }
