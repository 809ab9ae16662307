package marshal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
)

// Special offsets for [Reader.SetOffset]. They have the same values as in kafka-go and sarama.
const (
	LastOffset  int64 = -1 // the end of the partition: only new messages are read
	FirstOffset int64 = -2 // the oldest message that the partition still has
)

var (
	// ErrUnknownTopicOrPartition means that the cluster has no such topic or partition.
	ErrUnknownTopicOrPartition = kafka.ErrUnknownTopic
	// ErrOffsetOutOfRange means that an offset is below the start of its partition or beyond the end.
	ErrOffsetOutOfRange = kafka.ErrOutOfRange
)

const readerName = "marshal-reader" // the default client.id

// ReaderConfig configures a [Reader]. Only Brokers and Topic are required.
type ReaderConfig struct {
	Brokers   []string // bootstrap addresses, as "host:port"
	Topic     string
	Partition int

	// OnOutOfRange says what happens when retention or truncation removes the offset that the Reader
	// has reached. A re-created topic is read from its start, except with FailOutOfRange. An offset
	// given to SetOffset is never reset. Defaults to ResetToEarliest, which logs a warning.
	OnOutOfRange OutOfRange

	// These have the same meanings, ranges and defaults as in [ConsumerOptions], except that a
	// MaxBytes above the protocol's limit of 2 GiB is lowered to it.
	IsolationLevel                   sarama.IsolationLevel
	MinBytes, MaxBytes               int
	MaxBatchBytes, MaxBufferedBytes  int
	MaxWait                          time.Duration
	WatchInterval, LagInterval       time.Duration
	RetryBackoffMin, RetryBackoffMax time.Duration
}

// Validate returns one error that lists everything wrong with the configuration, or nil.
func (c ReaderConfig) Validate() error {
	var errs []error
	if len(c.Brokers) == 0 {
		errs = append(errs, errors.New("marshal: Brokers is empty"))
	}
	if err := checkTopicName(c.Topic); err != nil {
		errs = append(errs, fmt.Errorf("marshal: Topic: %w", err))
	}
	if c.Partition < 0 || int64(c.Partition) > math.MaxInt32 {
		errs = append(errs, fmt.Errorf("marshal: Partition is %d, must be 0 to %d", c.Partition, math.MaxInt32))
	}
	return errors.Join(append(errs, c.options().Validate())...)
}

// options returns the fields that ConsumerOptions also has, with defaults filled in.
func (c ReaderConfig) options() ConsumerOptions {
	return ConsumerOptions{
		OnOutOfRange: c.OnOutOfRange, IsolationLevel: c.IsolationLevel,
		MinBytes: c.MinBytes, MaxBytes: min(c.MaxBytes, math.MaxInt32), MaxBatchBytes: c.MaxBatchBytes, MaxBufferedBytes: c.MaxBufferedBytes,
		MaxWait: c.MaxWait, WatchInterval: c.WatchInterval, LagInterval: c.LagInterval,
		RetryBackoffMin: c.RetryBackoffMin, RetryBackoffMax: c.RetryBackoffMax,
	}.withDefaults()
}

// withDefaults returns a deep copy with defaults filled in.
func (c ReaderConfig) withDefaults() ReaderConfig {
	o := c.options()
	c.Brokers = slices.Clone(c.Brokers)
	c.MinBytes, c.MaxBytes, c.MaxBatchBytes, c.MaxBufferedBytes = o.MinBytes, o.MaxBytes, o.MaxBatchBytes, o.MaxBufferedBytes
	c.MaxWait, c.WatchInterval, c.LagInterval = o.MaxWait, o.WatchInterval, o.LagInterval
	c.RetryBackoffMin, c.RetryBackoffMax = o.RetryBackoffMin, o.RetryBackoffMax
	return c
}

// Reader reads one partition without a group, like kafka-go's Reader without a GroupID. It does not
// use the coordination topic and needs only Read permission on its own topic. It stores no offsets,
// so committing one of its messages returns [ErrNotHandedOut].
//
// A Reader is safe for concurrent use. Each message goes to one caller.
type Reader struct {
	config    ReaderConfig
	source    *reader.Reader[Message]
	client    *kafka.Client
	logger    *problems.AsyncLogger
	counters  counters
	closeOnce sync.Once
}

