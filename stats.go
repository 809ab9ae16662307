package marshal

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/run"
)

// Stats holds a Consumer's counters since its creation. They are never reset; subtract two
// snapshots to get a rate.
type Stats struct {
	Dials    int64 // attempts to open a fetch connection (up to two per broker), failed or deferred ones included
	Fetches  int64 // fetch responses, including empty ones after MaxWait
	Messages int64 // messages queued for delivery; refetched ones, as after a Seek, count again
	Bytes    int64 // decompressed size of their record batches; a partly used batch counts in full
	Timeouts int64 // dials and fetches that timed out, plus one per 2 s overdue; also counted in Errors
	Errors   int64 // failed dials and fetches, and partition errors in responses, such as a leader change
	Claims   int64 // claims started, of partitions or whole topics; a Seek starts a new one
	Releases int64 // claims handed over, released, or kept by Terminate(false)
	Losses   int64 // claims lost; another owner may have started while messages were in flight

	DialTime      Summary[time.Duration] // per successful dial: TCP, TLS, SASL and ApiVersions
	WaitTime      Summary[time.Duration] // from sending a request to the first byte of its response
	ReadTime      Summary[time.Duration] // from that byte until the batches are checked, decompressed and queued
	FetchBytes    Summary[int64]         // size of each response on the wire
	FetchMessages Summary[int64]         // messages in each response

	// These count only under [Consumer.Run] and [Consumer.RunBatch]. For a batch, Handled and Retried count
	// its messages, and each value of a [BatchErrors] counts like the result of a call.
	Handled        int64                  // handler calls that returned nil
	Retried        int64                  // handler calls after a message's first, except those that follow [Postpone]
	DeadLettered   int64                  // messages that DeadLetterTopic or OnDeadLetter accepted
	Emitted        int64                  // outputs of [Message.Emit] whose messages are finished
	PendingOutputs int64                  // outputs of successful calls whose messages are not finished yet; not a total
	Postponed      int64                  // calls that returned [Postpone] or [RetryAfter]
	Unavailable    int64                  // calls that returned [Unavailable]
	HandlerTime    Summary[time.Duration] // per handler call, whatever its result
	HandlerTimes   []DurationBucket       // the same calls as a histogram, from 125 µs to about 2 min; nil before Run

	// Partitions lists the started partitions by topic and number. It is empty after Terminate.
	Partitions []PartitionStats
}

// DurationBucket is a bucket of a cumulative histogram.
type DurationBucket struct {
	Max   time.Duration
	Count int64 // of all values up to and including Max
}

// PartitionStats is a snapshot of one partition.
//
// End, Lag, Unfinished and LagTime include the messages that wait behind an open transaction, as
// [Admin.State] does. With ReadCommitted, [Consumer.Lag] and [Consumer.ReadLag] leave those out, so use
// ReadLag to decide whether there is anything left to read.
type PartitionStats struct {
	Topic         string
	Partition     int32
	Token         int64         // the claim's fencing token
	Position      int64         // the lowest offset that the application has not committed
	Committed     int64         // the offset last committed to Kafka under this claim, or -1
	End           int64         // the end offset (the high watermark), or -1 if unknown or outdated
	Lag           int64         // like Consumer.Lag, but up to End; -1 if End is
	Paused        bool          // Consumer.Pause or a group-wide pause has stopped delivery and fetching
	InFlight      int           // messages delivered and not committed
	BufferedBytes int           // decompressed size of the batches not yet fully delivered; under Run, plus unfinished messages
	OldestAge     time.Duration // of the oldest message in flight, to 10 ms, including time in ConsumeChannel; or 0

	// Unfinished is Lag without the messages above Position that are finished. It is -1 if Lag is.
	Unfinished int64
	// LagTime is the age of the message at Position: 0 if the consumer has caught up, and -1 if that is
	// unknown. It counts from the message's timestamp, to about a second, or from when it was fetched if
	// the timestamp is missing or in the future. For a message that has not been fetched, as in a paused
	// partition or behind an open transaction, it is an estimate that can be too low.
	LagTime time.Duration
	// Expired reports that retention has passed Position. If this worker has fetched the unfinished messages
	// that Kafka no longer has, a crash loses them.
	Expired bool
}

// ReaderStats is the result of [Reader.Stats].
type ReaderStats struct {
	Topic     string
	Partition int
	Offset    int64 // see Reader.Offset
	Lag       int64 // Reader.Lag, plus the offsets that wait behind an open transaction

	// These count the same as in [Stats], but only since the previous call.
	Dials, Fetches, Messages, Bytes, Timeouts, Errors int64
	DialTime, WaitTime, ReadTime                      Summary[time.Duration]
	FetchBytes, FetchMessages                         Summary[int64]
}

// Summary aggregates a series of values. The zero value is an empty series.
type Summary[T ~int64] struct {
	Count         int64
	Sum, Min, Max T
}

func (s *Summary[T]) add(v T) {
	if s.Count == 0 || v < s.Min {
		s.Min = v
	}
	s.Max = max(s.Max, v)
	s.Sum += v
	s.Count++
}

