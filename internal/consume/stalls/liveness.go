package stalls

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Liveness tracks whether the application is still reading, even after the partition on which it
// hung has moved away. Any goroutine may use it.
type Liveness struct {
	Asking    atomic.Int32 // how many calls of the application wait for a message
	Accepting atomic.Int32 // how many calls wait for a new claim

	doubts atomic.Uint32        // doubtQuiet and doubtHung; one word, so that Touch is inlined in Commit
	hung   atomic.Pointer[Hang] // counts while doubtHung is set
}

// Any sign of life clears both.
const (
	doubtQuiet = 1 << iota // set by the loop in every round
	doubtHung              // a message has timed out
)

// Hang is a message that had timed out when its claim ended.
type Hang struct {
	key   lease.Key
	at    int64
	since time.Duration // Mono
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

// Problem returns ErrStalled if the application has shown no sign of life since it hung. Any goroutine
// may call it.
func (m *Monitor) Problem(now time.Duration) error {
	if m.Asking.Load() > 0 {
		m.Touch()
	}
	if m.doubts.Load()&doubtHung == 0 {
		return nil
	}
	h := m.hung.Load()
	return fmt.Errorf("%w: offset %d of %s/%d, delivered %v ago, timed out, and the application has not polled since",
		m.config.ErrStalled, h.at, h.key.Topic, h.key.Partition, (now - h.since).Round(time.Millisecond))
}
