package test

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunDeadLettersOnlyTheBadMessageAfterAnOutageAndAHandover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, each = 4, 250
		b := newEnvWith(t, testutil.WithTopic("t", partitions))
		var up atomic.Bool
		var deadLetters sync.Map
		options := marshal.RunOptions{MaxAttempts: 2, MaxOutage: time.Hour, OnDeadLetter: func(_ context.Context, m *marshal.Message, _ error) error {
			deadLetters.Store(string(m.Key), true)
			return nil
		}}
		handler := func(_ context.Context, m *marshal.Message) error {
			if !up.Load() || string(m.Key) == "bad" {
				return errDeclined
			}
			return nil
		}
		for p := range int32(partitions) {
			b.produceKeys(p, append(cycleKeys(each, 100), "bad")...)
		}
		first := b.runWorker("a", quickCommits, options, handler)
		first.awaitProblem("this may be an outage")
		second := b.runWorker("b", quickCommits, options, handler)
		second.awaitProblem("this may be an outage")
		assert.Zero(t, first.Stats().DeadLettered+second.Stats().DeadLettered)

		up.Store(true)
		eventually(t, "the bad messages", func() bool {
			for p := range int32(partitions) { // Run needs some messages to succeed before it concludes that the outage is over.
				b.produceKeys(p, "good")
			}
			return first.Stats().DeadLettered+second.Stats().DeadLettered >= partitions
		})
		for key := range deadLetters.Range {
			assert.Equal(t, "bad", key)
		}
	})
}

func TestRunDelayedRetryNeitherStallsNorMovesThePartition(t *testing.T) {
	for name, delay := range map[string]func(error, time.Duration) error{"RetryAfter": marshal.RetryAfter, "Unavailable": marshal.Unavailable} {
		simulateSubtest(t, name, func(t *testing.T) {
			b, options := runEnv(t, "a", "a"), marshal.ConsumerOptions{StallTimeout: time.Second, CommitInterval: 20 * time.Millisecond}
			w := b.runWorker("a", options, marshal.RunOptions{MaxAttempts: 1}, failFirst(fmt.Errorf("calling: %w", delay(errDeclined, time.Hour))))
			eventually(t, "the call", func() bool { return w.Stats().HandlerTime.Count == 1 })
			b.runWorker("b", options, marshal.RunOptions{}, nil)
			assert.ErrorIs(t, w.awaitProblem(name), errDeclined)
			assert.Equal(t, http.StatusOK, probeStatus(w.m.LivenessHandler()))
			s := w.Stats()
			assert.Equal(t, []int64{1, 0, 0}, []int64{s.Postponed + s.Unavailable, s.Releases, s.Retried})
		})
	}
}

func TestIsRetryAfterAndIsUnavailableReturnTheDelay(t *testing.T) {
	err := fmt.Errorf("calling: %w", marshal.RetryAfter(errDeclined, time.Minute))
	d, ok := marshal.IsRetryAfter(err)
	assert.True(t, ok && d == time.Minute)
	assert.ErrorIs(t, err, errDeclined)
	_, ok = marshal.IsUnavailable(err)
	assert.False(t, ok)
	d, ok = marshal.IsUnavailable(marshal.Unavailable(errDeclined, time.Second))
	assert.True(t, ok && d == time.Second)
}

func TestRateLimitHoldsWhileWorkersJoinAndLeave(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, limit, window = 10, 1000, 2 * time.Second
		b := newEnvWith(t, testutil.WithTopic("t", partitions))
		for p := range int32(partitions) {
			_, err := b.Fill("t", p, 5_000, 1)
			require.NoError(t, err)
		}
		var mu sync.Mutex
		var calls []time.Time
		count := func() int {
			mu.Lock()
			defer mu.Unlock()
			return len(calls)
		}
		var workers []*runWorker
		for _, size := range []int{1, 5, 2} {
			for len(workers) < size {
				options := marshal.RunOptions{RateLimit: limit, Concurrency: 4}
				workers = append(workers, b.runWorker(fmt.Sprint(len(workers)), quickCommits, options, func(context.Context, *marshal.Message) error {
					mu.Lock()
					defer mu.Unlock()
					calls = append(calls, time.Now())
					return nil
				}))
			}
			for ; len(workers) > size; workers = workers[1:] {
				workers[0].stop()
			}
			eventually(t, "an even assignment", func() bool {
				return !slices.ContainsFunc(workers, func(w *runWorker) bool { return len(w.Stats().Partitions) != partitions/size })
			})
			before := count()
			eventually(t, "two seconds of calls at the rate limit", func() bool { return count() >= before+2*limit })
		}
		mu.Lock()
		defer mu.Unlock()
		const most = 2 * limit * 11 / 10
		for i := most; i < len(calls); i++ {
			require.Greater(t, calls[i].Sub(calls[i-most]), window)
		}
	})
}

func TestSetConcurrencyAndSetRateLimitWorkBeforeAndDuringRun(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b", "c", "d")
		c := b.consumer(b.marshaler("a"), quickCommits, "t")
		for _, err := range []error{c.SetConcurrency(0), c.SetConcurrency(-1), c.SetRateLimit(-1), c.SetRateLimit(math.NaN()), c.SetRateLimit(math.Inf(1))} {
			assert.Error(t, err)
		}
		require.NoError(t, c.SetConcurrency(1))
		require.NoError(t, c.SetRateLimit(0))
		w := &runWorker{Consumer: c, t: t, calls: make(chan *handlerCall, 4)}
		var wg sync.WaitGroup
		t.Cleanup(wg.Wait)
		wg.Go(func() { _ = c.Run(t.Context(), w.scripted, marshal.RunOptions{Concurrency: 64, RateLimit: 0.001}) })
		first := w.expect(0)
		w.expectNone()
		require.NoError(t, c.SetConcurrency(4))
		for _, call := range append(first, w.expect(1, 2, 3)...) {
			call.result <- nil
		}
		c.Terminate(true)
		assert.ErrorIs(t, c.SetConcurrency(2), marshal.ErrTerminated)
	})
}

// An HTTP client returns a nil error with a status such as 429.
func TestRetryAfterAndUnavailableRetryWithoutAnError(t *testing.T) {
	for name, wait := range map[string]func(error, time.Duration) error{"RetryAfter": marshal.RetryAfter, "Unavailable": marshal.Unavailable} {
		simulateSubtest(t, name, func(t *testing.T) {
			w := runEnv(t, "a").runWorker("a", quickCommits, marshal.RunOptions{}, nil)
			call := w.expect(0)[0]
			began := time.Now()
			call.result <- wait(nil, 5*time.Second)
			call = w.expect(0)[0]
			assert.GreaterOrEqual(t, time.Since(began), 5*time.Second)
			assert.True(t, w.logs.WaitFor("warning", "gave no error; return nil if the work is finished"), w.logs.Lines())
			call.result <- nil
			w.awaitPosition(1)
		})
	}
}
