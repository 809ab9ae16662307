package run

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// rejecting returns a handler that fails every batch that contains the offset.
func rejecting(offset int64, err error) func(context.Context, []*message) error {
	return func(_ context.Context, ms []*message) error {
		time.Sleep(10 * time.Millisecond)
		if slices.ContainsFunc(ms, func(m *message) bool { return m.Offset == offset }) {
			return err
		}
		return nil
	}
}

// failingEach returns a batch handler that calls fails for each message, and reports the results as BatchErrors does.
func failingEach(fails func(ctx context.Context, offset int64) error) func(context.Context, []*message) error {
	return func(ctx context.Context, ms []*message) error {
		failed := failures{}
		for _, m := range ms {
			failed[m] = fails(ctx, m.Offset)
		}
		return failed
	}
}

func TestOneBadMessageInABatchIsFoundInFewCalls(t *testing.T) {
	for _, keys := range []int{1, 3, 7, 100, 1000} {
		for _, bad := range []int64{0, 617, 999} {
			inBubble(t, fmt.Sprint(keys, " keys, offset ", bad), func(t *testing.T) {
				h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 3})}, rejecting(bad, errDeclined))
				h.produce(0, 1000, keys)
				synctest.Sleep(5 * time.Second)
				h.requireFinished()
				assert.Equal(t, []position{{0, bad}}, h.dead())
				calls := h.called()
				assert.LessOrEqual(t, len(calls), 25)
				var alone []int
				newest := map[int64]int64{}
				for _, call := range calls {
					if !slices.Contains(call.messages, position{0, bad}) {
						for _, p := range call.messages {
							require.Greater(t, p.offset+1, newest[p.offset%int64(keys)], "repeated or out of order")
							newest[p.offset%int64(keys)] = p.offset + 1
						}
					} else if len(call.messages) == 1 {
						alone = append(alone, call.attempt)
					}
				}
				assert.Equal(t, []int{1, 2, 3}, alone)
			})
		}
	}
}

func TestPermanentForABatchDeadLettersOnlyTheBadMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxOutage: time.Hour})}, rejecting(5, Permanent(errDeclined)))
		h.produce(0, 1000, 1)
		synctest.Sleep(time.Second)
		h.requireFinished()
		assert.Equal(t, []position{{0, 5}}, h.dead())
	})
}

func TestBadMessageThatBlocksEveryKeyOfABatchIsNotAnOutage(t *testing.T) {
	for _, keys := range []int{1, 100} {
		inBubble(t, fmt.Sprint(keys, " keys"), func(t *testing.T) {
			h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 1, MaxOutage: time.Hour})}, rejecting(617, errDeclined))
			h.produce(0, 1000, keys)
			synctest.Sleep(30 * time.Second)
			assert.EqualValues(t, 617, h.claims[0].Buffer.Position())
			assert.Less(t, len(h.called()), 60)
			for range 5 { // as in Run, a message is taken to be bad only while others succeed
				h.produce(0, 1, 5000)
				synctest.Sleep(2 * time.Second)
			}
			h.requireFinished()
			assert.Equal(t, []position{{0, 617}}, h.dead())
		})
	}
}

func TestOutageSplitsNoBatchAndMakesNoDeadLetter(t *testing.T) {
	for name, err := range map[string]error{
		"MaxOutage": errDeclined, "Unavailable": Delay(errDeclined, 2*time.Second, true), "RetryAfter": Delay(errDeclined, 5*time.Second, false),
	} {
		inBubble(t, name, func(t *testing.T) {
			o := Options{MaxAttempts: 1}
			if err == errDeclined {
				o.MaxOutage = time.Hour
			}
			back := time.Now().Add(2 * time.Minute)
			h := startBatches(t, batchSetup{Config: withOptions(o), Size: 100}, func(context.Context, []*message) error {
				if time.Now().Before(back) {
					return err
				}
				return nil
			})
			h.produce(0, 400, 400)
			synctest.Sleep(2*time.Minute - 1)
			assert.Less(t, len(h.called()), 110)
			assert.Subset(t, []int{100, 1}, h.sizes(), "expected only whole batches, and single messages that probe for the end of the outage")
			troubles := h.runner.Troubles(h.runner.config.Clock.Mono())
			require.Len(t, troubles, 1)
			assert.ErrorIs(t, troubles[0].Err(), errDeclined)
			during := len(h.called())
			synctest.Sleep(6 * time.Second)
			h.requireFinished()
			assert.Empty(t, h.dead())
			assert.LessOrEqual(t, len(h.called())-during, 8, "the batches are still whole")
		})
	}
}

