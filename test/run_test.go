package test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

var errDeclined = errors.New("declined")

// runEnv starts a broker whose topic "t" has one partition, with a message for each key.
func runEnv(t *testing.T, keys ...string) *testEnv {
	b := newEnvWith(t, testutil.WithTopic("t", 1))
	b.produceKeys(0, keys...)
	return b
}

// produceKeys writes a message to "t" for each key. "" stands for no key.
func (b *testEnv) produceKeys(partition int32, keys ...string) {
	ms := make([]testutil.Message, len(keys))
	for i, key := range keys {
		if ms[i] = testutil.Text("payload"); key != "" {
			ms[i].Key = []byte(key)
		}
	}
	_, err := b.Produce("t", partition, ms...)
	require.NoError(b.t, err)
}

// cycleKeys returns n keys that cycle through distinct values.
func cycleKeys(n, distinct int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = strconv.Itoa(i % distinct)
	}
	return keys
}

// runWorker is a member that calls Run on "t".
type runWorker struct {
	*marshal.Consumer
	t      testing.TB
	m      *marshal.Marshaler
	logs   *testenv.Logs
	cancel context.CancelFunc
	done   chan struct{}
	err    error
	calls  chan *handlerCall
}

// handlerCall is one call of the scripted handler. The call returns the error that the test sends on
// result, and ignores its context.
type handlerCall struct {
	*marshal.Message
	ctx    context.Context
	result chan error
}

// runWorker starts a worker. With a nil handler, the test scripts each call through expect.
func (b *testEnv) runWorker(client string, co marshal.ConsumerOptions, ro marshal.RunOptions, handler marshal.Handler, options ...marshal.Option) *runWorker {
	log, logs := testenv.CaptureLogs(b.t)
	w := &runWorker{t: b.t, logs: logs, done: make(chan struct{}), calls: make(chan *handlerCall, 1000)}
	w.m = b.marshaler(client, append([]marshal.Option{marshal.WithLogger(log), marshal.WithSaramaConfig(b.Config(client))}, options...)...)
	w.Consumer = b.consumer(w.m, co, "t")
	if handler == nil {
		handler = w.scripted
	}
	if ro.RetryBackoffMin == 0 {
		ro.RetryBackoffMin, ro.RetryBackoffMax = time.Millisecond, 100*time.Millisecond
	}
	var ctx context.Context
	ctx, w.cancel = context.WithCancel(b.t.Context())
	go func() {
		defer close(w.done)
		w.err = w.Run(ctx, handler, ro)
	}()
	b.t.Cleanup(func() { _ = w.wait() })
	return w
}

func (w *runWorker) scripted(ctx context.Context, m *marshal.Message) error {
	call := &handlerCall{m, ctx, make(chan error, 1)}
	w.calls <- call
	select {
	case err := <-call.result:
		return err
	case <-w.t.Context().Done():
		return errDeclined
	}
}

func awaitValue[T any](t testing.TB, from <-chan T, what string) (v T) {
	t.Helper()
	select {
	case v = <-from:
	case <-time.After(patience):
		require.FailNow(t, "timed out waiting for "+what)
	}
	return v
}

// expect waits for handler calls with exactly these offsets, which must be in ascending order.
func (w *runWorker) expect(offsets ...int64) (calls []*handlerCall) {
	w.t.Helper()
	for range offsets {
		calls = append(calls, awaitValue(w.t, w.calls, fmt.Sprint("offsets ", offsets)))
	}
	slices.SortFunc(calls, func(a, b *handlerCall) int { return int(a.Offset - b.Offset) })
	for i, call := range calls {
		require.Equal(w.t, offsets[i], call.Offset)
	}
	return calls
}

func (w *runWorker) expectNone() {
	w.t.Helper()
	select {
	case call := <-w.calls:
		require.FailNow(w.t, "unexpected call", "offset %d", call.Offset)
	case <-time.After(200 * time.Millisecond):
	}
}

func (w *runWorker) wait() error {
	w.t.Helper()
	awaitValue(w.t, w.done, "Run to return")
	return w.err
}

func (w *runWorker) stop() {
	w.t.Helper()
	w.cancel()
	require.NoError(w.t, w.wait())
	w.m.Terminate()
}

