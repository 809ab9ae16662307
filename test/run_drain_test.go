package test

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

var endlessDrain = marshal.ConsumerOptions{DrainTimeout: time.Hour}

func TestRunDrainWaitsOnlyForRunningHandlers(t *testing.T) {
	for _, keep := range []bool{false, true} {
		simulateSubtest(t, fmt.Sprint("keep=", keep), func(t *testing.T) {
			b := runEnv(t, "running", "retrying", "blocked", "running")
			w := b.runWorker("a", endlessDrain, marshal.RunOptions{RetryBackoffMin: time.Hour, KeepPartitions: keep}, nil)
			calls := w.expect(0, 1, 2)
			next := b.runWorker("b", endlessDrain, marshal.RunOptions{}, nil)
			calls[1].result <- errDeclined
			calls[2].result <- marshal.Permanent(errDeclined)
			w.cancel()
			next.expectNone()
			assert.NoError(t, calls[0].ctx.Err())
			assert.False(t, testenv.IsClosed(w.done))
			calls[0].result <- nil
			w.stop()
			assert.Empty(t, w.calls)
			if keep {
				next.expectNone()
				next = b.runWorker("a", endlessDrain, marshal.RunOptions{}, nil)
			}
			next.expect(1, 2, 3)
		})
	}
}

func TestRunDrainWritesTheLastDeadLetter(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a")
		require.NoError(t, b.CreateTopic("dead", 1, nil))
		w := b.runWorker("a", endlessDrain, toDeadTopic, nil)
		call := w.expect(0)[0]
		w.cancel()
		eventually(t, "the drain", w.Terminated)
		call.result <- marshal.Permanent(errDeclined)
		w.stop()
		committed, _, err := b.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 1, committed)
	})
}

func TestRunDrainTimeoutIsNotAFailedAttempt(t *testing.T) {
	for _, keep := range []bool{false, true} {
		simulateSubtest(t, fmt.Sprint("keep=", keep), func(t *testing.T) {
			b := runEnv(t, "returns", "hangs")
			w := b.runWorker("a", marshal.ConsumerOptions{DrainTimeout: 50 * time.Millisecond}, marshal.RunOptions{
				MaxAttempts: 1, KeepPartitions: keep,
				OnDeadLetter: func(context.Context, *marshal.Message, error) error { return nil },
			}, nil)
			call := w.expect(0, 1)[0]
			w.cancel()
			awaitValue(t, call.ctx.Done(), "cancellation")
			call.result <- call.ctx.Err()
			w.stop()
			assert.Zero(t, w.Stats().DeadLettered)
			assert.True(t, w.logs.WaitFor("warning", "still running"))
			b.runWorker("a", quickCommits, marshal.RunOptions{}, nil).expect(0, 1)
		})
	}
}

func TestRunEndsWhenTheMarshalerTerminates(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "a")
		w := b.runWorker("a", endlessDrain, marshal.RunOptions{}, nil)
		call := w.expect(0)[0]
		go w.m.Terminate()
		awaitValue(t, w.ConsumeChannel(), "delivery to stop")
		assert.NoError(t, call.ctx.Err())
		call.result <- nil
		assert.ErrorIs(t, w.wait(), marshal.ErrTerminated)
		b.runWorker("b", quickCommits, marshal.RunOptions{}, nil).expect(1)
	})
}

func TestRunResumesInOrderWhenADrainIsCancelled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 2))
		for p := range int32(2) {
			b.produceKeys(p, "slow", "a", "a", "a")
		}
		w := b.runWorker("a", endlessDrain, marshal.RunOptions{}, nil)
		events := listen(t, w)
		calls := w.expect(0, 0, 1, 1)
		other := b.runWorker("b", endlessDrain, marshal.RunOptions{}, nil)
		draining := events.Wait(t, marshal.ClaimDraining).Partition
		for _, call := range calls[2:] {
			if call.Partition == draining {
				call.result <- nil
			}
		}
		w.expectNone()
		other.stop()
		eventually(t, "the owner sees the other member leave", func() bool { return memberCount(w.m) == 1 })
		calls[0].result <- nil
		calls[1].result <- nil
		resumed := w.expect(2)[0]
		assert.Zero(t, w.Stats().Releases)
		resumed.result <- nil
		w.expect(3)
	})
}

func TestRunStallTimeoutAppliesOnlyToRunningHandlers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "retrying", "hangs")
		w := b.runWorker("a", stallOptions, marshal.RunOptions{RetryBackoffMin: time.Hour}, nil)
		events := listen(t, w)
		calls := w.expect(0, 1)
		calls[0].result <- errDeclined
		assert.ErrorIs(t, w.awaitProblem("at offset 1 for"), marshal.ErrStalled)
		b.runWorker("b", quickCommits, marshal.RunOptions{}, failFirst(nil)).awaitPosition(2)
		assert.EqualValues(t, 1, events.Wait(t, marshal.ClaimGivenUp).Offset)
		assert.Error(t, calls[1].ctx.Err())
		healthy(t, w) // the hung handler does not use up Concurrency
	})
}

func TestRunReleasesEverythingWhenAllHandlersHang(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.produceKeys(0, "a")
		w := b.runWorker("a", stallOptions, marshal.RunOptions{Concurrency: 1}, nil)
		call := w.expect(0)[0]
		other := b.runWorker("b", quickCommits, marshal.RunOptions{}, failFirst(nil))
		eventually(t, "all partitions move", func() bool { return claimCount(other.m) == 4 })
		assert.ErrorIs(t, w.Healthy(), marshal.ErrStalled)
		call.result <- nil
		waitForBalance(t, 4, w.m, other.m)
	})
}

func TestRunWarnsOfAHungHandlerByDefault(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "retrying", "hangs", "beyond the limit")
		w := b.runWorker("a", marshal.ConsumerOptions{MaxInFlight: 2}, marshal.RunOptions{RetryBackoffMin: time.Hour}, nil)
		events := listen(t, w)
		w.expect(0, 1)[0].result <- errDeclined
		require.Eventually(t, func() bool { return len(events.Of(marshal.ClaimStalled)) > 0 }, 20*time.Second+patience, 100*time.Millisecond)
		assert.EqualValues(t, 1, events.Of(marshal.ClaimStalled)[0].Offset)
		assert.NotErrorIs(t, w.awaitProblem("the handler of offset 1"), marshal.ErrStalled)
		assert.Equal(t, http.StatusOK, probeStatus(w.m.LivenessHandler()))
	})
}

func TestRunReturnsWhileKafkaIsUnreachable(t *testing.T) {
	for _, keep := range []bool{false, true} {
		simulateSubtest(t, fmt.Sprint("keep=", keep), func(t *testing.T) {
			b := runEnv(t, "a", "b")
			w := b.runWorker("a", marshal.ConsumerOptions{DrainTimeout: 50 * time.Millisecond}, marshal.RunOptions{KeepPartitions: keep}, nil)
			calls := w.expect(0, 1)
			b.Crash(w.m)
			defer b.Faults().Clear()
			calls[0].result <- nil
			w.cancel()
			awaitValue(t, calls[1].ctx.Done(), "cancellation")
			calls[1].result <- context.Canceled
			assert.NoError(t, w.wait())
			assert.True(t, w.logs.WaitFor("warning", "without confirmation"))
		})
	}
}