func TestTheBatchesOfALostPartitionDoNotDelayTheEndOfAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var back atomic.Bool
		h := startBatches(t, batchSetup{partitions: 2, Config: withOptions(Options{MaxOutage: time.Hour}), Size: 10},
			func(context.Context, []*message) error {
				if back.Load() {
					return nil
				}
				return errDeclined
			})
		h.produce(0, 10, 10)
		synctest.Sleep(5 * time.Second)
		h.produce(1, 500, 500)
		synctest.Sleep(time.Second)
		h.lose(1)
		back.Store(true)
		synctest.Sleep(3 * time.Second)
		assert.EqualValues(t, 10, h.claims[0].Buffer.Position())
	})
}

func TestOutageStopsTheSplittingOfAFailedBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 1, MaxOutage: time.Hour})}, func(context.Context, []*message) error {
			if calls.Add(1) == 1 {
				return Permanent(errDeclined)
			}
			return errDeclined
		})
		h.produce(0, 1000, 1000)
		synctest.Sleep(10 * time.Second)
		assert.Subset(t, []int{1000, 500, 250, 1}, h.sizes())
		assert.Less(t, len(h.called()), 20)
	})
}

func TestBatchErrorsRedeliverLaterMessagesOfAFailedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 2})}, failingEach(func(_ context.Context, offset int64) error {
			if offset == 2 {
				return errDeclined
			}
			return nil
		}))
		h.produceKeys(0, "a", "b", "a", "b", "a", "", "a")
		synctest.Sleep(2 * time.Second)
		h.requireFinished()
		assert.Equal(t, []string{"[0 1 2 3 4 5 6]", "[2]", "[4 6]"}, h.offsets())
		assert.Equal(t, []position{{0, 2}}, h.dead())
		stats := h.runner.Stats()
		assert.Equal(t, []int64{6, 3, 1}, []int64{stats.Handled, stats.Retried, stats.DeadLettered})
	})
}

func TestBatchErrorsRetryTheirMessagesTogetherAndCountAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 3})}, failingEach(func(context.Context, int64) error { return errDeclined }))
		h.produce(0, 12, 12)
		synctest.Sleep(5 * time.Second)
		h.requireFinished()
		assert.Equal(t, []int{12, 12, 12}, h.sizes())
		assert.Equal(t, 3, h.called()[2].attempt)
		assert.Len(t, h.dead(), 12)
	})
}

func TestBatchErrorsCountAnAttemptOnlyForTheFirstFailedMessageOfAKey(t *testing.T) {
	for _, maxOutage := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			config := withOptions(Options{MaxAttempts: 3, MaxOutage: maxOutage})
			h := startBatches(t, batchSetup{Config: config}, failingEach(func(context.Context, int64) error { return errDeclined }))
			h.produceKeys(0, "a", "a")
			synctest.Sleep(time.Minute)
			h.requireFinished()
			assert.Equal(t, []position{{0, 0}, {0, 1}}, h.dead())
			calls := h.called()
			i := slices.IndexFunc(calls, func(c batchCall) bool { return c.messages[0].offset == 1 })
			require.Positive(t, i, "the second message is tried once the first is gone")
			assert.Equal(t, []int{1, 3}, []int{calls[i].attempt, calls[len(calls)-1].attempt})
		})
	}
}

func TestBatchErrorsHonourPermanentEvenIfTheKeyHasAnEarlierFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{}, failingEach(func(ctx context.Context, offset int64) error {
			if offset == 1 {
				return Permanent(errDeclined)
			} else if Attempt(ctx) == 1 {
				return errDeclined
			}
			return nil
		}))
		h.produceKeys(0, "a", "a")
		synctest.Sleep(time.Minute)
		h.requireFinished()
		assert.Equal(t, []string{"[0 1]", "[0]"}, h.offsets())
		assert.Equal(t, []position{{0, 1}}, h.dead())
	})
}