func (w *runWorker) awaitPosition(want int64) {
	w.t.Helper()
	eventually(w.t, fmt.Sprint("position ", want), func() bool { at, ok := w.Position("t", 0); return ok && at == want })
}

// awaitHandled waits until exactly n messages are handled. Its time limit starts again after every 10,000 messages.
func (w *runWorker) awaitHandled(n int64) {
	w.t.Helper()
	for step := int64(10_000); step < n; step += 10_000 {
		eventually(w.t, fmt.Sprint(step, " handled"), func() bool { return w.Stats().Handled >= step })
	}
	eventually(w.t, fmt.Sprint(n, " handled"), func() bool { return w.Stats().Handled == n })
}

// awaitProblem returns the error of Healthy once it contains text.
func (w *runWorker) awaitProblem(text string) (err error) {
	w.t.Helper()
	require.EventuallyWithT(w.t, func(t *assert.CollectT) {
		err = w.Healthy()
		assert.ErrorContains(t, err, text)
	}, patience, 10*time.Millisecond)
	return err
}

// failFirst returns a handler that fails offset 0 with err.
func failFirst(err error) marshal.Handler {
	return func(_ context.Context, m *marshal.Message) error {
		if m.Offset == 0 {
			return err
		}
		return nil
	}
}

func TestRunOrderOptionsDecideWhichMessagesRunConcurrently(t *testing.T) {
	parity := func(m *marshal.Message) []byte { return []byte{byte(m.Offset % 2)} }
	for name, c := range map[string]struct {
		consumer marshal.ConsumerOptions
		run      marshal.RunOptions
		waves    [][]int64
	}{
		"by key":       {waves: [][]int64{{0, 2, 3, 4}, {1}}},
		"whole topic":  {consumer: marshal.ConsumerOptions{ClaimEntireTopic: true}, waves: [][]int64{{0, 2, 3, 4}, {1}}},
		"by partition": {run: marshal.RunOptions{Order: marshal.OrderByPartition}, waves: [][]int64{{0}, {1}, {2}, {3}, {4}}},
		"none":         {run: marshal.RunOptions{Order: marshal.OrderNone}, waves: [][]int64{{0, 1, 2, 3, 4}}},
		"limited":      {run: marshal.RunOptions{Order: marshal.OrderNone, Concurrency: 3}, waves: [][]int64{{0, 1, 2}, {3, 4}}},
		"key function": {run: marshal.RunOptions{Key: parity}, waves: [][]int64{{0, 1}, {2, 3}, {4}}},
		"strict":       {consumer: marshal.ConsumerOptions{StrictOrdering: true}, waves: [][]int64{{0}, {1}, {2}, {3}, {4}}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			w := runEnv(t, "a", "a", "b", "", "").runWorker("a", c.consumer, c.run, nil)
			for _, wave := range c.waves {
				calls := w.expect(wave...)
				w.expectNone()
				for _, call := range calls {
					call.result <- nil
				}
			}
			w.awaitPosition(5)
		})
	}
}

// Run calls quick handlers on a single goroutine. That must not change what happens when one call is slow or fails.
func TestRunIsolatesSlowKeysAmongQuickHandlers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n, keys, failing, slow = 40_000, 50, 15_007, 35_001
		var counts [keys]atomic.Int64
		release, unblock := context.WithCancel(t.Context())
		defer unblock()
		w := runEnv(t, cycleKeys(n, keys)...).runWorker("a", quickCommits, marshal.RunOptions{}, func(ctx context.Context, m *marshal.Message) error {
			switch {
			case m.Offset == failing && marshal.Attempt(ctx) == 1:
				return errDeclined
			case m.Offset == slow:
				<-release.Done()
			}
			if counts[m.Offset%keys].Add(1)-1 != m.Offset/keys {
				t.Errorf("offset %d is out of order", m.Offset)
			}
			return nil
		})
		w.awaitHandled(n - (n/keys - slow/keys))
		w.awaitPosition(slow)
		unblock()
		w.awaitPosition(n)
	})
}

