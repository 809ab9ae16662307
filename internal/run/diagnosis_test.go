package run

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// trickle adds ten messages every 100 ms.
func (h *fakeHost) trickle(d time.Duration) {
	for range d / (100 * time.Millisecond) {
		h.add(10)
		time.Sleep(100 * time.Millisecond)
	}
	synctest.Wait()
}

func (h *fakeHost) cause() extension.Cause {
	troubles := h.runner.Troubles(h.runner.config.Clock.Mono())
	require.Len(h.t, troubles, 1)
	c, _ := troubles[0].Condition()
	return c.Cause
}

func (h *fakeHost) findings() (all []extension.Condition) {
	letters, waits := h.runner.Findings(h.runner.config.Clock.Mono())
	for _, f := range append(letters, waits...) {
		all = append(all, f.Condition)
	}
	return all
}

// failing returns a handler that fails for the given percentage of offsets.
func failing(percent *atomic.Int64) func(context.Context, *message) error {
	return func(_ context.Context, m *message) error {
		if m.Offset*37%100 < percent.Load() {
			return errDeclined
		}
		return nil
	}
}

func TestOnlyNearTotalFailureLooksLikeAnOutage(t *testing.T) {
	for share, want := range map[int64]extension.Cause{1: extension.CauseNone, 50: extension.CauseNone, 95: extension.CauseOutage, 100: extension.CauseOutage} {
		synctest.Test(t, func(t *testing.T) {
			var percent atomic.Int64
			percent.Store(share)
			h := startHost(t, Config[message]{RetryBackoffMin: time.Minute, RetryBackoffMax: time.Minute, Handler: failing(&percent)})
			h.trickle(5 * time.Second)
			assert.Equal(t, want, h.cause(), "%d%%", share)

			percent.Store(0)
			h.trickle(5 * time.Second)
			assert.Equal(t, want, h.cause(), "%d%%, while the messages wait for their retries", share)
		})
	}
}

func TestHighRateOfDeadLettersIsReported(t *testing.T) {
	for _, share := range []int64{1, 30, 100} {
		synctest.Test(t, func(t *testing.T) {
			var percent atomic.Int64
			percent.Store(share)
			h := startHost(t, Config[message]{
				MaxAttempts: 1, Handler: failing(&percent), OnDeadLetter: func(context.Context, *message, error) error { return nil },
			})
			h.trickle(10 * time.Second)
			found := h.findings()
			if share == 1 {
				assert.Empty(t, found)
				return
			}
			require.Len(t, found, 1)
			assert.InEpsilon(t, share*3600, found[0].PerHour, 0.05)
			assert.InDelta(t, share, found[0].Percent, 2)
			assert.Equal(t, extension.CauseCallback, found[0].Cause)
			if share == 30 {
				percent.Store(0)
				h.trickle(2 * time.Second)
			} else {
				time.Sleep(letterWindow + time.Second)
			}
			assert.Empty(t, h.findings())
		})
	}
}

func TestHotKeyIsReportedOnlyWhileConcurrencyIsUnused(t *testing.T) {
	for _, c := range []struct {
		keys        int64
		concurrency int
		percent     int
	}{{1, 8, 100}, {2, 8, 50}, {1, 1, 0}, {1000, 8, 0}} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, Config[message]{Concurrency: c.concurrency, Handler: func(context.Context, *message) error {
				time.Sleep(100 * time.Millisecond)
				return nil
			}})
			h.keys = c.keys
			h.add(2000)
			time.Sleep(hotKeyAge + 50*time.Millisecond)
			found := h.findings()
			if c.percent == 0 {
				assert.Empty(t, found, "%+v", c)
				return
			}
			require.Len(t, found, 1)
			assert.InDelta(t, c.percent, found[0].Percent, 25)
			time.Sleep(time.Second)
			assert.Equal(t, found[0].Offset, h.findings()[0].Offset)
		})
	}
}

func TestHistogramBucketIncludesItsUpperLimit(t *testing.T) {
	var h Histogram
	for _, d := range []time.Duration{-1, 0, BucketLimit(0), BucketLimit(0) + 1, BucketLimit(3), BucketLimit(3) + 1} {
		h.add(d)
	}
	assert.Equal(t, Histogram{3, 1, 0, 1, 1}, h)
}

