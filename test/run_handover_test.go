package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestRunHandoverRedeliversOnlyTheFailingMessage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const later = 100_000
		b := runEnv(t, "poison")
		b.produceKeys(0, cycleKeys(later, 10_000)...)
		w := b.runWorker("a", endlessDrain, marshal.RunOptions{}, failFirst(errDeclined), unhurried)
		w.awaitHandled(later)
		next := b.runWorker("b", endlessDrain, marshal.RunOptions{}, failFirst(nil), unhurried)
		w.stop()
		next.awaitPosition(later + 1)
		assert.EqualValues(t, later, w.Stats().Handled)
		assert.EqualValues(t, 1, next.Stats().Handled)
	})
}

func TestRunCrashRepeatsOnlyWorkSinceTheLastHeartbeat(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, cycleKeys(6, 6)...)
		w := b.runWorker("a", quickCommits, marshal.RunOptions{}, nil)
		calls := w.expect(0, 1, 2, 3, 4, 5)
		for i, offset := range []int{2, 3, 5, 0} { // the heartbeat that reports offset 0 as finished also reports the others
			calls[offset].result <- nil
			w.awaitHandled(int64(i + 1))
		}
		require.NoError(t, w.Flush(within(t, patience)))
		b.Crash(w.m)
		defer b.Faults().Clear()
		calls[4].result <- nil

		next := b.runWorker("b", quickCommits, marshal.RunOptions{}, nil)
		for _, call := range next.expect(1, 4) {
			call.result <- nil
		}
		next.awaitPosition(6)
	})
}