func TestRunStopsCallingEvenAFastHandlerAfterPauseOrCancel(t *testing.T) {
	const last = 20_001
	for name, stop := range map[string]func(*runWorker){
		"pause":  func(w *runWorker) { w.Pause("t") },
		"cancel": func(w *runWorker) { w.cancel() },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b, self := runEnv(t), make(chan *runWorker, 1)
			w := b.runWorker("a", quickCommits, marshal.RunOptions{Concurrency: 1}, func(_ context.Context, m *marshal.Message) error {
				if m.Offset == last {
					stop(<-self)
				}
				return nil
			})
			self <- w
			b.produceKeys(0, cycleKeys(last+500, 50)...)
			eventually(t, "the last call", func() bool { return w.Stats().Handled > last })
			w.stop()
			assert.EqualValues(t, last+1, w.Stats().Handled)
		})
	}
}

func TestRunSharesConcurrencyAmongPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.produceKeys(0, make([]string, 100)...)
		w := b.runWorker("a", quickCommits, marshal.RunOptions{Concurrency: 4}, nil)
		slow := w.expect(0, 1, 2, 3)
		b.produceKeys(1, make([]string, 20)...)
		eventually(t, "both partitions to be fetched", func() bool { return w.Stats().Messages == 120 })
		w.expectNone()
		slow[0].result <- nil
		for offset := range int64(20) { // the slow partition does not get the free concurrency slot back
			call := w.expect(offset)[0]
			require.EqualValues(t, 1, call.Partition)
			call.result <- nil
		}
	})
}

func TestRunPausesOnlyThePartitionAtMaxInFlightOrMaxBufferedBytes(t *testing.T) {
	for name, options := range map[string]marshal.ConsumerOptions{
		"MaxInFlight": {MaxInFlight: 10}, "MaxBufferedBytes": {MaxBufferedBytes: 64 << 10},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			for range 10 {
				b.produceKeys(0, cycleKeys(20, 1)...)
			}
			b.produceKeys(0, "beyond the limit")
			var fixed atomic.Bool
			w := b.runWorker("a", options, marshal.RunOptions{}, func(_ context.Context, m *marshal.Message) error {
				if m.Partition == 0 && m.Offset == 0 && !fixed.Load() {
					return errDeclined
				}
				return nil
			})
			assert.NotErrorIs(t, w.awaitProblem("which is paused"), marshal.ErrStalled)
			assert.Zero(t, w.Stats().Handled)
			b.produceKeys(1, cycleKeys(500, 7)...)
			w.awaitHandled(500)
			fixed.Store(true)
			w.awaitHandled(701)
			healthy(t, w)
		})
	}
}

func TestRunResumesAPartitionWithAFullBufferAfterAnotherIsHandedOver(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n = 200
		b := newEnvWith(t, testutil.WithTopic("t", 2))
		options := marshal.ConsumerOptions{MaxBufferedBytes: 64 << 10, DrainTimeout: time.Millisecond}
		release, unblock := context.WithCancel(t.Context())
		defer unblock()
		var calls atomic.Int64
		w := b.runWorker("a", options, marshal.RunOptions{}, func(ctx context.Context, _ *marshal.Message) error {
			calls.Add(1)
			<-release.Done()
			return ctx.Err()
		})
		eventually(t, "both partitions", func() bool { return len(w.Stats().Partitions) == 2 })
		for p := range int32(2) {
			b.produceKeys(p, cycleKeys(n, 1)...)
		}
		eventually(t, "both handlers", func() bool { return calls.Load() == 2 })
		b.runWorker("b", options, marshal.RunOptions{}, failFirst(nil)).awaitHandled(n)
		unblock()
		w.awaitHandled(n)
	})
}

func TestRunRetriesEveryKindOfFailure(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var seen []string
		options := marshal.RunOptions{Concurrency: 1, Timeout: 50 * time.Millisecond}
		w := runEnv(t, "a", "a").runWorker("a", quickCommits, options, func(ctx context.Context, m *marshal.Message) error {
			seen = append(seen, fmt.Sprint(m.Offset, "#", marshal.Attempt(ctx)))
			if m.Offset > 0 {
				return nil
			}
			switch marshal.Attempt(ctx) {
			case 1:
				return errDeclined
			case 2:
				panic("boom")
			case 3:
				runtime.Goexit()
			case 4:
				<-ctx.Done()
				return ctx.Err()
			case 5:
				return (*marshal.PartitionError)(nil)
			}
			return nil
		})
		w.awaitPosition(2)
		w.stop()
		assert.Equal(t, []string{"0#1", "0#2", "0#3", "0#4", "0#5", "0#6", "1#1"}, seen)
		s := w.Stats()
		assert.Equal(t, []int64{2, 5, 0, 7}, []int64{s.Handled, s.Retried, s.DeadLettered, s.HandlerTime.Count})
		assert.GreaterOrEqual(t, s.HandlerTime.Max, options.Timeout)
		assert.True(t, w.logs.WaitFor("warning", "run_test.go"), "the warning must include the panic's stack")
	})
}

