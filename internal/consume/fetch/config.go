// Package fetch keeps partitions buffered within a byte budget and tracks their positions. It follows
// leader changes, confirms out-of-range offsets before it resets them, and detects partitions that
// fall silent. It knows nothing of groups: each partition has an Owner that takes its messages.
//
// Batches are queued as bytes. A decoded message takes 168 bytes with pointers to scan, and decoding
// late keeps it in the CPU cache. A malformed record found at that point is fetched again and validated
// before it is queued, so errors are reported in one place.
//
// The lock order is the caller's locks, then Fetcher.mu, then Partition.mu. Times marked Mono are
// readings of Config.Clock's monotonic clock.
package fetch

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
)

// Config configures a Fetcher. It has no defaults.
type Config struct {
	Client   *kafka.Client
	Clock    clock.Clock
	Metrics  Metrics
	Problems *problems.Problems // where the Report callbacks record problems; the Fetcher clears them
	Hooks    Hooks

	// These have the meaning of the public options with the same names.
	MinBytes, MaxBytes               int
	MaxBatchBytes, MaxBufferedBytes  int
	MaxWait                          time.Duration
	WatchInterval, LagInterval       time.Duration
	RetryBackoffMin, RetryBackoffMax time.Duration
	ReadCommitted                    bool

	HasRack            bool // the leader may be in another rack, and redirect to a follower in ours
	HoldsInWaves       bool // the owners will hold as much as they may and release it at once, as transactions do
	ScaleWatchInterval bool // lengthen WatchInterval for many partitions; see ScaledInterval
}

// Hooks connect a Fetcher to its user.
type Hooks struct {
	// Report records a problem that is not specific to a partition. Info and Warn write a log line.
	// They may be called with the Fetcher's lock held and must not block.
	Report     func(Problem)
	Info, Warn func(text string)

	// The remaining hooks are called with no lock held.

	// Topics returns the topics to refresh, and a copy of the metadata applied so far.
	Topics func() (names []string, known map[string]kafka.Topic)
	// ApplyMetadata receives refreshed metadata. It returns false to ask for an early retry.
	ApplyMetadata func(map[string]kafka.Topic) bool
	// Partitions returns the partitions whose end offsets to track, including those not yet added.
	Partitions func() []*Partition
}

// Metrics counts a Fetcher's work. Its methods are called per request or batch and must not block.
type Metrics interface {
	Dialed(began time.Time, err error)
	FetchFailed(err error)
	Queued(messages, bytes int)
	Responded(response *kafka.FetchResponse, messages int)
}

// Owner takes the messages of one Partition. Unless noted, it is called with no lock of this
// package held.
type Owner interface {
	// Open reports whether to fetch. It is called with locks held and may only read atomics.
	Open() bool
	// Ready signals that Take may return messages. DoneAll and Advance call it too.
	Ready()
	// Failed passes on an error for the application's next read. Fetching is retried.
	Failed(offset int64, err error)
	// Report is Hooks.Report for a problem of this partition, under the same rules.
	Report(offset int64, problem Problem)
	// ResetPolicy returns what to do if the offset is out of range.
	ResetPolicy() ResetPolicy
	// Rewind asks the owner to replace the Partition with one that starts at a lower offset,
	// because a position never moves back. It is repeated until the Partition is closed.
	Rewind(to int64, reason string)
	// Skipped reports that fetching has jumped over deleted messages.
	Skipped(to int64, reason string)
}

// Problem is a failure that is reported repeatedly while it lasts.
type Problem struct {
	Key    string        // identifies it in Config.Problems
	Period time.Duration // the longest time between two reports
	Began  time.Time     // when the failed attempt began
	What   string        // what failed, without the cause
	Err    error
}
