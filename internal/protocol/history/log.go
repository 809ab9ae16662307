package history

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Outcome is the result of the consistency checks in Take.
type Outcome uint8

// The outcomes, from least to most severe.
const (
	Fine          Outcome = iota
	SnapshotWrong         // a complete Snapshot differs from our world state at its upto: a bug, or a foreign writer
	HashDiffers           // a heartbeat's hash contradicts ours: reread the log from a base (see Recheck)
	Voided                // a valid gap leaves out records that were applied: search for a base again
	Rewound               // the offset is not above the last one, so the log has changed
)

// Log applies a group's records from a base on, and checks them against the rolling hash and
// snapshots. It is not safe for concurrent use.
type Log struct {
	world *lease.World
	hash  uint64 // the rolling hash at world.Last()
	taken int64  // offset of the latest record passed to Take, including Probes
	gapAt int64  // offset of the latest gap, or 0
	ring  ring

	extension extension.State

	doubted bool

	snapshots snapshots
}

// NewLog returns a Log that starts at b. It takes ownership of b.World.
func NewLog(b Base) *Log {
	l := &Log{world: b.World, hash: b.Hash, taken: b.From - 1, extension: extension.Restore(b.World, b.Extension)}
	l.snapshots.from, l.snapshots.asked = b.From, b.Partial
	if p := b.World.Last(); p >= 0 {
		l.ring.add(p, b.Hash)
	}
	return l
}

// Clone returns an independent copy, without the instances registered with Own or a snapshot that
// is waiting for TakeSnapshot.
func (l *Log) Clone() *Log {
	c := *l
	c.world, c.extension = l.world.Clone(), l.extension.Clone()
	c.ring.entries, c.ring.heads = slices.Clone(l.ring.entries), slices.Clone(l.ring.heads)
	c.snapshots = l.snapshots.clone()
	return &c
}

// World returns the group's world state. The pointer never changes.
func (l *Log) World() *lease.World { return l.world }

// Extension returns the group's extension state. The pointer never changes.
func (l *Log) Extension() *extension.State { return &l.extension }

// Position returns the latest offset applied, or -1, and the rolling hash at that offset.
func (l *Log) Position() (p int64, hash uint64) { return l.world.Last(), l.hash }

// Doubt sets whether the log is being reread because it may have changed.
func (l *Log) Doubt(doubted bool) { l.doubted = doubted }

// Doubted reports whether the log is being reread. Until that ends, reading a record back does not
// prove that a lease is valid.
func (l *Log) Doubted() bool { return l.doubted }

// Take applies the group's next record and appends its events. value is the message's raw value.
// Probes must be passed too. A record whose outcome is Rewound is not applied. A fetched batch can
// start below the requested offset, and the caller must skip those records.
func (l *Log) Take(rec *lease.Record, value []byte, events []lease.Event) ([]lease.Event, Outcome) {
	if rec.Offset <= l.taken {
		return events, Rewound
	}
	l.taken = rec.Offset
	if rec.Kind == lease.KindProbe {
		l.snapshots.probe(rec)
		return events, l.checkGap(rec)
	}
	before := len(events)
	events = l.world.Apply(rec, events)
	added := events[before:]
	l.extension.Apply(l.world, rec, added)
	if rec.Kind == lease.KindBase && hasEvent(added, lease.Rebased) {
		l.rebase()
		l.snapshots.from = rec.Offset
	}
	l.snapshots.refresh.date(rec, l.snapshots.from)
	outcome := Fine
	if rec.Kind == lease.KindHeartbeat && l.contradicts(rec) {
		outcome = HashDiffers
	}
	l.hash = roll(l.hash, rec.Offset, value)
	l.ring.add(rec.Offset, l.hash)
	l.snapshots.records++
	switch rec.Kind {
	case lease.KindHeartbeat:
		if rec.Heartbeat.Announces && hasEvent(added, lease.Announced) {
			l.snapshots.announced(rec, l.hash, l.world, &l.extension)
		}
	case lease.KindJoin:
		if hasEvent(added, lease.Joined) {
			l.snapshots.refresh.joined(rec)
		}
	case lease.KindSnapshot:
		if !l.snapshots.chunk(rec) {
			outcome = max(outcome, SnapshotWrong)
		}
	}
	return events, outcome
}

// hasEvent reports whether any of the events has the given kind.
func hasEvent(events []lease.Event, kind lease.EventKind) bool {
	for i := range events {
		if events[i].Kind == kind {
			return true
		}
	}
	return false
}

// rebase restarts the rolling hash, because records before a valid Base are no longer part of the
// history.
func (l *Log) rebase() {
	l.hash = 0
	l.ring.reset()
	l.snapshots.rebase()
}

// contradicts reports whether a heartbeat's author has read a different log. That is so if the
// heartbeat names an offset in the remembered range, and we have a different hash or no record
// there. The author need not be known: if the brokers lost records that we had read, its Join may
// be at an offset that we have already passed.
func (l *Log) contradicts(rec *lease.Record) bool {
	p := rec.Heartbeat.P
	oldest, ok := l.ring.oldest()
	if !ok || p < oldest || p >= rec.Offset {
		return false
	}
	hash, ok := l.ring.find(p)
	return !ok || hash != rec.Heartbeat.Hash
}
