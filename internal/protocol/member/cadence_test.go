package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestCadenceReportsOncePerCommitIntervalOrMissedHeartbeat(t *testing.T) {
	const heartbeat = 6 * time.Second
	for commit, want := range map[time.Duration]time.Duration{
		50 * ms: 50 * ms, time.Second: time.Second, 2500 * ms: 2500 * ms, time.Hour: heartbeat + CheckInterval,
	} {
		var c Cadence
		gapAfter := func(report time.Duration) time.Duration {
			c.Reported(report)
			now := c.NextCheck(commit, heartbeat, report)
			for c.Wait(commit, heartbeat, now) > 0 {
				now = c.NextCheck(commit, heartbeat, now)
			}
			return now - report
		}
		c.Started(0)
		assert.Equal(t, min(commit, CheckInterval), gapAfter(0))
		assert.Equal(t, want, gapAfter(eagerFor))
	}
}
