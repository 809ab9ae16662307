// Package budget decides how a consumer spends MaxBufferedBytes: which partitions fetch next, how much
// they ask for, what is kept and what is discarded. It is pure. Package fetch measures, and carries out
// the decisions.
//
// The aims are, in this order: the limit holds, no partition starves, and little is downloaded twice. A
// partition that is behind reserves memory before it is fetched, and what arrives for it is kept. The broker
// answers such a request at once. A partition at its end reserves nothing, so a long poll keeps no memory.
//
// The limit is divided like this:
//
//	12/16  the main lane: batches that are queued or reserved. Held and pinned bytes use it up too.
//	 1/16  is only for held and pinned bytes, so that a full main lane can still be decoded.
//	 1/16  is divided equally. Each partition can always hold its part, whatever the others do.
//	 2/16  the express lane, for partitions that ask for little; see Limits.isLight.
//
// Only Run holds messages, so otherwise the main lane has 14/16. An empty main lane takes a batch of any size.
// Topics share the main lane equally, or the requests while those are the limit. The partitions of a topic take
// turns. Queues are discarded only for partitions that wait, and at a limited rate.
//
// Read limits.go, sizes.go, turns.go, plan.go, review.go and discard.go in that order.
package budget

// Lane is the part of the memory that a batch is counted in.
type Lane uint8

// The lanes.
const (
	Main Lane = iota
	Express
	Lanes // their number
)

// Limits are the quantities that say how the memory is divided.
type Limits struct {
	Memory     int  // MaxBufferedBytes
	Response   int  // MaxBytes
	Partitions int  // that share the memory
	Waiting    int  // those of them that have nothing in memory, and wait for their turn or their first batch
	Pace       Pace // as the last review found
	TopicShare int  // likewise: the memory that every topic is entitled to
	OnlyQueues bool // no message is ever held
}

// Pace says whether memory is what limits a worker.
type Pace uint8

// The paces.
const (
	Unhindered Pace = iota // no partition waits for memory
	Sluggish               // some do, and batches leave slowly, so it is worth some processor time to save memory
	Brisk                  // some do, but only because the application is at full speed
)

// Usage is the memory in use, in bytes.
type Usage struct {
	Queued   [Lanes]int // batches
	Reserved [Lanes]int // for requests in flight
	Held     int        // messages that were taken from batches and are not finished
	HeldPeak int        // the most that was held lately
	Pinned   int        // batches and chunks that such messages point into, and that are no longer queued
	Shared   int        // such batches that are still queued
}

func (u Usage) in(lane Lane) int {
	if lane == Express {
		return u.Queued[Express] + u.Reserved[Express]
	}
	return u.Queued[Main] + u.Reserved[Main] + u.Held + u.Pinned
}

func (u Usage) total() int { return u.in(Main) + u.in(Express) }

func (l Limits) sixteenths(n int) int { return l.Memory / 16 * n }

func (l Limits) capacity(lane Lane) int {
	switch {
	case lane == Express:
		return max(l.sixteenths(2), 1<<10) // a small message always fits
	case l.OnlyQueues:
		return l.sixteenths(14)
	}
	return l.sixteenths(12)
}

// wave returns the room that batches leave for held messages, which may come and go in waves, as with transactions.
func (l Limits) wave(u Usage) int { return max(min(u.HeldPeak, l.Memory/2)-u.Held, 0) }

// free returns the bytes that batches may still take in a lane. It may be negative.
//
// Blocked messages may be held for ever. If they fill the main lane, its batches get half of the express lane.
func (l Limits) free(u Usage, lane Lane) int {
	if lane == Express {
		return l.capacity(Express) - u.in(Express)
	}
	return max(l.capacity(Main)-u.in(Main)-l.wave(u), min(l.sixteenths(1)-u.Queued[Main]-u.Reserved[Main], l.Memory-u.total()))
}

// freeToHold is like free, for held and pinned bytes.
func (l Limits) freeToHold(u Usage) int { return l.sixteenths(13) - u.in(Main) }

// Full reports whether the main lane has no room for batches.
func (l Limits) Full(u Usage) bool { return l.free(u, Main) <= 0 }

// Ample reports whether at least half of the main lane is free.
func (l Limits) Ample(u Usage) bool { return u.in(Main) <= l.capacity(Main)/2 }

// Exhausted reports whether even the part that partitions can always hold is used up. Only messages that
// are larger than that part have this effect.
func (l Limits) Exhausted(u Usage) bool { return u.in(Main) > l.sixteenths(14) }

// Share returns how much every partition may queue, and also how much it may hold.
func (l Limits) Share() int { return max(l.Memory/2/max(l.Partitions, 1), 1) }

// floor returns the part of its share that a partition has even while the memory is full.
func (l Limits) floor() int { return max(l.Share()/8, 1) }

// Holder is a partition that holds messages.
type Holder struct {
	Held                 int // its part of Usage.Held
	TopicUsed, TopicSize int // the memory that its topic uses, and the partitions that it has
}

// Allowance returns how much more a partition may hold if there is memory for it: the rest of its share or
// of its part of its topic's, or what all partitions together leave of theirs. Those that wait to be fetched
// lend nothing, unless it comes back at once. It may be negative.
func (l Limits) Allowance(h Holder, heldByAll int) int {
	share, lent := l.Share(), l.Memory/2-heldByAll
	if l.Pace != Brisk {
		lent -= share * min(l.Waiting, l.Partitions)
	}
	return max(max(share, min(l.TopicShare, l.Memory/2)/2/max(h.TopicSize, 1))-h.Held, lent)
}

// Room returns how much more a partition may hold now. It is positive for one that holds nothing.
// A topic that has less than its share may go further than the others.
func (l Limits) Room(u Usage, h Holder) int {
	further := min(min(l.TopicShare, l.Memory/2)-h.TopicUsed, l.sixteenths(14)-u.in(Main), l.sixteenths(15)-u.total())
	return min(l.Allowance(h, u.Held), max(l.freeToHold(u), l.floor()-h.Held, further))
}

// minHoldLimit keeps a single message from blocking all partitions under a very small limit.
const minHoldLimit = 4 << 20

// HoldsTooMuch reports whether partitions may take only messages that fit in their shares.
func (l Limits) HoldsTooMuch(heldByAll int) bool { return heldByAll >= max(l.Memory, minHoldLimit) }

// MayPin reports whether messages may keep that many more bytes of their batches in memory. The queue
// has shared of those bytes too, so they take no further memory yet.
func (l Limits) MayPin(u Usage, bytes, shared int) bool {
	pinned, limit := u.Pinned+u.Shared, l.sixteenths(4) // shared bytes stay pinned if their queue is discarded
	switch l.Pace {
	case Sluggish: // copying costs little beside such handlers
		limit = l.sixteenths(1)
	case Brisk: // their messages are finished long before that
		pinned = u.Pinned
	}
	return pinned+bytes <= limit && bytes-shared <= l.sixteenths(14)-u.in(Main)
}

// Wants reports whether a partition should fetch, given the bytes that it has queued and its Allowance.
func (l Limits) Wants(a *Account, queued, allowance int) bool {
	return queued < min(allowance, max(min(l.Share(), 2*MaxPartBytes), a.demand))
}
