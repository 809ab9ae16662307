package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// offer simulates sending full batches to a topic with a size limit, and returns the number of bytes
// that the topic refused.
func (l *batchLimit) offer(batches, limit int, now time.Time) (refused int) {
	for range batches {
		if size := min(l.allow(maxBatchBytes, now), maxBatchBytes); size > limit {
			l.refused(size, now)
			refused += size
		} else {
			l.accepted(size)
		}
	}
	return refused
}

func TestBatchLimitTracksTheTopicsLimitUpAndDown(t *testing.T) {
	l, now := newBatchLimit(), time.Now()
	for _, limit := range []int{65_536, 1000, 300_000, 10_000, 1 << 20} {
		l.offer(2*batchesPerTrial, limit, now)
		assert.LessOrEqual(t, l.safe, limit)
		assert.GreaterOrEqual(t, l.safe, min(limit/2, maxBatchBytes))
		assert.Less(t, l.offer(1000, limit, now), 1000*l.safe/25, "too many bytes were refused while probing a limit of %d", limit)
	}
	l.offer(10, 10_000, now)
	l.offer(10, 1<<20, now.Add(trialEvery))
	assert.Equal(t, maxBatchBytes, l.safe, "a topic with little traffic must be probed again after trialEvery")
}

func TestOnlyRepeatedDisconnectsLowerTheRequestSizeLimit(t *testing.T) {
	var l requestLimit
	now := time.Now()
	for range 10 {
		for range closesToBelieve - 1 {
			assert.False(t, l.closed(800_000, false, now))
		}
		l.answered(800_000)
	}
	for range 10 {
		now = now.Add(2 * refusalMemory)
		assert.False(t, l.closed(800_000, false, now))
	}
	l.answered(1000)
	assert.False(t, l.closed(800_000, false, now))
	assert.True(t, l.closed(800_000, false, now))
	assert.Equal(t, 400_000, l.max(now))
	assert.Equal(t, maxRequestBytes, l.max(now.Add(time.Hour)))

	for range 2 * closesToBelieve {
		assert.False(t, l.closed(900_000, true, now), "a single record needs more evidence")
	}
	assert.True(t, l.closed(900_000, true, now.Add(closingToBlame)))
	assert.True(t, l.closed(950_000, true, now.Add(closingToBlame)))
	l.answered(900_000)
	assert.Equal(t, maxRequestBytes, l.max(now))
}