// NewReader is like [NewReaderContext] with the timeout of [Dial], which is 30 s by default.
func NewReader(config ReaderConfig, options ...Option) (*Reader, error) {
	set, err := newSettings(options)
	if err != nil {
		return nil, errors.Join(config.Validate(), err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), set.dialTimeout)
	defer cancel()
	return NewReaderContext(ctx, config, options...)
}

// NewReaderContext connects to the cluster and returns a Reader at [FirstOffset]. Fetching starts
// with the first read. Of the options, only [WithSaramaConfig], [WithLogger] and [WithSlog] have an
// effect.
//
// It retries unreachable brokers until ctx is done. Once it has returned, ctx does not affect the
// Reader. Its errors include [ErrUnknownTopicOrPartition], [ErrAuthentication] and
// [ErrAuthorization].
func NewReaderContext(ctx context.Context, config ReaderConfig, options ...Option) (*Reader, error) {
	if ctx == nil {
		return nil, ErrNilContext
	}
	set, err := newSettings(options)
	if err = errors.Join(config.Validate(), err); err != nil {
		return nil, err
	}
	config.IsolationLevel = set.isolation(config.IsolationLevel)
	r := &Reader{config: config.withDefaults()}
	if r.client, _, err = reach(ctx, readerName, r.config.Brokers, set); err != nil {
		return nil, fmt.Errorf("marshal: %w", err)
	}
	id, fetching := int32(config.Partition), r.config.options().fetchConfig()
	fetching.Metrics = &r.counters
	r.logger = problems.NewAsyncLogger(set.log.WithFields(logrus.Fields{"topic": config.Topic, "partition": id}))
	r.client.SetLogger(clientLogger(r.logger))
	r.source, err = reader.Open(ctx, r.client, r.logger, reader.Config[Message]{
		Topic: config.Topic, Partition: id, OnOutOfRange: fetch.ResetPolicy(config.OnOutOfRange),
		Fetch: fetching, MaxInFlight: batchSize, Format: readerFormat{config.Topic, id},
	})
	if err != nil {
		defer r.logger.Close()
		return nil, errors.Join(fmt.Errorf("marshal: cannot read %s/%d: %w", config.Topic, id, err), r.client.Close())
	}
	return r, nil
}

// readerFormat builds the messages and errors of a Reader's partition.
type readerFormat struct {
	topic     string
	partition int32
}

func (readerFormat) Take(buffer *fetch.Partition, many bool) []Message {
	if many {
		return takeMessages(buffer, nil, batchSize, batchBytes)
	}
	return takeMessages(buffer, nil, chunkSize, 0)
}

func (readerFormat) Offset(m *Message) int64 { return m.offset }

func (f readerFormat) Failure(offset int64, err error) error {
	return &PartitionError{Topic: f.topic, Partition: f.partition, Offset: offset, Err: err}
}

// ReadMessage is the same as [Reader.FetchMessage], because there is nothing to commit.
func (r *Reader) ReadMessage(ctx context.Context) (*Message, error) { return r.FetchMessage(ctx) }

// FetchMessage waits for the next message. If ctx ends first it returns ctx.Err(), and no message is
// lost. After Close it returns [io.EOF].
//
// Broker outages and leader changes are retried without an error. Other failures, such as an offset
// out of range, a deleted topic or a corrupt batch, return a [*PartitionError] at most once a second
// while they last. The Reader remains usable.
//
// If the brokers' addresses come to lead to another cluster, the Reader treats its topic as re-created;
// see [ReaderConfig.OnOutOfRange].
func (r *Reader) FetchMessage(ctx context.Context) (*Message, error) {
	r.mustBeReal()
	ms, err := r.read(ctx, false)
	if err != nil {
		return nil, err
	}
	return &ms[0], nil
}

// Messages yields messages until ctx ends or the Reader is closed, and then stops without an error.
// It yields a [*PartitionError] with a nil message and continues.
func (r *Reader) Messages(ctx context.Context) iter.Seq2[*Message, error] {
	return sequence(ctx, func(ctx context.Context) (*Message, error) {
		m, err := r.FetchMessage(ctx)
		return m, stopAtEOF(err)
	})
}

