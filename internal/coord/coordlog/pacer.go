package coordlog

import "time"

// Pacer decides when the broker may collect records before it responds to a poll. A group of 100
// members writes 50 heartbeats a second, and waking up for each costs far more than applying it.
// Other records are urgent, as is a heartbeat that a commit waits for: for a while after one,
// records are read as they arrive.
//
// Reading late is always safe. An owner counts its lease from when it wrote a heartbeat, and other
// members count from when they read it.
type Pacer struct {
	Heartbeat   time.Duration // this process's heartbeat interval
	lastUrgent  time.Time     // when an urgent record was last read
	windowStart time.Time     // the start of the current interval
	count       int           // records read since windowStart
	busy        bool          // the previous interval had more than busyRecords
}

const (
	pollsPerInterval = 20                   // while lingering
	busyRecords      = 2 * pollsPerInterval // lingering gains nothing at a lower rate
	urgentIntervals  = 2                    // how long an urgent record prevents lingering
)

// LingerBytes is the MinBytes of a lingering poll. Heartbeats alone do not reach it.
const LingerBytes = 1 << 20

// Linger records a response received at now and returns how long the next poll may linger, or 0 if
// it must not.
func (p *Pacer) Linger(records int, urgent bool, now time.Time) time.Duration {
	if now.Sub(p.windowStart) >= p.Heartbeat {
		p.busy = p.count > busyRecords && now.Sub(p.windowStart) < 2*p.Heartbeat
		p.windowStart, p.count = now, 0
	}
	p.count += records
	if urgent {
		p.lastUrgent = now
	}
	if !p.busy || now.Sub(p.lastUrgent) < urgentIntervals*p.Heartbeat {
		return 0
	}
	return p.Heartbeat / pollsPerInterval
}