// counters accumulates Stats and implements fetch.Metrics. Its lock may be taken under any other,
// and is taken per batch, never per message.
type counters struct {
	mu sync.Mutex
	s  Stats
}

// Dialed counts a connection attempt.
func (c *counters) Dialed(began time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if errors.Is(err, kafka.ErrUnknownBroker) {
		return // there was nothing to dial
	}
	c.s.Dials++
	if err == nil {
		c.s.DialTime.add(time.Since(began))
		return
	}
	c.failed(err)
}

// FetchFailed counts a failed fetch.
func (c *counters) FetchFailed(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failed(err)
}

func (c *counters) failed(err error) {
	c.s.Errors++
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.s.Timeouts++
	}
}

// Queued counts messages.
func (c *counters) Queued(messages, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.s.Messages += int64(messages)
	c.s.Bytes += int64(bytes)
}

// Responded counts a response after its messages are queued.
func (c *counters) Responded(a *kafka.FetchResponse, messages int) {
	failed := int64(0)
	for i := range a.Parts {
		if a.Parts[i].Err != nil {
			failed++
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.s.Fetches++
	c.s.Errors += failed
	c.s.WaitTime.add(a.Began.Sub(a.Sent))
	c.s.ReadTime.add(time.Since(a.Began))
	c.s.FetchBytes.add(int64(a.Bytes))
	c.s.FetchMessages.add(int64(messages))
}

// count increments one of the claim counters.
func (c *counters) count(which *int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*which++
}

func (c *counters) snapshot() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.s
}

// reset returns the counters and sets them to zero.
func (c *counters) reset() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.s
	c.s = Stats{}
	return s
}

// Lag returns the number of offsets between the committed offsets of this consumer's partitions and
// their last known ends. It does no I/O. Transaction markers and gaps stop counting once they are
// fetched. A partition whose offset is out of range counts with at least its whole log, and never as
// 0. With ReadCommitted, the end is the last stable offset; [Consumer.Stats] also counts the messages
// that wait behind an open transaction.
//
// Lag leaves out partitions that have not started, and those whose end has been unknown for three
// times the longest of LagInterval, MaxWait and 1 s. It is 0 before the first assignment and after
// Terminate, so use [Consumer.ReadLag] to decide whether work is left.
func (c *Consumer) Lag() int64 {
	c.mustBeReal()
	return knownLag(buffersOf(c.startedPartitions()))
}

// knownLag sums the lags that are known.
func knownLag(parts []*fetch.Partition) int64 {
	var n int64
	for _, p := range parts {
		n += max(p.Status().Lag, 0)
	}
	return n
}

// GetCurrentLag is the same as [Consumer.Lag].
//
// This name is kept from the original Marshal. New code should use [Consumer.Lag].
func (c *Consumer) GetCurrentLag() int64 { return c.Lag() }

// ReadLag is Lag with the end offsets that the brokers report now. It blocks until ctx ends at most.
//
// It first waits for the consumer's first assignment, which may be empty, and does so again after the
// process has had to rejoin its group. That takes up to a heartbeat interval plus any handovers if
// other members own partitions, or a lease if one of them has crashed. It then waits up to 10 s for
// assigned partitions to find their start offsets.
//
// An error names the partitions that are missing from the sum: those whose end could not be read, and
// those that have not started, for example while the worker stands by for a consumer group. After
// Terminate it returns ErrTerminated.
func (c *Consumer) ReadLag(ctx context.Context) (int64, error) {
	c.mustBeReal()
	if ctx == nil {
		return 0, ErrNilContext
	}
	var failed problems.PartitionErrors
	parts, err := c.awaitPartitions(ctx, &failed)
	if err != nil {
		return 0, err
	}
	c.addTopicErrors(&failed)
	ctx, release := c.m.cluster.client.Hold(ctx)
	defer release()
	n := knownLag(c.fetcher.ReadEnds(ctx, buffersOf(parts), &failed))
	if c.Terminated() {
		return 0, ErrTerminated
	}
	return n, failed.Wrap("marshal: lag of")
}

// addTopicErrors adds the topics that may exist but whose partitions are unknown.
func (c *Consumer) addTopicErrors(failed *problems.PartitionErrors) {
	for name, topic := range c.topicSet.Metadata() {
		if len(topic.Partitions) == 0 && !errors.Is(topic.Err, kafka.ErrUnknownTopic) {
			failed.Add(name, lease.WholeTopic, topic.Err)
		}
	}
}

// GetCurrentLoad returns the number of partitions that the consumer owns, including those of
// whole-topic claims. It returns 0 after Terminate.
//
// This name is kept from the original Marshal. New code should use [Consumer.Stats], whose Partitions
// field lists the owned partitions once they have started.
func (c *Consumer) GetCurrentLoad() int {
	c.mustBeReal()
	n := 0
	for _, cl := range c.running() {
		if cl.key.Partition != lease.WholeTopic {
			n++
			continue
		}
		n += len(c.topicSet.Topic(cl.key.Topic).Partitions)
	}
	return n
}

