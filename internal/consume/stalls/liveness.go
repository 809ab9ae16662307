package stalls

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
	"github.com/kafka-marshal/marshal/internal/window"
)

// Liveness tracks whether the application is still reading, even after the partition on which it
// hung has moved away. Any goroutine may use it.
type Liveness struct {
	Asking    atomic.Int32 // how many calls of the application wait for a message
	Accepting atomic.Int32 // how many calls wait for a new claim

	doubts  atomic.Uint32        // one word, so that Touch is inlined in Commit
	hung    atomic.Pointer[Hang] // counts while doubtHung is set
	skipped atomic.Pointer[Hang] // counts while doubtSkipped is set

	lostAt atomic.Int64 // Mono when a claim last ended while the application had some of its messages, or 0
}

// Any sign of life clears all of these.
const (
	doubtQuiet   = 1 << iota // set by the loop in every round
	doubtHung                // a message has timed out
	doubtSkipped             // a message was skipped while the application had it
)

// Hang is a message that had timed out when its claim ended, or that was skipped.
type Hang struct {
	key   lease.Key
	at    int64
	since time.Duration // Mono

	delivery window.Delivery // only of a skipped message
}

// Touch records a sign of life: the application polls, receives or commits.
func (l *Liveness) Touch() {
	if l.doubts.Load() != 0 {
		l.doubts.Store(0)
	}
}

// polled reports whether the application is waiting for work, or has shown life since the last call.
func (l *Liveness) polled() bool {
	return l.doubts.Or(doubtQuiet)&doubtQuiet == 0 || l.Asking.Load() > 0 || l.Accepting.Load() > 0
}

// NoteHang records a message that has timed out. Healthy reports it until the next sign of life.
func (l *Liveness) NoteHang(h *Hang) {
	l.hung.Store(h)
	l.doubts.Or(doubtHung)
}

// NoteSkip records that an operator has skipped a message that the application has.
func (l *Liveness) NoteSkip(k lease.Key, d window.Delivery, now time.Duration) {
	l.skipped.Store(&Hang{key: k, at: d.Offset, since: now, delivery: d})
	l.doubts.Or(doubtSkipped)
}

// lostSince reports whether a claim has ended since t while the application had some of its messages.
func (l *Liveness) lostSince(t time.Duration) bool {
	at := time.Duration(l.lostAt.Load())
	return at != 0 && at >= t
}

// skippedSince reports whether an operator has skipped a message since t while the application had it.
func (l *Liveness) skippedSince(t time.Duration) bool {
	h := l.skipped.Load()
	return h != nil && h.since >= t
}

// unanswered returns the message that raised a doubt, or nil if the application has shown life since.
func (l *Liveness) unanswered(doubt uint32, message *atomic.Pointer[Hang]) *Hang {
	if l.Asking.Load() > 0 {
		l.doubts.And(^doubt)
	}
	if l.doubts.Load()&doubt == 0 {
		return nil
	}
	return message.Load()
}

// Problem returns ErrStalled if the application has shown no sign of life since it hung. Any goroutine
// may call it.
func (m *Monitor) Problem(now time.Duration) error {
	h := m.unanswered(doubtHung, &m.hung)
	if h == nil {
		return nil
	}
	return fmt.Errorf("%w: offset %d of %s/%d, delivered %v ago, timed out, and the application has not polled since",
		sentinel.ErrStalled, h.at, h.key.Topic, h.key.Partition, (now - h.since).Round(time.Millisecond))
}
