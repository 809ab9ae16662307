package isolate

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// steered is a worker whose answers to the policy a test can set.
type steered struct {
	*worker
	t       *testing.T
	paused  bool          // by Unavailable
	stopped bool          // the partition may start no calls
	failing []int64       // the offsets that will be retried
	since   time.Duration // when the running call started
}

func steer(t *testing.T, w *worker) *steered {
	s := &steered{worker: w, t: t}
	w.Policy.worker = s
	return s
}

// afterOneCrash returns the owner after one crash.
func afterOneCrash(t *testing.T) *steered {
	g := newGroup()
	g.takeOver()
	return steer(t, g.takeOver())
}

func (s *steered) Paused() bool                               { return s.paused }
func (s *steered) Waiting(Claim) (int64, bool)                { return s.next, !s.stopped }
func (s *steered) Running(Claim) (int64, time.Duration, bool) { return s.next, s.since, s.busy }
func (s *steered) Retrying(_ Claim, upTo int64) bool {
	return slices.ContainsFunc(s.failing, func(offset int64) bool { return offset <= upTo })
}

// ask asks once whether the handler may start for an offset of the watched partition.
func (s *steered) ask(offset int64) Verdict {
	v, blames := s.Admit(Call{Claim: s.claim, Offset: offset, Handler: true}, s.now)
	if v != Condemn {
		assert.Zero(s.t, blames)
	}
	return v
}

// askElsewhere is like ask for a partition that is not watched.
func (s *steered) askElsewhere() Verdict {
	v, _ := s.Admit(Call{Claim: Claim{Key: lease.Key{Topic: "other"}}, Handler: true}, s.now)
	return v
}

// finish runs the handler for an offset, which returns at once.
func (s *steered) finish(offset int64) {
	s.t.Helper()
	require.Equal(s.t, Start, s.start(Call{Offset: offset}))
	s.busy = false
}

// settle syncs until the log has whatever the worker can write.
func (s *steered) settle() {
	for range 4 {
		s.sync()
	}
}

// runUntil settles once a second, and reports whether the policy is still active at the end.
func (s *steered) runUntil(end time.Duration) bool {
	for s.settle(); s.now < end; s.settle() {
		s.now += time.Second
	}
	return s.Active()
}
