package combine

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// storedOffsetFixture is a fixture with ExactlyOnce. For each message, its handler stores the offset
// and emits an output. If an owner is interrupted, the stored offset can be ahead of the committed
// outputs, so skipping ahead to it would lose outputs.
type storedOffsetFixture struct {
	*fixture
	stored  atomic.Int64
	stuck   chan struct{} // closed when worker a has saved offset stuckAt
	refusal atomic.Value  // the text of the last error of skipAhead
}

const stuckAt, storedEnd = 130, 200

func newStoredOffsetFixture(s *fixture) *storedOffsetFixture {
	s.co = marshal.ConsumerOptions{ExactlyOnce: true, Hooks: &marshal.ClaimHooks{}}
	s.ro.Order = marshal.OrderByPartition
	s.put(0, storedEnd, distinctKey)
	o := &storedOffsetFixture{fixture: s, stuck: make(chan struct{})}
	o.refusal.Store("")
	return o
}

func (o *storedOffsetFixture) handle(_ context.Context, _ *process, batch []*marshal.Message) error {
	time.Sleep(2 * ms)
	o.stored.Store(max(o.stored.Load(), batch[0].Offset+1))
	return batch[0].Emit(marshal.Output{Topic: "out", Key: batch[0].Key})
}

// startStuck starts worker a, and waits until its call for stuckAt has saved the offset. That call lasts
// until it is cancelled.
func (o *storedOffsetFixture) startStuck() *process {
	a := o.start("a", func(ctx context.Context, p *process, batch []*marshal.Message) error {
		err := o.handle(ctx, p, batch)
		if batch[0].Offset != stuckAt {
			return err
		}
		close(o.stuck)
		<-ctx.Done()
		return ctx.Err()
	})
	<-o.stuck
	return a
}

type skipAhead func(ctx context.Context, p *process, c *marshal.Claim, to int64) error

func byProgress(ctx context.Context, _ *process, c *marshal.Claim, to int64) error {
	return c.Progress(ctx, to)
}

// startResuming starts a worker whose OnAssigned skips ahead to the stored offset.
func (o *storedOffsetFixture) startResuming(id string, skip skipAhead) *process {
	var p *process
	known := make(chan struct{})
	o.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, c *marshal.Claim) error {
		<-known
		at, _ := p.c.Position("t", 0)
		if o.stored.Load() <= at {
			return nil
		}
		err := skip(ctx, p, c, o.stored.Load())
		if err != nil {
			o.refusal.Store(err.Error())
		}
		return err
	}}
	p = o.start(id, o.handle)
	close(known)
	return p
}

func (o *storedOffsetFixture) refused() bool {
	return strings.Contains(o.refusal.Load().(string), "ExactlyOnce")
}

// expectRefusal checks that a worker cannot skip ahead to the stored offset. It then checks that a
// worker that does not try to skip loses no output.
func (o *storedOffsetFixture) expectRefusal(id string, skip skipAhead) {
	o.t.Helper()
	p := o.startResuming(id, skip)
	within(2*time.Minute, func() bool { return o.refused() || o.committed(0) == storedEnd })
	time.Sleep(5 * time.Second)
	if !o.refused() || p.c.Healthy() == nil {
		o.t.Errorf("skipping ahead was not refused; Healthy returns %v", p.c.Healthy())
	}
	p.stop()
	o.co.Hooks = nil
	last := o.start("last", o.handle)
	within(2*time.Minute, func() bool { return o.committed(0) == storedEnd })
	last.stop()
	outputs, err := readCommitted(o.k, "out", 1)
	must(o.t, err)
	if len(outputs) != storedEnd {
		o.t.Errorf("%d outputs for %d messages", len(outputs), storedEnd)
	}
}