func TestDeadLettersAreReportedBeforeTheirTransactionEnds(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.transactions = true
		h := startEmitting(t, s, func(*emitHost, context.Context, *message) error { return Permanent(errDeclined) })
		h.produce(0, 10, 10)
		synctest.Sleep(time.Second)
		require.Len(t, h.take(), 10)
		var found []extension.Condition
		require.NotPanics(t, func() { found = h.findings() })
		require.Len(t, found, 1)
		assert.Equal(t, 100, found[0].Percent)
	})
}

func TestFailedBatchIsReportedAsABatchAndNotAsOneBadMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{}, func(ctx context.Context, _ []*message) error {
			select {
			case <-time.After(5 * time.Second):
			case <-ctx.Done():
			}
			return errDeclined
		})
		h.produce(0, 100, 100)
		synctest.Sleep(5 * time.Second)
		assert.True(t, h.runner.InFlight(&h.claims[0].Partition).Batch)
		synctest.Sleep(4 * time.Second)
		troubles := h.runner.Troubles(h.runner.config.Clock.Mono())
		require.Len(t, troubles, 1)
		c, _ := troubles[0].Condition()
		assert.True(t, c.Batch)
	})
}

func TestLongWaitForABatchToFillIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startBatches(t, batchSetup{Wait: time.Hour}, succeed)
		h.produce(0, 20, 1) // 20 messages with one key, which must not be reported as a hot key
		synctest.Sleep(time.Minute)
		require.Len(t, h.findings(), 1)
		assert.Equal(t, extension.CauseGathering, h.findings()[0].Cause)
		synctest.Sleep(time.Hour)
		assert.Empty(t, h.findings())
	})
}

func TestOutputsThatStayUnwrittenAreReported(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.transactions = true
		h := startEmitting(t, s, emitOffset)
		h.produce(0, 10, 10)
		synctest.Sleep(time.Second)
		assert.Empty(t, h.troubles())
		synctest.Sleep(time.Minute)
		require.Len(t, h.troubles(), 1)
		c, _ := h.troubles()[0].Condition()
		assert.Equal(t, extension.CauseOutput, c.Cause)
		h.finish(h.take()...)
		assert.Empty(t, h.troubles())
	})
}

func TestAFullCheckpointDoesNotHideAHungCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startEmitting(t, emitSetup{transactions: true}, func(h *emitHost, ctx context.Context, m *message) error {
			if m.Offset == 0 {
				<-ctx.Done()
			}
			return emitOffset(h, ctx, m)
		})
		h.produce(0, 2, 2)
		synctest.Sleep(time.Second)
		h.settle(output.Again, output.ErrNoRoom, h.expect(1)...)
		synctest.Sleep(5 * time.Second)
		assert.Empty(t, h.troubles())
	})
}

func TestReportOfARetryMentionsRecentDeadLettersWithTheSameError(t *testing.T) {
	for last, want := range map[string]int{"status 400": 20, "status 503": 0} {
		inBothModes(t, func(t *testing.T, s emitSetup) {
			s.MaxOutage, s.Size = time.Hour, 1
			h := startEmitting(t, s, func(_ *emitHost, _ context.Context, m *message) error {
				if m.Offset < 20 {
					return Permanent(fmt.Errorf("order %d of %s: status 400", m.Offset, m.Key))
				}
				return fmt.Errorf("order %d of %s: %s", m.Offset, m.Key, last)
			})
			h.produceKeys(0, slices.Repeat([]string{"alice", "carol"}, 10)...)
			synctest.Sleep(10 * time.Minute)
			h.produceKeys(0, "dave")
			synctest.Sleep(10 * time.Minute)
			trouble := h.troubles()[0]
			c, _ := trouble.Condition()
			assert.Equal(t, want, c.Letters)
			for _, text := range []string{trouble.Err().Error(), h.logged()[len(h.logged())-1]} {
				assert.Equal(t, want > 0, strings.Contains(text, "20 recent dead letters had the same error"), text)
			}
		})
	}
}