// startedPartitions returns the owned partitions whose start offset is known.
func (c *Consumer) startedPartitions() []*partition {
	var parts []*partition
	for _, cl := range c.running() {
		parts = append(parts, cl.partitions()...)
	}
	return parts
}

// positions appends the committed offsets that have moved, and adds the consumer's load to load. In a
// large group, those of ExactlyOnce wait until they are urgent.
func (c *Consumer) positions(ps []member.Position, load *lease.Load, urgent bool) []member.Position {
	for _, p := range c.startedPartitions() {
		if (urgent || !c.transactions.Crowded()) && p.buffer.SwapMoved(false) {
			ps = append(ps, p.report())
		}
		p.addLoad(load)
	}
	return ps
}

// startedPartitionsOf returns the startedPartitions of one topic.
func (c *Consumer) startedPartitionsOf(topic string) (parts []*partition) {
	c.m.group.mu.Lock()
	defer c.m.group.mu.Unlock()
	for cl := range c.byTopic[topic] {
		parts = append(parts, cl.partitions()...)
	}
	return parts
}

// startedPartition returns one of startedPartitions, or nil.
func (c *Consumer) startedPartition(topic string, id int32) *partition {
	c.m.group.mu.Lock()
	defer c.m.group.mu.Unlock()
	cl := covering(c.m.claims, lease.Key{Topic: topic, Partition: id})
	if _, owned := c.claims[cl]; !owned {
		return nil
	}
	return cl.partition(id)
}

// assignment returns the consumer's claims and whether its first assignment is complete. An error
// means that it never will be.
func (c *Consumer) assignment() (claims []*claim, complete bool, err error) {
	m := c.m
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	m.noteAssignment()
	switch {
	case c.phase != consuming:
		return nil, false, ErrTerminated
	case m.outdated:
		return nil, false, ErrUpgradeNeeded
	case c.number > m.assigned:
		return nil, false, m.problems.Get(joinRefused, time.Now())
	}
	return slices.Collect(maps.Keys(c.claims)), true, nil
}

// awaitPartitions waits for the first assignment and returns its started partitions. A start can take
// arbitrarily long, so after callLimit, or shortly before ctx ends, the others are added to failed.
func (c *Consumer) awaitPartitions(ctx context.Context, failed *problems.PartitionErrors) ([]*partition, error) {
	patient, cancel := withEarlierDeadline(ctx)
	defer cancel()
	pause := kafka.Backoff{Min: time.Millisecond, Max: 20 * time.Millisecond}
	for assignedAt := time.Now(); ; {
		claims, complete, err := c.assignment()
		if err != nil {
			return nil, err
		}
		if !complete {
			if pause.Wait(ctx) != nil {
				return nil, fmt.Errorf("marshal: waiting for the first assignment: %w", errors.Join(ctx.Err(), c.m.lastError()))
			}
			assignedAt = time.Now()
			continue
		}
		parts, waiting := c.splitStarted(claims)
		if len(waiting) > 0 && time.Since(assignedAt) < callLimit && pause.Wait(patient) == nil {
			continue
		}
		for k, why := range waiting {
			err := fmt.Errorf("not started yet: %s", why)
			if patient.Err() != nil {
				err = fmt.Errorf("%w: %w", err, patient.Err())
			}
			failed.Add(k.Topic, k.Partition, err)
		}
		return parts, nil
	}
}

// splitStarted returns the started partitions of the claims, and the reason for each claim that has
// not fully started.
func (c *Consumer) splitStarted(claims []*claim) (parts []*partition, waiting map[lease.Key]string) {
	waiting = map[lease.Key]string{}
	for _, cl := range claims {
		why := c.pending(cl)
		started := cl.partitions()
		if why != "" && (len(started) == 0 || cl.key.Partition == lease.WholeTopic) {
			waiting[cl.key] = why
		}
		parts = append(parts, started...)
	}
	return parts, waiting
}

// Stats returns the consumer's statistics. It does no I/O. The counters remain available after
// Terminate.
func (c *Consumer) Stats() Stats {
	c.mustBeReal()
	s := c.counters.snapshot()
	if r := c.runner.Load(); r != nil {
		calls := r.Stats()
		s.Handled, s.Retried, s.DeadLettered = calls.Handled, calls.Retried, calls.DeadLettered
		s.Postponed, s.Unavailable = calls.Postponed, calls.Unavailable
		s.Emitted, s.PendingOutputs = calls.Emitted, calls.PendingOutputs
		s.HandlerTime = Summary[time.Duration](calls.HandlerTime)
		var count int64
		for i, n := range calls.HandlerTimes[:run.Buckets] {
			count += n
			s.HandlerTimes = append(s.HandlerTimes, DurationBucket{run.BucketLimit(i), count})
		}
	}
	parts := c.startedPartitions()
	slices.SortFunc(parts, func(a, b *partition) int { return lease.CompareKeys(a.key(), b.key()) })
	s.Partitions = slices.Grow(s.Partitions, len(parts))
	for _, p := range parts {
		s.Partitions = append(s.Partitions, p.stats())
	}
	return s
}
