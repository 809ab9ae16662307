package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOffsetsAreReportedEachCommitIntervalOrAfterAMissedHeartbeat(t *testing.T) {
	const heartbeat = 6 * time.Second
	for commit, want := range map[time.Duration]time.Duration{
		50 * ms: 50 * ms, time.Second: time.Second, 2500 * ms: 2500 * ms, time.Hour: heartbeat + CheckInterval,
	} {
		var c Cadence
		c.Reported(time.Minute)
		now := c.NextCheck(commit, heartbeat, time.Minute)
		for c.Wait(commit, heartbeat, now) > 0 {
			now = c.NextCheck(commit, heartbeat, now)
		}
		assert.Equal(t, want, now-time.Minute)
	}
}
