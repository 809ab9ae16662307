package txn

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestTransactionChunkSizeAdaptsToWriteTime(t *testing.T) {
	const capacity = 3 << 20
	var s Sizer
	write := func(bytesPerSecond int64, now time.Duration) int {
		took := time.Duration(s.Chunk()) * time.Second / time.Duration(bytesPerSecond)
		s.Wrote(Chunk{Written: true, Bytes: s.Chunk(), Capacity: capacity, Took: took}, now)
		return s.Chunk()
	}
	assert.Equal(t, 2*firstChunk, write(1e9, 0))
	for range 10 {
		write(1e9, 0)
	}
	assert.Equal(t, capacity, s.Chunk())

	s.Wrote(Chunk{Written: true, Bytes: 100, Capacity: 100, Took: time.Minute}, 0)
	assert.Equal(t, capacity, s.Chunk(), "a small, slow chunk must not shrink the size")

	assert.Equal(t, 1<<18, write(1<<18, time.Minute))
	assert.Equal(t, 1<<18, write(1e9, time.Minute+holdChunk-1), "a fast write soon after shrinking must not grow the size")
	assert.Equal(t, 1<<19, write(1e9, time.Minute+holdChunk))
	s.Wrote(Chunk{Bytes: 1 << 19, Capacity: capacity, Took: time.Second}, time.Hour)
	assert.Equal(t, 1<<16, s.Chunk(), "a chunk that timed out must shrink the size")
	assert.Equal(t, minChunk, write(10, time.Hour))
}

func TestTransactionChunksDoNotShrinkForLatencyAlone(t *testing.T) {
	const capacity = 1 << 20
	for _, latency := range []time.Duration{600 * time.Millisecond, 1100 * time.Millisecond, 4 * time.Second} {
		for _, start := range []int{minChunk, firstChunk, capacity} {
			s := Sizer{chunk: start}
			for i := range 10 {
				s.Wrote(Chunk{Written: true, Bytes: s.Chunk(), Capacity: capacity, Took: latency}, time.Duration(i)*latency)
			}
			assert.Equal(t, capacity, s.Chunk(), "from %d bytes at %v", start, latency)
		}
	}
}

func TestLargeMessageIsAddedOnlyEarlyInATransaction(t *testing.T) {
	var s Sizer
	assert.True(t, s.MayAdd(firstChunk, fillFor-1))
	assert.False(t, s.MayAdd(1, fillFor))
	assert.True(t, s.MayAdd(firstChunk+1, chunkTime-1))
	assert.False(t, s.MayAdd(firstChunk+1, chunkTime))
}

func TestTransactionTimeoutIsPredictedFromWriteProgress(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		progress Progress
		timeout  time.Duration
		want     bool
	}{
		{Progress{Written: 1, Total: 100, Elapsed: 2 * s}, Timeout, false}, // too early to tell
		{Progress{Written: 50, Total: 100, Elapsed: 3 * s}, Timeout, false},
		{Progress{Written: 50, Total: 100, Elapsed: 4 * s}, Timeout, true},
		{Progress{Written: 50, Total: 100, Began: s, Elapsed: 4 * s}, Timeout, false},
		{Progress{Written: 1, Total: 100, Elapsed: 14 * s}, LongTimeout, false},
		{Progress{Written: 20, Total: 100, Elapsed: 20 * s}, LongTimeout, false},
		{Progress{Written: 10, Total: 100, Elapsed: 20 * s}, LongTimeout, true},
	} {
		assert.Equal(t, c.want, c.progress.TooSlow(c.timeout), "%+v", c)
	}
}