// Batches is like [Reader.Messages], but yields up to 1,024 messages at a time and is faster. It
// never waits to fill a Batch.
func (r *Reader) Batches(ctx context.Context) iter.Seq2[*Batch, error] {
	r.mustBeReal()
	return sequence(ctx, func(ctx context.Context) (*Batch, error) {
		ms, err := r.read(ctx, true)
		if err != nil {
			return nil, stopAtEOF(err)
		}
		return &Batch{Messages: ms}, nil
	})
}

// stopAtEOF translates io.EOF to the error that ends a sequence.
func stopAtEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return ErrTerminated
	}
	return err
}

// read waits for one message, or for a batch if many is set.
func (r *Reader) read(ctx context.Context, many bool) ([]Message, error) {
	if ctx == nil {
		return nil, ErrNilContext
	}
	return r.source.Read(ctx, many)
}

// SetOffset moves the Reader to an offset, [FirstOffset] or [LastOffset]. Once it returns, no read
// takes a message from the old offset. After Close it returns [io.ErrClosedPipe].
//
// Only LastOffset needs a request, which may take up to 10 s; every message produced after SetOffset
// returns is then read. If the request fails, the Reader does not move. If an offset is out of range,
// reads return [ErrOffsetOutOfRange] once the broker has confirmed that, within a few seconds.
func (r *Reader) SetOffset(offset int64) error {
	r.mustBeReal()
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	return r.source.SetOffset(ctx, offset)
}

// SetOffsetAt moves the Reader to the first message whose timestamp is at or after t, or to the end
// of the partition if there is none. After Close it returns [io.ErrClosedPipe].
func (r *Reader) SetOffsetAt(ctx context.Context, t time.Time) error {
	r.mustBeReal()
	if ctx == nil {
		return ErrNilContext
	}
	return r.source.SetOffsetAt(ctx, t)
}

// Offset returns the offset after the last message read. Before the first message, and after
// SetOffset, it returns the offset that was set, which may be [FirstOffset] or [LastOffset].
func (r *Reader) Offset() int64 {
	r.mustBeReal()
	return r.source.Offset()
}

// Lag returns the number of offsets between the Reader and the last known end of the partition. It
// does no I/O, and returns 0 until a read has fetched from the current offset, and after Close.
// With ReadCommitted, the end is the last stable offset; [Reader.Stats] also counts what lies beyond.
func (r *Reader) Lag() int64 {
	r.mustBeReal()
	lag, _ := r.source.Lag()
	return lag
}

// ReadLag is like [Reader.Lag], but asks the broker, so it also works before the first read. After
// Close it returns [io.ErrClosedPipe].
func (r *Reader) ReadLag(ctx context.Context) (int64, error) {
	r.mustBeReal()
	if ctx == nil {
		return 0, ErrNilContext
	}
	return r.source.ReadLag(ctx)
}

// Stats returns the current offset and lag, and the counters since the previous call. As in
// kafka-go, and unlike [Consumer.Stats], each call resets the counters.
func (r *Reader) Stats() ReaderStats {
	r.mustBeReal()
	s := r.counters.reset()
	_, lag := r.source.Lag()
	return ReaderStats{
		Topic: r.config.Topic, Partition: r.config.Partition, Offset: r.Offset(), Lag: lag,
		Dials: s.Dials, Fetches: s.Fetches, Messages: s.Messages, Bytes: s.Bytes, Timeouts: s.Timeouts, Errors: s.Errors,
		DialTime: s.DialTime, WaitTime: s.WaitTime, ReadTime: s.ReadTime, FetchBytes: s.FetchBytes, FetchMessages: s.FetchMessages,
	}
}

// Config returns the configuration with defaults filled in.
func (r *Reader) Config() ReaderConfig {
	must(r != nil, zeroReader)
	return r.config.withDefaults()
}

// Healthy returns the problems that have lasted 2 s or more, such as an unreachable broker, or nil.
// It does no I/O. After Close it returns [io.ErrClosedPipe].
func (r *Reader) Healthy() error {
	r.mustBeReal()
	return r.source.Healthy()
}

// Close stops the Reader and closes its connections. Waiting and later reads return [io.EOF].
// Messages already read remain valid. A second call waits for the first and returns nil.
func (r *Reader) Close() (err error) {
	r.mustBeReal()
	r.closeOnce.Do(func() {
		r.source.Close()
		err = r.client.Close()
		r.logger.Close()
	})
	return err
}
