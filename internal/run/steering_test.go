package run

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/run/turns"
)

// fakeSteerer returns the limits that the test stores. A Steerer is how "marshal forward" adapts the
// limits of Run to its HTTP service.
type fakeSteerer struct{ limits atomic.Pointer[Limits] }

func (s *fakeSteerer) Limits() Limits { return *s.limits.Load() }
func (s *fakeSteerer) Review()        {}

type companyNote turns.Company

func (n companyNote) Company() turns.Company { return turns.Company(n) }

// startSteered is like startHost, but sets the limits through a Steerer, as "marshal forward" does. It
// allows 8 calls at once, of which at most 2 may be retries that have a concurrency limit of their own
// (turns.Few).
func startSteered(t *testing.T, handler func(context.Context, *message) error) (*fakeHost, *fakeSteerer) {
	h, s := newHost(t, Config[message]{Handler: handler}), new(fakeSteerer)
	s.limits.Store(&Limits{Concurrency: 8})
	h.runner.startSteering(WithSteering(t.Context(), Steering{Steerer: s, Few: 2}))
	var wg sync.WaitGroup
	wg.Go(func() { _ = h.runner.Run() })
	t.Cleanup(wg.Wait)
	return h, s
}

// takesASecondWith returns a handler whose calls take a second. It postpones each of the first four
// messages once, with a note that says which calls may run beside its retry.
func takesASecondWith(t *testing.T, company turns.Company, noted *atomic.Int64) func(context.Context, *message) error {
	return func(ctx context.Context, m *message) error {
		if note := NoteOf(ctx); note != nil {
			assert.Equal(t, company, note.Company())
			noted.Add(1)
		} else if m.Offset < 4 {
			return WithNote(Postpone(100*time.Millisecond), companyNote(company))
		}
		select {
		case <-time.After(time.Second):
		case <-t.Context().Done():
		}
		return nil
	}
}

func TestForwardersAdaptiveLimitsApplyPerWorkerAndNotPerGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := startSteered(t, takesASecondWith(t, turns.Any, new(atomic.Int64)))
		h.partitions.Store(100)
		h.add(1000)
		for _, c := range []struct {
			Limits
			perSecond int64
		}{{Limits{Concurrency: 20}, 20}, {Limits{Concurrency: 3}, 3}, {Limits{Concurrency: 20, PerSecond: 5}, 5}, {Limits{Concurrency: 20}, 20}} {
			s.limits.Store(&c.Limits)
			synctest.Sleep(3500 * time.Millisecond)
			before := h.runner.Stats().Handled
			synctest.Sleep(4 * time.Second)
			assert.InDelta(t, 4*c.perSecond, h.runner.Stats().Handled-before, 1)
		}
	})
}

// With a Steerer, the handler can isolate a retry, so that it runs alone or beside only a few others of its kind.
func TestRetriesThatWaitToRunInIsolationDoNotCountAsRunningCalls(t *testing.T) {
	for company, want := range map[turns.Company][]int{turns.Few: {4, 2, 0}, turns.Alone: {2, 1, 1, 1, 1, 0}} {
		synctest.Test(t, func(t *testing.T) {
			h, _ := startSteered(t, takesASecondWith(t, company, new(atomic.Int64)))
			h.add(6)
			var calls []int
			for synctest.Sleep(500 * time.Millisecond); len(calls) < len(want); synctest.Sleep(time.Second) {
				calls = append(calls, h.runner.InFlight(&h.partition).Calls)
			}
			assert.Equal(t, want, calls)
			assert.EqualValues(t, 6, h.position())
			assert.Empty(t, h.logged())
		})
	}
}

func TestIsolatedRetryDoesNotStartWithoutTheLeaseOrAfterASkip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var noted atomic.Int64
		h, _ := startSteered(t, takesASecondWith(t, turns.Alone, &noted))
		h.add(6)
		h.expireIn(1500 * time.Millisecond)
		synctest.Sleep(500 * time.Millisecond)
		for offset := range int64(2) {
			h.runner.Skip(&h.partition, offset)
		}
		synctest.Sleep(time.Minute)
		assert.EqualValues(t, 1, noted.Load())
		h.expireIn(time.Hour)
		synctest.Sleep(time.Minute)
		assert.EqualValues(t, 2, noted.Load())
	})
}

// "marshal forward" makes these calls to test whether its service works. Like other calls, they need a valid lease.
func TestCallsThatProbeTheHTTPServiceOvertakeOlderMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		probed := make(chan int64, 1000)
		h, s := startSteered(t, func(ctx context.Context, m *message) error {
			assert.True(t, IsProbe(ctx))
			probed <- m.Offset
			time.Sleep(time.Second)
			return nil
		})
		s.limits.Store(&Limits{Probes: 1, Position: 1})
		synctest.Sleep(1500 * time.Millisecond)
		h.add(1000)
		h.expireIn(1500 * time.Millisecond)
		synctest.Sleep(100 * time.Millisecond)
		s.limits.Store(&Limits{Probes: 1, Position: 0.5})
		synctest.Sleep(time.Minute)
		if assert.Len(t, probed, 2) {
			assert.EqualValues(t, 999, <-probed)
			assert.InDelta(t, 499, <-probed, 8, "the queue chooses among every eighth of these messages")
		}
	})
}