// expectSkip checks that a worker can skip ten new messages.
func (o *storedOffsetFixture) expectSkip() {
	o.t.Helper()
	o.put(0, 10, distinctKey)
	o.stored.Store(storedEnd + 10)
	o.refusal.Store("")
	o.startResuming("skipper", byProgress)
	if !within(time.Minute, func() bool { return o.committed(0) == storedEnd+10 }) || o.refused() {
		o.t.Errorf("the committed offset is %d: %s", o.committed(0), o.refusal.Load())
	}
}

func crash(p *process) {
	p.kill()
	<-p.done
}

func TestExactlyOnceRefusesToSkipToAStoredOffsetAfterAnUncleanStop(t *testing.T) {
	for name, interrupt := range map[string]func(*storedOffsetFixture){
		"crash":         func(o *storedOffsetFixture) { crash(o.startStuck()) },
		"drain timeout": func(o *storedOffsetFixture) { o.startStuck().stop() },
		"drain timeout with KeepPartitions": func(o *storedOffsetFixture) {
			o.ro.KeepPartitions = true
			o.startStuck().stop()
			o.ro.KeepPartitions = false
		},
		"Terminate(false)": func(o *storedOffsetFixture) {
			a := o.startStuck()
			a.allowedErr = marshal.ErrTerminated
			a.c.Terminate(false)
			a.stop()
		},
		"Close without time": func(o *storedOffsetFixture) {
			a := o.startStuck()
			ctx, cancel := context.WithCancel(bg)
			cancel()
			a.allowedErr = marshal.ErrTerminated
			_ = a.c.Close(ctx) // the context is cancelled, so Close cannot confirm anything
			a.stop()
		},
		"crash during a drain": func(o *storedOffsetFixture) {
			a := o.startStuck()
			a.cancel()
			time.Sleep(time.Second)
			crash(a)
		},
		"crash without ExactlyOnce": func(o *storedOffsetFixture) {
			o.co.ExactlyOnce = false
			a := o.startStuck()
			time.Sleep(5 * time.Second) // so that no output is repeated
			crash(a)
			o.co.ExactlyOnce = true
		},
		"crash, and an owner that never starts": func(o *storedOffsetFixture) {
			crash(o.startStuck())
			o.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, _ *marshal.Claim) error { return sleep(ctx, time.Hour) }}
			b := o.start("b", o.handle)
			time.Sleep(time.Minute)
			b.stop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				o := newStoredOffsetFixture(s)
				interrupt(o)
				o.expectRefusal("c", byProgress)
				o.expectSkip()
			})
		})
	}
}

func TestExactlyOnceRefusesToSkipToAStoredOffsetThroughAnyAPI(t *testing.T) {
	seek := func(ctx context.Context, p *process, _ *marshal.Claim, to int64) error {
		return consumerSeek(ctx, p, to)
	}
	for name, skip := range map[string]skipAhead{
		"Seek":             seek,
		"Seek whole topic": seek,
		"Release":          func(ctx context.Context, _ *process, c *marshal.Claim, to int64) error { return c.Release(ctx, to) },
		"another goroutine": func(_ context.Context, _ *process, c *marshal.Claim, to int64) error {
			result := make(chan error)
			go func() { result <- c.Progress(bg, to) }()
			return <-result
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				o := newStoredOffsetFixture(s)
				s.co.ClaimEntireTopic = strings.HasSuffix(name, "whole topic")
				crash(o.startStuck())
				o.expectRefusal("a", skip) // it reclaims the partition
			})
		})
	}
}

func TestExactlyOnceAcceptsAStoredOffsetWhenNoOutputIsAtRisk(t *testing.T) {
	for name, before := range map[string]func(*storedOffsetFixture){
		"first start": func(*storedOffsetFixture) {},
		"clean stop": func(o *storedOffsetFixture) {
			a := o.start("a", o.handle)
			require.True(o.t, within(time.Minute, func() bool { return o.stored.Load() > 50 }), "a must store an offset")
			a.stop()
		},
		"clean stop with KeepPartitions": func(o *storedOffsetFixture) {
			o.ro.KeepPartitions = true
			a := o.start("a", o.handle)
			require.True(o.t, within(time.Minute, func() bool { return o.stored.Load() > 50 }), "a must store an offset")
			a.stop()
		},
		"crash without ExactlyOnce": func(o *storedOffsetFixture) {
			o.co.ExactlyOnce = false
			crash(o.startStuck())
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				o := newStoredOffsetFixture(s)
				before(o)
				o.expectSkip()
			})
		})
	}
}