func TestRunReportsRetriesWithoutStallingOrLoggingPayloads(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "customer", "customer", "other")
		options := marshal.ConsumerOptions{StallTimeout: time.Second, CommitInterval: 20 * time.Millisecond}
		began := time.Now()
		w := b.runWorker("a", options, marshal.RunOptions{Concurrency: 1}, failFirst(fmt.Errorf(`%w: "payload" of customer`, errDeclined)))
		err := w.awaitProblem("retrying")
		assert.ErrorIs(t, err, marshal.ErrHandlerFailed)
		assert.ErrorIs(t, err, errDeclined)
		assert.NotErrorIs(t, err, marshal.ErrStalled)
		assert.EqualValues(t, 1, w.Stats().Handled, "only the other key may be handled")
		assert.True(t, w.logs.WaitFor("warning", "declined"))
		assert.LessOrEqual(t, w.logs.Count("warning", "declined"), 1+int(time.Since(began)/(10*time.Second)))
		assert.NotRegexp(t, "payload|customer|uncommitted", strings.Join(w.logs.Lines(), "\n"))
	})
}

func TestRunTimedOutHandlerKeepsItsKeyAndConcurrencySlot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := runEnv(t, "a", "b").runWorker("a", quickCommits, marshal.RunOptions{Concurrency: 1, Timeout: time.Millisecond}, nil)
		call := w.expect(0)[0]
		awaitValue(t, call.ctx.Done(), "the timeout")
		w.expectNone()
		call.result <- nil
		w.expect(1)
	})
}

func TestRunBlocksAKeyAfterASeekUntilItsOldHandlerReturns(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		w := runEnv(t, "a", "b").runWorker("a", marshal.ConsumerOptions{ClaimEntireTopic: whole}, marshal.RunOptions{MaxAttempts: 1}, nil)
		old := w.expect(0, 1)
		old[1].result <- nil
		require.NoError(t, w.Seek(within(t, patience), "t", 0, 0))
		awaitValue(t, old[0].ctx.Done(), "cancellation")
		assert.ErrorIs(t, context.Cause(old[0].ctx), marshal.ErrClaimLost)
		w.expect(1)
		w.expectNone()
		old[0].result <- context.Canceled
		assert.Equal(t, 1, marshal.Attempt(w.expect(0)[0].ctx))
		assert.NotErrorIs(t, w.Healthy(), marshal.ErrHandlerFailed)
	})
}

func TestRunIgnoresAHandlerThatCommitsOrModifiesItsMessage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := runEnv(t, "a", "a").runWorker("a", quickCommits, marshal.RunOptions{}, nil)
		call := w.expect(0)[0]
		require.NoError(t, call.Commit())
		require.ErrorIs(t, w.CommitMessages(within(t, patience), call.Message), marshal.ErrCommitPending)
		call.Offset, call.Key[0], call.Value = 1, 'z', append(call.Value[:0], "changed"...)
		call.result <- errDeclined
		retry := w.expect(0)[0]
		assert.Equal(t, "a payload", fmt.Sprintf("%s %s", retry.Key, retry.Value))
		w.awaitPosition(0)
		retry.result <- nil
		w.expect(1)
		assert.Equal(t, "changed", string(call.Value), "a message that the handler keeps must not be reused")
	})
}

func TestRunStartsNothingWhilePaused(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := runEnv(t, "a", "b", "a", "b").runWorker("a", quickCommits, marshal.RunOptions{}, nil)
		calls := w.expect(0, 1)
		w.Pause("t")
		calls[0].result <- errDeclined
		calls[1].result <- nil
		w.expectNone()
		w.Resume("t")
		w.expect(0, 3)
	})
}

func TestRunStartsNothingWithoutALease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b", "a", "b")
		w := b.runWorker("a", quickCommits, marshal.RunOptions{}, nil)
		calls := w.expect(0, 1)
		outage := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		eventually(t, "suspension", func() bool { return !leaseValid(w.m) })
		assert.NoError(t, calls[0].ctx.Err())
		calls[0].result <- errDeclined
		calls[1].result <- nil
		w.expectNone()
		outage.Remove()
		w.expect(0, 3)
	})
}

