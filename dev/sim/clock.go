package sim

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// clock models the monotonic, wall and boot clocks of one machine. They start at arbitrary values and
// run at the machine's own rate. The wall clock can be stepped. While the machine is suspended, only
// the monotonic clock stops.
type clock struct {
	rate             float64
	mono, wall, boot time.Duration // the readings at real time 0
	suspended        time.Duration // the total real time for which the machine was suspended
}

func (c *clock) elapsed(real time.Duration) time.Duration {
	return time.Duration(float64(real) * c.rate)
}

// at returns the clock readings at a real time. It includes the boot clock only if boot is set, because
// workers read that only on ticks.
func (c *clock) at(real time.Duration, boot bool) member.Now {
	now := member.Now{Mono: c.mono + c.elapsed(real-c.suspended), Wall: c.wall + c.elapsed(real)}
	if boot {
		now.Boot = c.boot + c.elapsed(real)
	}
	return now
}

// real returns the first real time at which the monotonic clock shows at least mono, assuming no further suspension.
func (c *clock) real(mono time.Duration) time.Duration {
	return time.Duration(float64(mono-c.mono)/c.rate) + c.suspended + 1
}
