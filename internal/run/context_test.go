package run

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/sentinel"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

func TestHandlerContextEndsWhenTheCallReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var kept []context.Context
		h := startHost(t, Config[message]{Handler: func(ctx context.Context, m *message) error {
			assert.NoError(t, ctx.Err())
			if len(kept) > 0 {
				assert.Error(t, kept[len(kept)-1].Err())
			}
			if m.Offset%2 == 0 { // as database/sql does
				var cancel context.CancelFunc
				ctx, cancel = context.WithCancel(ctx)
				t.Cleanup(cancel)
			}
			if kept = append(kept, ctx); m.Offset == 7 && Attempt(ctx) == 1 {
				panic("boom")
			}
			return nil
		}})
		h.add(3000)
		synctest.Sleep(time.Minute)
		assert.Len(t, kept, 3001)
		for _, ctx := range kept {
			require.Error(t, ctx.Err())
			<-ctx.Done()
			assert.Equal(t, context.Canceled, context.Cause(ctx))
		}
	})
}

func TestCallContextFollowsItsScope(t *testing.T) {
	c := &callContext{scope: newScope(WithAttempt(t.Context(), 3), clock.New())}
	assert.Equal(t, 3, Attempt(c))
	assert.NoError(t, c.Err())
	assert.Nil(t, c.state.Load(), "neither Attempt nor Err may allocate a real context")
	c.cancel(errDeclined)
	assert.Equal(t, context.Canceled, c.Err())
	assert.Equal(t, errDeclined, context.Cause(c))
	c.end()
	assert.Equal(t, errDeclined, context.Cause(c))
	assert.Equal(t, 3, Attempt(context.WithoutCancel(c)))
	assert.NoError(t, context.Cause(context.WithoutCancel(c)))
}

func TestCallContextEndMayRaceWithItsFirstUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 1000 {
			c := &callContext{scope: newScope(t.Context(), clock.New())}
			var wg sync.WaitGroup
			wg.Go(func() { <-c.Done() })
			wg.Go(func() { <-c.Done() })
			wg.Go(c.end)
			wg.Wait()
			assert.Equal(t, context.Canceled, c.Err())
		}
	})
}

// orders returns every order of the events.
func orders(events ...string) (all [][]string) {
	if len(events) == 0 {
		return [][]string{nil}
	}
	for i, last := range events {
		for _, order := range orders(slices.Delete(slices.Clone(events), i, i+1)...) {
			all = append(all, append(order, last))
		}
	}
	return all
}

// contextState is all that an application can learn about the end of a context.
type contextState struct {
	deadline          time.Time
	hasDeadline, done bool
	err, cause        error
}

func stateOf(ctx context.Context) (s contextState) {
	s.err, s.cause = ctx.Err(), context.Cause(ctx)
	s.deadline, s.hasDeadline = ctx.Deadline()
	select {
	case <-ctx.Done():
		s.done = true
	default:
	}
	return s
}

func TestCallContextBehavesLikeTheStandardOneWheneverItIsFirstUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, timeout := range []time.Duration{0, time.Second, math.MaxInt64 / 2} {
			for _, order := range orders("use", "derive", "wait", "cancel", "return") {
				r := &Runner[message]{ctx: t.Context(), config: Config[message]{Clock: clock.New()}}
				c := new(call[message])
				r.prepare(c, callHandler, false, 0)
				want, cancel := context.WithCancelCause(t.Context())
				end := func() { cancel(nil) }
				if timeout > 0 {
					c.ctx.setTimeout(0, timeout)
					want, end = context.WithTimeout(want, timeout)
				}
				pairs, used := [][2]context.Context{{want, c.ctx}}, false
				for _, event := range order {
					switch event {
					case "use":
						used = true
					case "derive":
						var children [2]context.Context
						for i, parent := range pairs[0] {
							child, stop := context.WithTimeout(parent, time.Hour)
							t.Cleanup(stop)
							children[i] = child
						}
						pairs = append(pairs, children)
					case "wait":
						synctest.Sleep(2 * time.Second)
					case "cancel":
						cancel(errDeclined)
						c.cancel(errDeclined)
					case "return":
						end()
						c.end()
					}
					for _, pair := range pairs {
						if used {
							require.Equal(t, stateOf(pair[0]), stateOf(pair[1]), "after %s in %v, with a timeout of %v", event, order, timeout)
						}
					}
				}
				end()
			}
		}
	})
}

func TestTimeoutCostsACallThatIgnoresItsContextNoRealContext(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		var kept []*callContext
		s.Timeout, s.Concurrency = math.MaxInt64, 1 // which must not overflow
		h := startEmitting(t, s, func(_ *emitHost, ctx context.Context, _ *message) error {
			kept = append(kept, ctx.(*callContext))
			return nil
		})
		h.warmUp(0)
		h.produce(0, 100, 10)
		synctest.Sleep(time.Second)
		require.Len(t, kept, 100)
		for _, ctx := range kept {
			require.Same(t, returned, ctx.state.Load())
		}
	})
}