func TestBatchErrorsHonourRetryAfterEvenIfTheKeyHasAnEarlierFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 1}), Size: 3}, failingEach(func(_ context.Context, offset int64) error {
			if offset < 2 && time.Since(began) < time.Second {
				return Delay(errDeclined, time.Duration(1+9*offset)*time.Second, false)
			}
			return nil
		}))
		h.produceKeys(0, "a", "a", "b")
		synctest.Sleep(10*time.Second - 1)
		assert.Equal(t, []string{"[0 1 2]", "[0]"}, h.offsets())
		synctest.Sleep(1)
		h.requireFinished()
		assert.Empty(t, h.dead())
	})
}

func TestOutageReportedThroughBatchErrorsMakesNoDeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 2, MaxOutage: time.Hour})}, failingEach(func(_ context.Context, offset int64) error {
			if offset%50 != 0 && time.Since(began) < time.Minute { // a few need no dependency
				return errDeclined
			}
			return nil
		}))
		for range 5 {
			h.produce(0, 1000, 10_000)
			synctest.Sleep(time.Second)
		}
		synctest.Sleep(2 * time.Minute)
		h.requireFinished()
		assert.Empty(t, h.dead())
	})
}

// One partition of 12 does not need the dependency, which is down for a minute.
func TestAFewBatchesThatNeedNoDependencyDoNotEndAnOutage(t *testing.T) {
	for _, result := range []string{"an error", "BatchErrors"} {
		inBubble(t, result, func(t *testing.T) {
			const partitions = 12
			back := time.Now().Add(time.Minute)
			setup := batchSetup{
				partitions: partitions, quiet: true, Config: withOptions(Options{MaxAttempts: 5, MaxOutage: 5 * time.Minute}),
				ByPartition: true,
			}
			h := startBatches(t, setup, func(ctx context.Context, ms []*message) error {
				switch time.Sleep(5 * time.Millisecond); {
				case ms[0].Partition == 0 || time.Now().After(back):
					return nil
				case result == "BatchErrors":
					return failingEach(func(context.Context, int64) error { return errDeclined })(ctx, ms)
				}
				return errDeclined
			})
			for range 30 {
				for id := range partitions {
					h.produce(id, 12, 1000)
				}
				time.Sleep(2 * time.Second)
			}
			synctest.Sleep(time.Minute)
			h.requireFinished()
			assert.Zero(t, len(h.dead()), "expected no dead letters")
		})
	}
}

func TestLaterMessagesOfAFailedKeyDoNotCountAsSuccessesInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := time.Now().Add(time.Minute)
		setup := batchSetup{Config: withOptions(Options{MaxAttempts: 2, MaxOutage: time.Hour})}
		h := startBatches(t, setup, func(_ context.Context, ms []*message) error {
			time.Sleep(10 * time.Millisecond)
			failed, held := failures{}, map[string]bool{}
			for _, m := range ms {
				if key := string(m.Key); !held[key] && time.Now().Before(back) {
					failed[m], held[key] = errDeclined, true
				}
			}
			return failed
		})
		for i := range 10 {
			key := strconv.Itoa(i)
			h.produceKeys(0, key, key, key)
			synctest.Sleep(2 * time.Second)
		}
		synctest.Sleep(2 * time.Minute)
		assert.Empty(t, h.dead())
		h.requireFinished()
	})
}

// There are many contexts to cancel, so some handlers return while the shutdown is still cancelling the others.
func TestBatchesCancelledByAShutdownCountNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 500
		setup := batchSetup{
			partitions: partitions, Size: 1, Config: withOptions(Options{MaxAttempts: 1, Concurrency: partitions}),
		}
		h := startBatches(t, setup, func(ctx context.Context, _ []*message) error {
			<-ctx.Done()
			return ctx.Err()
		})
		for id := range partitions {
			h.produce(id, 1, 1)
		}
		synctest.Sleep(time.Minute)
		require.Len(t, h.called(), partitions)
		h.runner.cancel(errDeclined)
		synctest.Sleep(0)
		assert.Empty(t, h.dead())
	})
}

