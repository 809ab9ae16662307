package coordlog

import (
	"slices"
	"sync"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

const (
	// MaxAppendRecords is the largest number of records in one append. A heartbeat waits a round trip for each
	// append before it, and a seek has a record for each partition.
	MaxAppendRecords = 4096
	maxAppendBytes   = 900_000 // below the broker's default limit of 1 MiB
)

// Outbox queues a member's records, in order, until the broker acknowledges them. It is safe for
// concurrent use, but only one goroutine may call Take and Done.
type Outbox struct {
	mu         sync.Mutex
	items      []Outgoing
	inFlight   int // the number of leading items that are being appended
	generation int // incremented by Reset
	ready      chan struct{}
}

// Outgoing is an encoded record in an Outbox.
type Outgoing struct {
	Seq       uint64
	heartbeat bool
	continues bool // it is a later part of a heartbeat
	Value     []byte
}

// NewOutbox returns an empty Outbox.
func NewOutbox() *Outbox { return &Outbox{ready: make(chan struct{}, 1)} }

// Ready returns a channel that receives a value after Add.
func (o *Outbox) Ready() <-chan struct{} { return o.ready }

// Len returns the number of unacknowledged records.
func (o *Outbox) Len() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.items)
}

// Add queues the encoding of a's record. A heartbeat that repeats everything that has not been read
// back replaces the unsent heartbeats at the end of the queue, so an outage does not fill the queue.
func (o *Outbox) Add(a *member.Append, encoded []byte) {
	item := Outgoing{Seq: a.Record.Seq, heartbeat: a.Record.Kind == lease.KindHeartbeat, continues: a.Continues, Value: encoded}
	o.mu.Lock()
	if a.Supersedes {
		o.dropUnsentHeartbeats()
	}
	o.items = append(o.items, item)
	o.mu.Unlock()
	clock.Notify(o.ready)
}

// dropUnsentHeartbeats removes whole heartbeats from the end of the queue. One whose first part has
// been taken stays, or a slow broker would only ever get first parts. The announcement of a snapshot
// may go too, because each heartbeat repeats it for as long as the snapshot is due.
func (o *Outbox) dropUnsentHeartbeats() {
	keep := len(o.items)
	for i := keep - 1; i >= o.inFlight && o.items[i].heartbeat; i-- {
		if !o.items[i].continues {
			keep = i
		}
	}
	o.items = slices.Delete(o.items, keep, len(o.items))
}

// Reset drops all records. It is called when the instance that wrote them ends.
func (o *Outbox) Reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.items, o.inFlight = nil, 0
	o.generation++
}

// Take returns up to limit of the oldest records and marks them as in flight. They stay queued
// until Done is called with the returned generation.
func (o *Outbox) Take(limit int) (items []Outgoing, generation int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	bytes, n := 0, 0
	for n < len(o.items) && n < limit {
		bytes += len(o.items[n].Value)
		if n > 0 && bytes > maxAppendBytes {
			break
		}
		n++
	}
	o.inFlight = n
	return o.items[:n:n], o.generation
}

// Done removes the first n records. If Reset was called since Take, it removes nothing and returns
// false.
func (o *Outbox) Done(n, generation int) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.inFlight = 0
	if generation != o.generation {
		return false
	}
	o.items = o.items[n:]
	return true
}