func TestRunConflictsWithOtherWaysToRead(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "a")
		w, ctx := b.runWorker("a", quickCommits, marshal.RunOptions{}, nil), within(t, patience)
		call := w.expect(0)[0]
		assert.ErrorIs(t, w.Run(ctx, failFirst(nil), marshal.RunOptions{}), marshal.ErrRunConflict)
		_, err := w.FetchMessage(ctx)
		assert.ErrorIs(t, err, marshal.ErrRunConflict)
		var errs []error
		for _, err := range w.Claims(ctx) {
			errs = append(errs, err)
		}
		assert.Equal(t, []error{marshal.ErrRunConflict}, errs)
		channel := w.ConsumeChannel()
		call.result <- nil
		w.expect(1)[0].result <- nil
		w.stop()
		assert.Nil(t, <-channel)
		assert.ErrorIs(t, w.Run(ctx, failFirst(nil), marshal.RunOptions{}), marshal.ErrTerminated)

		c := b.consumer(b.marshaler("b"), quickCommits, "t")
		c.ConsumeChannel()
		assert.ErrorIs(t, c.Run(ctx, failFirst(nil), marshal.RunOptions{}), marshal.ErrRunConflict)
	})
}

func TestRunChecksItsArguments(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "a")
		c := b.consumer(b.marshaler("a"), quickCommits, "t")
		for want, options := range map[string]marshal.RunOptions{
			"Concurrency":        {Concurrency: -1},
			"Order is 7":         {Order: 7},
			"Key requires":       {Order: marshal.OrderNone, Key: func(*marshal.Message) []byte { return nil }},
			"Timeout":            {Timeout: -1},
			"MaxAttempts":        {MaxAttempts: -1},
			"RetryBackoffMin":    {RetryBackoffMin: 2, RetryBackoffMax: 1},
			"topic name":         {DeadLetterTopic: "a b"},
			"would loop":         {DeadLetterTopic: "t"},
			"coordination topic": {DeadLetterTopic: marshal.MarshalTopic},
			"not both":           {DeadLetterTopic: "d", OnDeadLetter: func(context.Context, *marshal.Message, error) error { return nil }},
		} {
			assert.ErrorContains(t, c.Run(within(t, patience), failFirst(nil), options), want)
		}
		assert.ErrorContains(t, c.Run(t.Context(), nil, marshal.RunOptions{}), "handler")

		// The consumer is still usable, and the zero options work.
		type key struct{}
		ctx, cancel := context.WithCancel(context.WithValue(within(t, patience), key{}, "value"))
		defer cancel()
		assert.NoError(t, c.Run(ctx, func(ctx context.Context, _ *marshal.Message) error {
			cancel()
			assert.Equal(t, "value", ctx.Value(key{}))
			return ctx.Err()
		}, marshal.RunOptions{}))
		assert.EqualValues(t, 1, c.Stats().Handled)
	})
}

func TestNewTestMessageHasATokenButCannotBeCommitted(t *testing.T) {
	m := marshal.NewTestMessage(sarama.ConsumerMessage{Offset: 3}, 42)
	assert.EqualValues(t, 42, m.Clone().Token())
	assert.NoError(t, m.Context().Err())
	assert.ErrorIs(t, m.Commit(), marshal.ErrNotHandedOut)
}

func TestRunDoesNotKeepTheBatchesOfFailedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const batches, perBatch, size = 100, 50, 8 << 10
		b := runEnv(t)
		for range batches {
			_, err := b.Fill("t", 0, perBatch, size)
			require.NoError(t, err)
		}
		before := testenv.LiveHeap()
		options := marshal.RunOptions{Order: marshal.OrderNone, RetryBackoffMin: time.Hour}
		w := b.runWorker("a", marshal.ConsumerOptions{MaxBufferedBytes: 4 << 20}, options, func(_ context.Context, m *marshal.Message) error {
			if m.Offset%perBatch == 0 {
				return errDeclined
			}
			return nil
		})
		w.awaitHandled(batches * (perBatch - 1))
		assert.Less(t, testenv.LiveHeap()-before, int64(batches*perBatch*size/2))
	})
}