func TestEachCallGetsItsWholeTimeout(t *testing.T) {
	for _, took := range []time.Duration{time.Microsecond, 7 * time.Millisecond} {
		t.Run(took.String(), func(t *testing.T) {
			inBothModes(t, func(t *testing.T, s emitSetup) {
				s.Timeout, s.Concurrency, s.Size = time.Minute, 1, 1
				h := startEmitting(t, s, func(_ *emitHost, ctx context.Context, _ *message) error {
					time.Sleep(took)
					deadline, _ := ctx.Deadline()
					assert.Equal(t, time.Minute-took, time.Until(deadline))
					return nil
				})
				h.warmUp(0)
				synctest.Sleep(0)
				h.runner.host = slowHost{h.runner.host} // time passes between a call's admission and its start
				h.produce(0, 20, 10)
				synctest.Sleep(time.Second / 2)
				h.requireFinished()
			})
		})
	}
}

func TestContextEndsAtOnceWithItsClaimAndNoOther(t *testing.T) {
	for _, where := range []string{"slow call", "series", "OnDeadLetter"} {
		t.Run(where, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, s emitSetup) {
				var waiting [2]context.Context
				wait := func(ctx context.Context, m *message, _ error) error {
					waiting[m.Partition] = ctx
					<-ctx.Done()
					return ctx.Err()
				}
				s.Timeout, s.partitions, s.ByPartition, s.OnDeadLetter = time.Hour, 2, true, wait
				h := startEmitting(t, s, func(_ *emitHost, ctx context.Context, m *message) error {
					switch {
					case m.Offset != 5:
						return nil
					case where == "OnDeadLetter":
						return Permanent(errDeclined)
					}
					return wait(ctx, m, nil)
				})
				if where == "series" {
					h.warmUp(0)
				}
				h.produce(0, 10, 1)
				h.produce(1, 10, 1)
				synctest.Sleep(time.Second)
				h.lose(0)
				assert.Equal(t, context.Canceled, waiting[0].Err())
				assert.Equal(t, errDeclined, context.Cause(waiting[0]))
				synctest.Sleep(time.Second)
				assert.NoError(t, waiting[1].Err())
			})
		})
	}
}

func TestCancellingACallReachesNoOtherCallOfItsWorker(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		var kept []context.Context
		s.Timeout, s.Concurrency, s.Size = time.Minute, 1, 1
		h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			if kept = append(kept, ctx); m.Offset%3 == 1 {
				h.skip(0, m.Offset)
			} else if m.Offset%2 == 0 {
				assert.NoError(t, ctx.Err())
			}
			return nil
		})
		h.warmUp(0)
		h.produce(0, 30, 1)
		synctest.Sleep(time.Hour)
		require.Len(t, kept, 30)
		for offset, ctx := range kept {
			want := context.Canceled
			if offset%3 == 1 {
				want = sentinel.ErrSkipped
			}
			assert.Equal(t, want, context.Cause(ctx), "offset %d", offset)
		}
	})
}

func TestTimeoutRemainsTheCauseIfAShutdownCancelsTheCallLater(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		var unused [2]context.Context
		s.Timeout, s.Size = time.Minute, 1
		h := startEmitting(t, s, func(_ *emitHost, ctx context.Context, m *message) error {
			unused[m.Offset] = ctx
			<-t.Context().Done()
			return nil
		})
		for range unused {
			h.produce(0, 1, 2)
			synctest.Sleep(40 * time.Second)
		}
		h.stop()
		synctest.Sleep(0)
		assert.Equal(t, context.DeadlineExceeded, context.Cause(unused[0]))
		assert.Equal(t, sentinel.ErrTerminated, context.Cause(unused[1]))
	})
}

func TestHeapDoesNotGrowWithCallsSkipsAndChangesOfConcurrency(t *testing.T) {
	const each = 500
	synctest.Test(t, func(t *testing.T) {
		var h *fakeHost
		var calls atomic.Int64
		h = startHost(t, Config[message]{Timeout: time.Hour, Handler: func(ctx context.Context, m *message) error {
			calls.Add(1)
			_ = ctx.Done()
			time.Sleep(time.Millisecond)
			switch m.Offset % each {
			case 0, 100, 200:
				h.runner.Skip(&h.partition, m.Offset)
				h.partition.Buffer.Exclude(m.Offset)
			case each / 2:
				h.runner.SetConcurrency(1)
			}
			return nil
		}})
		play := func(times uint64) int64 {
			for range times {
				h.runner.SetConcurrency(each / 2)
				h.add(each)
				synctest.Sleep(2 * abandonAfter)
			}
			return testenv.LiveHeap()
		}
		before := play(4)
		grown := play(rounds.Count(1_000_000/each, 20)) - before
		require.Equal(t, calls.Load(), h.position())
		// The runtime's pools vary by up to 300 KiB. The scopes of workers that have ended would take about 70 KiB in each round.
		assert.Less(t, grown, int64(1<<20), "after %d calls", calls.Load())
	})
}
