package stalls

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// Owner describes the delivery of one partition.
type Owner interface {
	// Deliveries describes the messages that are in flight.
	Deliveries() Deliveries
	// SecondSince returns when the second oldest of them was delivered (Mono), or 0. It is not for Run.
	SecondSince() time.Duration
	// LastHeld returns the last message in flight that was delivered by the given time. It is not for Run.
	LastHeld(by time.Duration) (window.Delivery, bool)
	// Ignored returns the number of deliveries from all partitions so far, and whether this one has
	// messages that may be delivered while no reader is asking for any.
	Ignored() (delivered int64, waiting bool)
	// GroupPaused reports whether an operator has paused the partition.
	GroupPaused() bool
	// PausedLocally reports whether the application has paused it.
	PausedLocally() bool
}

// Deliveries describes the messages of a partition that are in flight. Under Run that excludes
// queued messages, waiting retries and blocked keys.
type Deliveries struct {
	Held      int           // by the application
	Slow      int           // those that have not failed before, and whose call of Run has lasted extension.MinStall
	InTransit int           // in the channel, waiting for their outputs or dead letters, or being skipped
	Oldest    int64         // the offset that has been held longest
	Since     time.Duration // Mono when it was delivered
	Calls     bool          // each held message is a running call of Run
	Batch     bool          // the call of Oldest has other messages too, or the application reads batches
	Timeout   time.Duration // RunOptions.Timeout

	// These are zero under Run.
	Taken   Taken
	Latest  bool          // the application took its last message from this partition
	Newest  time.Duration // Mono of the latest delivery
	Awaited bool          // the application would take another message at once, as far as can be seen
}

// Partition is a partition under one claim. The caller allocates it and sets the exported fields.
type Partition struct {
	Owner  Owner
	Key    lease.Key
	Epoch  int64
	Start  int64 // the offset at which the claim began
	Buffer *fetch.Partition

	seen   Deliveries // in this round
	second secondAttempt

	at           int64         // the oldest offset in flight as last seen
	from         time.Duration // Mono when that offset was first seen
	offered      bool          // it was only waiting in the channel, which does not count towards its age
	stalledSince atomic.Int64  // Mono since when a timed-out message is the oldest in flight, or 0

	quietUntil  time.Duration // Mono before which the warning is not repeated
	warnedOf    int64         // the offset that the last warning named
	warnedMoved bool          // the last warning said that another member had stalled there too

	position    int64 // the committed offset as last seen
	hasPosition bool

	full   bool // it was at MaxInFlight when it was last seen
	fullAt int64

	fills    int           // see checkCommitPace
	filledAt time.Duration // Mono when the last of them was complete

	delivered int64         // the count of Owner.Ignored as last seen
	ignored   time.Duration // Mono since when messages have been waiting unread
}

// String returns "topic/partition".
func (p *Partition) String() string { return fmt.Sprintf("%s/%d", p.Key.Topic, p.Key.Partition) }

// StalledFor returns the age of the oldest uncommitted message if it has exceeded StallTimeout, and
// otherwise 0. Any goroutine may call it.
func (p *Partition) StalledFor(now time.Duration) time.Duration {
	if since := p.stalledSince.Load(); since > 0 {
		return now - time.Duration(since)
	}
	return 0
}

// HangOf is called before the messages of p are taken from the application. It returns the one that has
// exceeded StallTimeout, or nil. Any goroutine may call it.
func (m *Monitor) HangOf(p *Partition, now time.Duration) *Hang {
	d, stalled := p.Owner.Deliveries(), p.stalledSince.Load()
	if d.Held == 0 {
		return nil
	}
	m.lostAt.Store(int64(now))
	if stalled == 0 || now-d.Since < m.config.StallTimeout { // it has just been committed
		return nil
	}
	return &Hang{key: p.Key, at: d.Oldest, since: time.Duration(stalled)}
}
