// Package output carries what handlers emit from Consumer.Run to Kafka.
//
// When a call succeeds, internal/run frees the message's key and adds an Entry to a Queue. A Sink takes
// entries through the Outbox, writes them, and settles them. Only then is the message finished. The Queue
// keeps each key's entries in order across failures, so a Sink needs no memory of earlier attempts.
// AtLeastOnce is the Sink without transactions.
package output

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Sink writes entries to Kafka.
type Sink interface {
	// Serve takes and settles entries until ctx ends, which is after the last drain.
	Serve(ctx context.Context, from Outbox)
	// Wake says that Take may have more. If urgent is set, a drain or a full partition is waiting for
	// the entries. It is called under the runner's lock, also before Serve, and must not block.
	Wake(urgent bool)
}

// Outbox is a runner as its Sink sees it. It is safe for concurrent use. All but LeaseValid take
// the runner's lock.
type Outbox interface {
	// Take returns waiting entries of about maxBytes at most, from the inputs that accept allows. accept
	// may be nil, and must not block. Take returns nothing while the lease is invalid, and nothing of a
	// claim that has ended.
	//
	// The entries of a Sequence are in order. It gets no more until all of these are settled.
	Take(maxBytes int, accept func(*Input) bool) []*Entry
	// TakeMore is Take for a Sink that adds the entries to the transaction that has the earlier ones. They may
	// follow taken entries of their Sequence, and have never failed. It returns nothing unless many have
	// been added since the Sink last took entries.
	TakeMore(maxBytes int, accept func(*Input) bool) []*Entry
	// Settle hands entries back with their Outcome. Each must be settled once, even if its claim has ended.
	// The Sink must not touch them or their records afterwards, because their memory is reused.
	Settle(entries []*Entry)
	// Unpack replaces the bundles among taken entries with an entry for each of their messages. These are
	// taken too, and have the outcome of their bundle. In a Queue with TakeAll, they also have the errors
	// of its records.
	Unpack(entries []*Entry) []*Entry
	// Separate says that some entries are slow. It keeps keys from sharing a sequence for a while, and so from
	// waiting for each other.
	Separate()
	// LeaseValid reports whether the member may write now.
	LeaseValid() bool
}

// Input is a partition under one claim. A seek or a new claim makes a new Input.
type Input struct {
	Key     lease.Key
	TopicID lease.TopicID
	Ctx     context.Context // cancelled when the claim ends
	Buffer  *fetch.Partition
	Owner   Owner // not for a Sink

	salt      uint64               // turns the hash of a key into its Sequence
	shared    *sequence            // for the keys that are not in sequences; see Queue
	sequences map[uint64]*sequence // by Sequence
	failing   map[*sequence]struct{}
	bytes     int
	held      int
	awaited   int
}

// Outcome is what a Sink has done with an entry.
type Outcome uint8

const (
	// Again means that the entry is not known to be written, through no fault of its own. Take returns it
	// again after RetryIn, and drains wait for it. If Err is set and lasts, it is reported.
	Again Outcome = iota
	// Finished means that the outputs are acknowledged or committed. The message is finished as soon as
	// the earlier ones of its Sequence are.
	Finished
	// Refused means that Err will last until someone acts. It is reported at once, and drains do not wait.
	// Take returns the entry again after a backoff, without the later ones of its Sequence.
	Refused
)

// Entry is a message whose call has succeeded, with its outputs. It may be a bundle of several;
// see bundle.go.
type Entry struct {
	Input      *Input
	Offset     int64
	Sequence   uint64         // a hash of the key and the Input
	Records    []kafka.Record // in the order of Emit; a Sink may remove those that need no repeating; see Open
	Refusals   int            // how often it has been Refused
	Replay     bool           // Offset was finished before, so it must not go into a checkpoint
	DeadLetter bool           // the handler gave up; Records is the dead letter, or what OnDeadLetter emitted

	// Take resets these, and the Sink sets them before Settle.
	Outcome Outcome
	Err     error
	RetryIn time.Duration // with Refused, 0 selects the backoff of a failed handler

	// These belong to a Sink that writes transactions.
	Blamed bool // it has made a transaction fail
	Slow   bool // its outputs take too long for an ordinary transaction

	dropped atomic.Bool
	kept    atomic.Bool // its memory must not be reused; see Keep

	// These belong to the Queue.
	taken, written bool
	outputs, bytes int
	sequence       *sequence
	next           *Entry
	failure        *Failure

	// These belong to AtLeastOnce.
	unanswered int // records
	period     int // in which it was taken

	// What e is part of, if anything, and the unused bytes of that.
	slot   *slot
	bundle *bundle
	room   []byte
}

// OrderKey returns Sequence, for kafka.Origin.
func (e *Entry) OrderKey() uint64 { return e.Sequence }

// Keep implements kafka.Origin.
func (e *Entry) Keep() { e.kept.Store(true) }

// Dropped reports whether the message was skipped or its claim has ended, so that its outputs should no
// longer be sent. It is safe for concurrent use.
func (e *Entry) Dropped() bool { return e.dropped.Load() || e.Input.Ctx.Err() != nil }
