package clock

import (
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/instant"
)

// Clock reads the monotonic, wall and boot clocks, which together decide whether a lease is still
// valid (docs/contributing/protocol.md §6).
type Clock struct {
	origin     time.Time
	WallOffset *atomic.Int64 // nanoseconds added to the wall clock, for tests
}

// New returns a Clock whose monotonic time starts at zero.
func New() Clock {
	return Clock{origin: time.Now(), WallOffset: new(atomic.Int64)}
}

// Now reads the monotonic and wall clocks. The boot clock costs several times as much.
func (c Clock) Now() instant.Reading {
	t := time.Now()
	return instant.Reading{Mono: t.Sub(c.origin), Wall: time.Duration(t.UnixNano() + c.WallOffset.Load())}
}

// Mono returns the monotonic time since New.
func (c Clock) Mono() time.Duration { return time.Since(c.origin) }

// Tick reads all three clocks. Under testing/synctest it leaves out the boot clock, which stays real there:
// slow computing would look like a suspended machine, and end the lease.
func (c Clock) Tick() instant.Reading {
	n := c.Now()
	if !c.fake() {
		n.Boot = bootTime()
	}
	return n
}

// fake reports whether the time is that of testing/synctest, which alone has no monotonic reading.
// Round(0) strips that reading, and == compares it.
func (c Clock) fake() bool { return c.origin == c.origin.Round(0) }

// Time returns the time at which Mono reaches mono, by the wall clock as it is set now.
func (c Clock) Time(mono time.Duration) time.Time {
	now := time.Now()
	return now.Add(mono - now.Sub(c.origin))
}

// Until returns the time left until mono, or 0 if it has passed.
func (c Clock) Until(mono time.Duration) time.Duration {
	return max(mono-c.Mono(), 0)
}
