package run

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// trickle is a worker with the README's options, at which messages with distinct keys arrive one by one.
type trickle struct {
	batches     bool          // RunBatch instead of Run
	every       time.Duration // between messages
	until       time.Duration // when the last one arrives
	success     time.Duration // how long a call takes that succeeds
	failure     time.Duration // how long a call takes that fails
	maxAttempts int
	backoffMax  time.Duration                              // 0 for the default
	fails       func(offset int64, now time.Duration) bool // if it is true for one message, the whole batch fails
}

type trickleResult struct {
	failedAt      []time.Duration // the start of each call that has failed
	retriedAt     time.Duration   // the start of the last call that has succeeded for a message that had failed
	deadLettersAt []time.Duration
}

// run runs the worker for the given time.
func (s trickle) run(t *testing.T, lasts time.Duration) (o trickleResult) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		began, failed := time.Now(), map[int64]bool{}
		handle := func(_ context.Context, ms []*message) error {
			started := time.Since(began)
			fails := slices.ContainsFunc(ms, func(m *message) bool { return s.fails(m.Offset, started) })
			mu.Lock()
			for _, m := range ms {
				if fails {
					failed[m.Offset] = true
				} else if failed[m.Offset] {
					o.retriedAt = started
				}
			}
			if fails {
				o.failedAt = append(o.failedAt, started)
			}
			mu.Unlock()
			if fails {
				time.Sleep(s.failure)
				return errDeclined
			}
			time.Sleep(s.success)
			return nil
		}
		config := withOptions(Options{
			Concurrency: 256, MaxOutage: time.Hour, MaxAttempts: s.maxAttempts,
			RetryBackoffMin: 100 * time.Millisecond, RetryBackoffMax: cmp.Or(s.backoffMax, 30*time.Second),
		})
		config.OnDeadLetter = func(context.Context, *message, error) error {
			mu.Lock()
			defer mu.Unlock()
			o.deadLettersAt = append(o.deadLettersAt, time.Since(began))
			return nil
		}
		h, add := s.start(t, config, handle)
		for time.Sleep(time.Millisecond); time.Since(began) < s.until; time.Sleep(s.every) {
			add()
		}
		synctest.Sleep(lasts - time.Since(began))
		h.expireIn(0) // lets the running calls end
		synctest.Sleep(time.Minute)
	})
	return o
}

// start starts the worker, and returns a function that adds a message.
func (s trickle) start(t *testing.T, config Config[message], handle func(context.Context, []*message) error) (*fakeHost, func()) {
	if s.batches {
		h := startBatches(t, batchSetup{Config: config, Wait: 100 * time.Millisecond, quiet: true}, handle)
		return h.fakeHost, func() { h.produce(0, 1, math.MaxInt) }
	}
	config.Handler = func(ctx context.Context, m *message) error { return handle(ctx, []*message{m}) }
	h := startHost(t, config)
	return h, func() { h.add(1) }
}

// withEachCallDuration runs a test for Run and RunBatch, with calls of 1 ms to 20 s.
func withEachCallDuration(t *testing.T, test func(t *testing.T, s trickle)) {
	for _, batches := range []bool{false, true} {
		for _, call := range rounds.First(2, []time.Duration{20 * time.Second, 200 * time.Millisecond, time.Millisecond, time.Second, 5 * time.Second}) {
			for _, failure := range []time.Duration{0, max(call, 2*time.Second)} {
				t.Run(fmt.Sprintf("batches %t, successes of %v, failures of %v", batches, call, failure), func(t *testing.T) {
					test(t, trickle{batches: batches, success: call, failure: failure})
				})
			}
		}
	}
}

func failsOnly(bad int64) func(int64, time.Duration) bool {
	return func(offset int64, _ time.Duration) bool { return offset == bad }
}

func TestAFailingMessageFollowsItsBackoffAmongSlowCalls(t *testing.T) {
	// The backoff alone allows up to 28 calls in five minutes. Until a success proves that the handler
	// works, the retries that probe for the end of an outage add some more.
	for _, c := range []struct {
		every, deadLetterWithin time.Duration
		mostCalls               int
	}{
		{every: time.Second, deadLetterWithin: 7 * time.Minute, mostCalls: 40},
		{every: 5 * time.Second, deadLetterWithin: 7 * time.Minute, mostCalls: 40},
		{every: time.Minute, deadLetterWithin: 12 * time.Minute, mostCalls: 70}, // the first minute looks like an outage
	} {
		t.Run(fmt.Sprint("a message every ", c.every), func(t *testing.T) {
			withEachCallDuration(t, func(t *testing.T, s trickle) {
				arrives := s.success.Truncate(c.every) // the bad message arrives as the first calls end
				s.every, s.until, s.fails = c.every, arrives+5*time.Minute, failsOnly(int64(arrives/c.every))
				assert.LessOrEqual(t, len(s.run(t, s.until).failedAt), c.mostCalls)

				s.maxAttempts, s.until = 5, arrives+c.deadLetterWithin
				o := s.run(t, s.until)
				assert.Len(t, o.deadLettersAt, 1)
				assert.LessOrEqual(t, len(o.failedAt), c.mostCalls)
			})
		})
	}
}

func TestBadMessageBecomesADeadLetterEvenIfCallsOutlastRetryBackoffMax(t *testing.T) {
	for _, batches := range []bool{false, true} {
		s := trickle{
			batches: batches, every: time.Second, until: 2 * time.Minute, success: 20 * time.Second,
			maxAttempts: 5, backoffMax: time.Second, fails: failsOnly(0),
		}
		assert.Len(t, s.run(t, s.until).deadLettersAt, 1, "batches %t", batches)
	}
}

// Calls that began before the outage still succeed during it. No later message shows when it has ended.
func TestEndOfAnOutageIsNoticedAmongSlowCalls(t *testing.T) {
	const begins, ends = 30 * time.Second, 90 * time.Second
	withEachCallDuration(t, func(t *testing.T, s trickle) {
		s.every, s.until, s.maxAttempts = time.Second, begins+time.Second, 2
		s.fails = func(_ int64, now time.Duration) bool { return now >= begins && now < ends }
		o := s.run(t, 3*time.Minute)
		assert.Empty(t, o.deadLettersAt)
		assert.GreaterOrEqual(t, o.retriedAt, ends)
		assert.LessOrEqual(t, o.retriedAt, ends+s.failure+2*time.Second)
	})
}
