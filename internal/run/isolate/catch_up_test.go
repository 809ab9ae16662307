package isolate

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// watching returns the owner after one crash, which has begun the search for the message that caused it.
func watching() *worker {
	g := newGroup()
	g.takeOver()
	return g.takeOver()
}

// wait advances the clock, and reports whether the crash search is still active.
func (w *worker) wait(d time.Duration) bool {
	for end := w.now + d; w.now < end; w.now += time.Second {
		w.sync()
	}
	return w.Active()
}

func TestCrashSuspectSearchLastsUntilItCatchesUpWithTheCrashedOwner(t *testing.T) {
	for name, c := range map[string]struct {
		messages int
		end      int64
	}{"enough messages": {5, math.MaxInt64}, "the end of the partition": {1000, 5}} {
		w := watching()
		w.CatchUp(w.claim, c.messages, c.end)
		w.ready = true
		for offset := range int64(5) {
			require.True(t, w.wait(time.Minute), "%s: offset %d waits for a worker", name, offset)
			require.Equal(t, Start, w.start(Call{Offset: offset}))
			require.True(t, w.wait(time.Minute), "%s: offset %d is running", name, offset)
			w.busy = false
		}
		require.True(t, w.wait(watchFor/2), name)
		require.Equal(t, Start, w.start(Call{Offset: 5}))
		w.wait(watchFor / 5)
		w.busy = false
		assert.False(t, w.wait(watchFor*2/5), name)
	}
}

func TestCrashSuspectSearchOfAnIdlePartitionEndsWithoutCatchingUp(t *testing.T) {
	w := watching()
	w.CatchUp(w.claim, 1000, math.MaxInt64)
	require.Equal(t, Start, w.start(Call{Offset: 0}))
	w.busy = false
	assert.False(t, w.wait(2*watchFor))
}

func TestOffsetRangeOfACrashReportDoublesIfOneBatchUsesMostOfIt(t *testing.T) {
	for preceding, want := range map[int]int64{minStep / 2: minStep, minStep/2 + 1: 2 * minStep} {
		w := watching()
		require.Equal(t, Start, w.start(Call{Offset: 0}))
		w.now += time.Second
		require.Equal(t, Start, w.start(Call{Offset: minStep, Preceding: preceding}))
		assert.Equal(t, minStep+want, w.history().Report.Running.To)
	}
}
