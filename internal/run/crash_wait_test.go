package run

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestCrashSuspectSearchContinuesWhileAMessageWaitsBehindARetry(t *testing.T) {
	for _, firstCall := range []time.Duration{0, 15 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			g := groupWithSuspects()
			h := g.start(t, Config[message]{
				MaxCrashes: 2, MaxAttempts: 40,
				Handler: func(ctx context.Context, m *message) error {
					if m.Offset == 0 {
						if Attempt(ctx) == 1 {
							time.Sleep(firstCall)
						}
						return errDeclined
					}
					time.Sleep(time.Second)
					r, _ := g.status()
					assert.True(t, r.Running.From <= 1 && 1 < r.Running.To, "a crash now would leave no suspect")
					return nil
				},
				OnDeadLetter: func(context.Context, *message, error) error { return nil },
			})
			h.keys = 1
			h.add(2)
			time.Sleep(2 * time.Minute)
			assert.EqualValues(t, 2, h.position())
			r, _ := g.status()
			assert.Zero(t, r, "the crash search must have ended")
		})
	}
}

func TestLaterRetriesDoNotProlongTheCrashSuspectSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		h := g.start(t, Config[message]{MaxCrashes: 2, Handler: func(ctx context.Context, _ *message) error {
			if Attempt(ctx) < 5 {
				return errDeclined
			}
			return nil
		}})
		for range 60 {
			h.add(1)
			time.Sleep(time.Second)
		}
		r, _ := g.status()
		assert.Zero(t, r)
	})
}

func TestCrashSuspectIsNotRecordedWhileALimitDelaysItsCall(t *testing.T) {
	for name, rate := range map[string]float64{"Unavailable": 0, "RateLimit": 0.5} {
		synctest.Test(t, func(t *testing.T) {
			g := groupWithSuspects()
			var started [30]atomic.Bool
			h := g.start(t, Config[message]{MaxCrashes: 2, RateLimit: rate, Handler: func(_ context.Context, m *message) error {
				if again := started[m.Offset].Swap(true); m.Offset == 19 && !again && rate == 0 {
					time.Sleep(50 * time.Millisecond)
					return Delay(errDeclined, 30*time.Second, true)
				}
				return nil
			}})
			h.add(len(started))
			var exposed time.Duration
			for range 10_000 {
				time.Sleep(10 * time.Millisecond)
				if r, _ := g.status(); r.Alone && !started[r.Offset].Load() {
					exposed += 10 * time.Millisecond
				}
			}
			assert.Less(t, exposed, 200*time.Millisecond, name)
			assert.EqualValues(t, len(started), h.position(), name)
		})
	}
}

func TestCrashSuspectsStillRunAloneAfterAPause(t *testing.T) {
	for _, pause := range []string{"Unavailable in another partition", "by an operator"} {
		inBubble(t, pause, func(t *testing.T) {
			g := groupWithSuspects()
			var down atomic.Bool
			var alone atomic.Int64
			setup := batchSetup{partitions: 2, Coordination: g, MaxCrashes: 2}
			h := startEmitting(t, emitSetup{batchSetup: setup}, func(_ *emitHost, _ context.Context, m *message) error {
				if m.Partition == 1 && down.Swap(false) {
					return Delay(errDeclined, 30*time.Second, true)
				}
				if r, _ := g.status(); m.Partition == 0 && r.Alone && r.Offset == m.Offset {
					alone.Add(1)
				}
				time.Sleep(100 * time.Millisecond)
				return nil
			})
			g.mu.Lock()
			h.claims[0].InheritCrashes(g.epoch, &g.state)
			g.mu.Unlock()
			h.produce(0, 30, 1)
			synctest.Sleep(time.Second)
			if pause == "by an operator" {
				h.claims[0].gateClosed.Store(true)
				synctest.Sleep(30 * time.Second)
				h.claims[0].reopen()
			} else {
				down.Store(true)
				h.produce(1, 1, 1)
			}
			synctest.Sleep(time.Minute)
			h.requireFinished()
			assert.EqualValues(t, 10, alone.Load(), "wrong number of suspects that ran alone")
			r, _ := g.status()
			assert.Zero(t, r, "the crash search must have ended")
		})
	}
}