func TestInterruptedBatchCountsNoFailure(t *testing.T) {
	for name, c := range map[string]struct {
		interrupt func(*batchHost)
		cause     error
		again     int
	}{
		"lost partition": {func(h *batchHost) { h.lose(1) }, errDeclined, 4},
		"skip":           {func(h *batchHost) { h.skip(1, 1) }, sentinel.ErrSkipped, 7},
		"lease":          {func(h *batchHost) { h.expireIn(0); synctest.Sleep(2 * time.Second); h.expireIn(time.Hour) }, sentinel.ErrSuspended, 8},
	} {
		for _, result := range []string{"nil", "an error", "BatchErrors"} {
			inBubble(t, name+", returns "+result, func(t *testing.T) {
				var calls atomic.Int64
				setup := batchSetup{partitions: 2, Config: withOptions(Options{MaxAttempts: 1, CancelOnLeaseExpiry: true})}
				h := startBatches(t, setup, func(ctx context.Context, ms []*message) error {
					if calls.Add(1) > 1 {
						assert.Equal(t, 1, Attempt(ctx))
						return ctx.Err()
					}
					<-ctx.Done()
					assert.ErrorIs(t, context.Cause(ctx), c.cause)
					time.Sleep(time.Nanosecond) // a skip also stops the partition's delivery for a moment, which would split the batch
					switch result {
					case "nil":
						return nil
					case "BatchErrors":
						return failingEach(func(context.Context, int64) error { return ctx.Err() })(ctx, ms)
					}
					return Permanent(ctx.Err())
				})
				h.produce(0, 4, 2)
				h.produce(1, 4, 1)
				synctest.Sleep(time.Second)
				c.interrupt(h)
				synctest.Sleep(time.Nanosecond)
				want := []int{8, c.again}
				if result == "nil" {
					want = want[:1]
				}
				assert.Equal(t, want, h.sizes())
				assert.EqualValues(t, 4, h.claims[0].Buffer.Position())
				assert.Empty(t, h.dead())
				assert.Empty(t, h.logged())
			})
		}
	}
}

// A handler may leave out the later messages of a key that it reports as failed.
func TestSkipOfAFailedMessageRedeliversTheRestOfItsKeyInTheBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{MaxAttempts: 1})}, func(ctx context.Context, ms []*message) error {
			if ms[0].Offset != 0 {
				assert.Equal(t, 1, Attempt(ctx))
				return nil
			}
			<-ctx.Done()
			return failures{ms[2]: ctx.Err()}
		})
		h.produceKeys(0, "a", "b", "a", "b", "a", "a")
		synctest.Sleep(time.Second)
		h.skip(0, 2)
		synctest.Sleep(0)
		assert.Equal(t, []string{"[0 1 2 3 4 5]", "[4 5]"}, h.offsets())
		assert.Empty(t, h.dead())
		h.requireFinished()
	})
}

func TestHungBatchBlocksItsKeysUntilAllItsMessagesAreSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Config: withOptions(Options{Concurrency: 1}), Size: 2}, func(_ context.Context, ms []*message) error {
			if ms[0].Offset == 0 {
				time.Sleep(time.Hour)
				return errDeclined
			}
			return nil
		})
		h.produce(0, 4, 1)
		synctest.Sleep(0)
		h.skip(0, 1)
		synctest.Sleep(time.Minute)
		assert.Equal(t, []string{"[0 1]"}, h.offsets())
		h.skip(0, 0)
		synctest.Sleep(time.Minute)
		assert.Equal(t, []string{"[0 1]", "[2 3]"}, h.offsets())
		synctest.Sleep(time.Hour)
		h.requireFinished()
	})
}

func TestTimeoutFailsABatchAndItsContextEndsWithTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last atomic.Pointer[context.Context]
		h := startBatches(t, batchSetup{Config: withOptions(Options{Timeout: time.Minute})}, func(ctx context.Context, ms []*message) error {
			if last.Store(&ctx); len(ms) > 2 {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		h.produce(0, 4, 4)
		synctest.Sleep(61 * time.Second)
		assert.Equal(t, []int{4, 2, 2}, h.sizes())
		assert.ErrorIs(t, (*last.Load()).Err(), context.Canceled)
		h.requireFinished()
	})
}

