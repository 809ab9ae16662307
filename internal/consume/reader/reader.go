// Package reader implements the public Reader, which reads one partition without a group. It takes
// a connected client and a position, and returns messages in order. It decides where to resume
// after a seek, an offset out of range, a re-created topic or a move to another cluster.
//
// Start with reader.go. stream.go holds one run from a start offset, and topic.go follows the
// topic's metadata. scan.go is separate: it reads a fixed range of offsets once, for Admin.
//
// The lock order is Reader.mu, then the locks of package fetch.
package reader

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
)

// Special offsets, as in Kafka's ListOffsets request.
const (
	LastOffset  int64 = -1
	FirstOffset int64 = -2
)

// Format builds the application's messages and errors. It is called with the Reader's lock held.
type Format[M any] interface {
	// Take decodes the next messages of buffer: a batch if many is set, and otherwise a few.
	Take(buffer *fetch.Partition, many bool) []M
	// Offset returns the offset of a message.
	Offset(*M) int64
	// Failure returns the error that a read reports for a failure at offset, which is -1 if unknown.
	Failure(offset int64, err error) error
}

// Config configures a Reader. It has no defaults.
type Config[M any] struct {
	Topic        string
	Partition    int32
	OnOutOfRange fetch.ResetPolicy
	Fetch        fetch.Config // the Reader sets Client, Clock, Problems and Hooks
	MaxInFlight  int          // the most messages that Format.Take returns
	Format       Format[M]
}

// Reader reads one partition. It is safe for concurrent use.
type Reader[M any] struct {
	config  Config[M]
	id      int32 // config.Partition
	client  *kafka.Client
	fetcher *fetch.Fetcher
	logger  *problems.AsyncLogger
	health  problems.Problems

	ctx     context.Context // cancelled by Close
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	changed chan struct{} // wakes one waiting read, which wakes the next when it returns

	mu     sync.Mutex
	stream *readerStream[M] // nil after Close
	offset int64            // see Offset
	topic  kafka.Topic      // the latest metadata, with the ID of the topic being read
	moved  bool             // the new cluster has not described the topic yet, so no stream may start
}

// Open checks that the partition exists, and returns a Reader at FirstOffset. ctx limits only that
// check. The caller closes client and logger after the Reader.
func Open[M any](ctx context.Context, client *kafka.Client, logger *problems.AsyncLogger, config Config[M]) (*Reader[M], error) {
	r := &Reader[M]{config: config, id: config.Partition, client: client, logger: logger, changed: make(chan struct{}, 1)}
	ctx, release := client.Hold(ctx)
	defer release()
	if err := r.retry(ctx, r.loadTopic); err != nil {
		return nil, err
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.fetcher = r.newFetcher()
	r.moveTo(FirstOffset, fetch.ResetToEarliest)
	r.fetcher.Start()
	client.OnMove(r.forgetCluster)
	return r, nil
}

func (r *Reader[M]) newFetcher() *fetch.Fetcher {
	config := r.config.Fetch
	config.Client, config.Clock, config.Problems = r.client, clock.New(), &r.health
	config.Hooks = fetch.Hooks{
		Report:        r.report,
		Info:          func(text string) { r.logger.Info(nil, "marshal: "+text) },
		Warn:          r.warn,
		Topics:        r.topicsToRefresh,
		ApplyMetadata: r.applyMetadata,
		Partitions:    r.buffers,
	}
	return fetch.New(r.ctx, config)
}

// Read waits for one message, or for a batch if many is set. After Close it returns io.EOF.
func (r *Reader[M]) Read(ctx context.Context, many bool) ([]M, error) {
	for waited := false; ; waited = true {
		if ms, err := r.poll(ctx, many); len(ms) > 0 || err != nil {
			if waited {
				clock.Notify(r.changed)
			}
			return ms, err
		}
		select {
		case <-r.changed:
		case <-r.ctx.Done():
		case <-ctx.Done():
		}
	}
}

// poll is Read without waiting. It returns buffered messages before an error that follows them.
func (r *Reader[M]) poll(ctx context.Context, many bool) ([]M, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.stream
	if s == nil {
		return nil, io.EOF
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if s.state == streamIdle && !r.moved {
		s.start()
	}
	if ms := s.take(many); len(ms) > 0 {
		r.offset = r.config.Format.Offset(&ms[len(ms)-1]) + 1
		return ms, nil
	}
	err := s.err
	s.err = nil
	return nil, err
}

// SetOffset moves the Reader to an offset, FirstOffset or LastOffset. Only LastOffset uses ctx.
func (r *Reader[M]) SetOffset(ctx context.Context, offset int64) error {
	switch {
	case offset == FirstOffset:
		return r.seek(offset, offset, fetch.ResetToEarliest)
	case offset == LastOffset:
		ctx, release := r.client.Hold(ctx)
		defer release()
		end, err := r.listOffset(ctx, LastOffset, nil)
		if err != nil {
			return err
		}
		return r.seek(offset, end, r.config.OnOutOfRange)
	case offset < 0:
		return fmt.Errorf("marshal: %w: %d is negative and neither FirstOffset nor LastOffset", kafka.ErrOutOfRange, offset)
	}
	return r.seek(offset, offset, fetch.FailOutOfRange)
}

// SetOffsetAt moves the Reader to the first message at or after t, or to the end.
func (r *Reader[M]) SetOffsetAt(ctx context.Context, t time.Time) error {
	ctx, release := r.client.Hold(ctx)
	defer release()
	offset, err := r.listOffset(ctx, max(t.UnixMilli(), 0), nil)
	if err != nil {
		return err
	}
	return r.seek(offset, offset, r.config.OnOutOfRange)
}

// seek is moveTo for the application. Offset returns requested until the next message.
func (r *Reader[M]) seek(requested, offset int64, policy fetch.ResetPolicy) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stream == nil {
		return io.ErrClosedPipe
	}
	if r.stream.state != streamFetching || r.stream.position() != offset || r.stream.err != nil {
		r.moveTo(offset, policy)
	}
	r.offset = requested
	return nil
}

// moveTo replaces the stream. policy applies if offset itself is out of range. The caller holds r.mu.
func (r *Reader[M]) moveTo(offset int64, policy fetch.ResetPolicy) {
	if r.stream != nil {
		r.stream.close()
	}
	r.stream, r.offset = &readerStream[M]{reader: r, from: offset, startPolicy: policy}, offset
	clock.Notify(r.changed)
}

// Offset returns the offset after the last message read, or the offset that was set since.
func (r *Reader[M]) Offset() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.offset
}

