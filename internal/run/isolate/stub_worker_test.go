package isolate

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// stubWorker is a worker with fields that let a test choose what the crash search learns about it.
type stubWorker struct {
	*worker
	t       *testing.T
	paused  bool          // a handler has returned Unavailable
	stopped bool          // the partition may start no calls
	failing []int64       // the offsets that will be retried
	since   time.Duration // when the running call started
}

func newStubWorker(t *testing.T, w *worker) *stubWorker {
	s := &stubWorker{worker: w, t: t}
	w.Policy.worker = s
	return s
}

// afterOneCrash returns the owner after one crash.
func afterOneCrash(t *testing.T) *stubWorker {
	g := newGroup()
	g.takeOver()
	return newStubWorker(t, g.takeOver())
}

func (s *stubWorker) Paused() bool                               { return s.paused }
func (s *stubWorker) Waiting(Claim) (int64, bool)                { return s.next, !s.stopped }
func (s *stubWorker) Running(Claim) (int64, time.Duration, bool) { return s.next, s.since, s.busy }
func (s *stubWorker) Retrying(_ Claim, upTo int64) bool {
	return slices.ContainsFunc(s.failing, func(offset int64) bool { return offset <= upTo })
}

// ask asks the crash search once whether the handler may start for an offset of the partition whose owner crashed.
func (s *stubWorker) ask(offset int64) Verdict {
	v, blames := s.Admit(Call{Claim: s.claim, Offset: offset, Handler: true}, s.now)
	if v != Condemn {
		assert.Zero(s.t, blames)
	}
	return v
}

// askElsewhere asks the crash search whether a handler may start for another partition, which has had no crash.
func (s *stubWorker) askElsewhere() Verdict {
	v, _ := s.Admit(Call{Claim: Claim{Key: lease.Key{Topic: "other"}}, Handler: true}, s.now)
	return v
}

// finish runs the handler for an offset, which returns at once.
func (s *stubWorker) finish(offset int64) {
	s.t.Helper()
	require.Equal(s.t, Start, s.start(Call{Offset: offset}))
	s.busy = false
}

// settle calls Sync until the worker has written all that it can to the coordination topic.
func (s *stubWorker) settle() {
	for range 4 {
		s.sync()
	}
}

// runUntil advances the clock to end and calls settle once a second. It reports whether the crash
// search is still active then.
func (s *stubWorker) runUntil(end time.Duration) bool {
	for s.settle(); s.now < end; s.settle() {
		s.now += time.Second
	}
	return s.Active()
}