func TestExactlyOnceAllowsClaimProgressOutsideOnAssignedAfterACrash(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		o := newStoredOffsetFixture(s)
		crash(o.startStuck())
		claims := make(chan *marshal.Claim, 1)
		s.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(_ context.Context, c *marshal.Claim) error {
			claims <- c
			return nil
		}}
		s.start("b", func(ctx context.Context, _ *process, _ []*marshal.Message) error { return sleep(ctx, time.Second) })
		c := <-claims
		time.Sleep(ms)
		must(t, c.Progress(bg, storedEnd))
	})
}

// startRefused starts worker a, and waits until it has saved every offset while Kafka refuses its outputs.
func (o *storedOffsetFixture) startRefused() (a *process, allow func()) {
	o.t.Helper()
	allow = refuse(o.k, "out")
	a = o.start("a", o.handle)
	if !within(time.Minute, func() bool { return o.stored.Load() == storedEnd && a.c.Healthy() != nil }) {
		o.t.Fatalf("the stored offset is %d; Healthy returns %v", o.stored.Load(), a.c.Healthy())
	}
	time.Sleep(time.Minute) // Kafka refuses each key's output in turn
	return a, allow
}

func TestExactlyOnceRefusesToSkipToAStoredOffsetPastUnwrittenOutputs(t *testing.T) {
	for name, handOver := range map[string]func(*testing.T, *process, *marshal.Claim){
		"clean stop":                     func(_ *testing.T, a *process, _ *marshal.Claim) { a.stop() },
		"clean stop with KeepPartitions": func(_ *testing.T, a *process, _ *marshal.Claim) { a.stop() },
		"Release": func(t *testing.T, a *process, c *marshal.Claim) {
			must(t, c.Release(bg, -1))
			a.stop()
		},
		"Terminate": func(_ *testing.T, a *process, _ *marshal.Claim) {
			a.allowedErr = marshal.ErrTerminated
			a.c.Terminate(true)
			a.stop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				o := newStoredOffsetFixture(s)
				s.co.DrainTimeout = time.Minute
				s.ro.KeepPartitions = strings.HasSuffix(name, "KeepPartitions")
				var claim atomic.Pointer[marshal.Claim]
				s.co.Hooks.OnAssigned = func(_ context.Context, c *marshal.Claim) error {
					claim.Store(c)
					return nil
				}
				a, allow := o.startRefused()
				s.ro.KeepPartitions = false
				began := time.Now()
				handOver(t, a, claim.Load())
				took := time.Since(began)
				if took > 5*time.Second {
					t.Errorf("the drain waited %v for refused outputs", took)
				}
				allow()
				o.expectRefusal("c", byProgress)
				o.expectSkip()
			})
		})
	}
}

func TestExactlyOnceRefusesToSkipToAStoredOffsetAfterASeekCancelsCalls(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		o := newStoredOffsetFixture(s)
		var assigned atomic.Int32
		s.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, _ *marshal.Claim) error {
			if assigned.Add(1) == 1 {
				return nil
			}
			return sleep(ctx, time.Hour) // a delivery after the seek would make the worker forget that the seek has cancelled a handler call
		}}
		a := o.startStuck()
		time.Sleep(5 * time.Second) // so that no output is repeated
		must(t, consumerSeek(bg, a, stuckAt))
		if !within(time.Minute, func() bool { return assigned.Load() == 2 }) {
			t.Fatal("the seek has not started a new claim")
		}
		a.stop()
		o.expectRefusal("c", byProgress)
		o.expectSkip()
	})
}