// Lag returns the distances to the last known readable end and high watermark, or 0 if nothing is
// being fetched.
func (r *Reader[M]) Lag() (readable, full int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stream.fetching() {
		return 0, 0
	}
	status := r.stream.buffer.Status()
	return max(status.LastLag, 0), max(status.LastFullLag, 0)
}

// ReadLag asks the broker for the distance to the end.
func (r *Reader[M]) ReadLag(ctx context.Context) (int64, error) {
	ctx, release := r.client.Hold(ctx)
	defer release()
	first, err := r.listOffset(ctx, FirstOffset, nil)
	if err != nil {
		return 0, err
	}
	end, err := r.listOffsetWith(ctx, r.client.Offsets, LastOffset, nil) // a lag is not worth a request to a second broker
	if err != nil {
		return 0, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stream == nil {
		return 0, io.ErrClosedPipe
	}
	return max(end-max(first, r.stream.position()), 0), nil
}

// Healthy returns the lasting problems, or io.ErrClosedPipe after Close.
func (r *Reader[M]) Healthy() error {
	if r.ctx.Err() != nil {
		return io.ErrClosedPipe
	}
	return errors.Join(r.health.Lasting(time.Now())...)
}

// Close stops the Reader and waits for its goroutines. It must be called exactly once.
func (r *Reader[M]) Close() {
	r.mu.Lock()
	r.cancel()
	r.stream.close()
	r.stream = nil
	r.mu.Unlock()
	r.fetcher.Close()
	r.wg.Wait()
}

// listOffset resolves FirstOffset, LastOffset or a time in Unix milliseconds. It passes each
// failed attempt to onError, unless that is nil.
func (r *Reader[M]) listOffset(ctx context.Context, at int64, onError func(error)) (int64, error) {
	return r.listOffsetWith(ctx, r.client.OffsetsOrEnd, at, onError)
}

// offsetLookup is Offsets or OffsetsOrEnd of kafka.Client.
type offsetLookup func(context.Context, []kafka.OffsetQuery) []kafka.OffsetResult

func (r *Reader[M]) listOffsetWith(ctx context.Context, lookUp offsetLookup, at int64, onError func(error)) (offset int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.client.RequestTimeout())
	defer cancel()
	defer context.AfterFunc(r.ctx, cancel)()
	query := kafka.OffsetQuery{Topic: r.config.Topic, Partition: r.id, At: at, ReadCommitted: r.config.Fetch.ReadCommitted}
	err = r.retry(ctx, func(ctx context.Context) error {
		result := lookUp(ctx, []kafka.OffsetQuery{query})[0]
		offset = result.Offset
		if result.Err != nil && onError != nil && ctx.Err() == nil {
			onError(result.Err)
		}
		return result.Err
	})
	switch {
	case r.ctx.Err() != nil:
		return 0, io.ErrClosedPipe
	case err != nil:
		return 0, fmt.Errorf("marshal: cannot list offsets of %s/%d: %w", query.Topic, r.id, err)
	}
	return offset, nil
}

// retry repeats a request until it succeeds, fails permanently or ctx ends.
func (r *Reader[M]) retry(ctx context.Context, request func(context.Context) error) error {
	backoff := kafka.Backoff{Min: r.config.Fetch.RetryBackoffMin, Max: r.config.Fetch.RetryBackoffMax}
	for began := time.Now(); ; {
		err := request(ctx)
		again := kafka.Retriable(err)
		if errors.Is(err, kafka.ErrUnknownTopic) {
			again = time.Since(began) < kafka.TopicGrace
		}
		if !again {
			return err
		}
		if backoff.Wait(ctx) != nil {
			return errors.Join(ctx.Err(), err)
		}
	}
}

func (r *Reader[M]) buffers() []*fetch.Partition {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stream.fetching() {
		return nil
	}
	return []*fetch.Partition{&r.stream.buffer}
}

// report shows a problem in Healthy and the log if it lasts.
func (r *Reader[M]) report(p fetch.Problem) {
	if r.health.Report(p.Key, fmt.Errorf("marshal: %s: %w", p.What, p.Err), p.Period, p.Began, time.Now()) {
		r.warn(p.What + ": " + p.Err.Error())
	}
}

func (r *Reader[M]) warn(text string) { r.logger.Warn(nil, "marshal: "+text) }
