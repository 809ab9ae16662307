package marshal

import (
	"errors"
	"os"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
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
