package member

import (
	"cmp"
	"time"
)

// CheckInterval is the longest time between a driver's checks of its partitions.
const CheckInterval = time.Second

// Cadence tells a driver how long to withhold positions from its Member, so that a commit interval
// above CheckInterval saves records. The driver still reports them for a flush and at Output.Wake,
// because a heartbeat that is due anyway can carry them. All times are Mono.
type Cadence struct {
	reported time.Duration
}

// Reported notes that the Member has been given all positions.
func (c *Cadence) Reported(now time.Duration) { c.reported = now }

// Wait returns how much longer positions are withheld, or 0 if they are not.
func (c *Cadence) Wait(commit, heartbeat, now time.Duration) time.Duration {
	if commit <= CheckInterval {
		return 0
	}
	// Another input can cause a heartbeat just before the driver wakes. The positions then follow it.
	return max(0, c.reported+min(commit, heartbeat+CheckInterval)-now)
}

// NextCheck returns when the check after the one at now is due.
func (c *Cadence) NextCheck(commit, heartbeat, now time.Duration) time.Duration {
	return now + min(cmp.Or(c.Wait(commit, heartbeat, now), commit), CheckInterval)
}