func TestLogRedactsEveryMessageOfAFailedBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{}, func(_ context.Context, ms []*message) error {
			if len(ms) > 1 {
				return fmt.Errorf("duplicate key %s", ms[1].Key)
			}
			return nil
		})
		h.produceKeys(0, "first", "secret")
		synctest.Sleep(time.Second)
		assert.Equal(t, "t/0: offset 0 failed, retrying its batch of 2 messages, in which any may be at fault: duplicate key [redacted]",
			strings.Join(h.logged(), "\n"))
	})
}

type brokenError struct{ cause error }

func (e *brokenError) Error() string { return e.cause.Error() }
func (e *brokenError) Unwrap() error { return e.cause }

func TestBatchHandlerErrorAppliesPerMessageOnlyIfItIsAValidBatchErrors(t *testing.T) {
	a, b := new(message), new(message)
	one := failures{b: errDeclined}
	wrap := func(err error) error { return fmt.Errorf("insert: %w", err) }
	for name, c := range map[string]struct {
		err  error
		want string
	}{
		"direct":               {one, "[ok failed]"},
		"wrapped":              {wrap(wrap(one)), "[ok failed]"},
		"joined with nil":      {errors.Join(one, nil), "[ok failed]"},
		"nil value":            {failures{a: nil, b: Permanent(errDeclined)}, "[ok permanent]"},
		"in Permanent":         {Permanent(failures{a: Delay(errDeclined, 1, false), b: errDeclined}), "[delayed permanent]"},
		"in RetryAfter":        {Delay(one, 1, false), "[ok delayed]"},
		"empty":                {failures{}, "success"},
		"nil map":              {failures(nil), "success"},
		"only nil values":      {failures{a: nil}, "success"},
		"empty and wrapped":    {wrap(failures{}), "whole"},
		"nil values, wrapped":  {wrap(failures{a: nil}), "whole"},
		"joined":               {wrap(errors.Join(one, errDeclined)), "whole"},
		"joined by Errorf":     {fmt.Errorf("%w, %w", errDeclined, failures{}), "whole"},
		"foreign":              {failures{a: errDeclined, new(message): errDeclined}, "whole"},
		"nil message":          {failures{nil: errDeclined}, "whole"},
		"panic":                {newPanicError(one), "whole"},
		"other":                {errDeclined, "whole"},
		"nil pointer in error": {(*brokenError)(nil), "whole"},
	} {
		result := classify(c.err, []*message{a, b}, asFailures)
		var each []string
		for _, e := range result.named {
			switch {
			case e == nil:
				each = append(each, "ok")
			case e.permanent:
				each = append(each, "permanent")
			case e.delay != nil:
				each = append(each, "delayed")
			default:
				each = append(each, "failed")
			}
		}
		got := fmt.Sprint(each)
		if result.succeeded() {
			got = "success"
		} else if result.whole != nil {
			got = "whole"
		}
		assert.Equal(t, c.want, got, name)
	}
}

func TestBatchSplitDividesAKeyOnlyIfThereIsNoOtherKey(t *testing.T) {
	for items, want := range map[string]string{"aaaaa": "aa aaa", "abab": "aa bb", "bacada": "aaa bcd", "----": "-- --", "a-": "a -"} {
		halves := halve([]byte(items), func(key byte) (byte, bool) { return key, key != '-' })
		assert.Equal(t, want, fmt.Sprintf("%s %s", halves[0], halves[1]))
	}
}

func TestMessageIsRestoredWithEveryFieldFromTheBackupOfItsBatch(t *testing.T) {
	h := newHost(t, Config[message]{})
	records := []record{
		{Key: []byte("k"), Value: []byte{}, Timestamp: time.UnixMilli(5), Headers: []*sarama.RecordHeader{{Key: []byte("h")}, {Key: []byte{}, Value: []byte("v")}}},
		{Value: []byte("value")},
		{Key: []byte{}, Headers: []*sarama.RecordHeader{{Key: []byte("other"), Value: []byte{}}}},
	}
	var b batchBackup
	for i := range records {
		b.add(&records[i])
	}
	for i, want := range records {
		j := job[message]{source: &source[message]{partition: &h.partition}, offset: int64(i)}
		j.restore(&b, i)
		want.Topic, want.Offset = "t", int64(i)
		assert.Equal(t, want, *j.record)
	}
}
