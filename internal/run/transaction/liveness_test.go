package transaction

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/window"
)

// A full partition fetches nothing until its outputs are committed, so it cannot learn the new leader epoch first.
func TestPartitionThatMissedALeaderElectionStillCommits(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.do(func() { r.leaderEpoch = 4 })
		lastFetch := fetch.Start{Reached: 1 + 3}
		a := r.claim(0, lastFetch, progress.Set{Ranges: window.Ranges{{From: 4, To: 6}}, LeaderEpoch: 2})
		r.add(a.entry(0), a.entry(4))
		r.pass(settled)
		assert.Equal(t, []string{"0/0"}, r.outputs)
		assert.Len(t, r.finished, 2)
	})
}

func TestASteadyFlowOfRefusedOutputsDoesNotStopTheOthers(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		for offset := range int64(100) {
			r.do(func() { r.refuse[name(0, offset)] = kafka.ErrTooLarge })
			r.add(a.entry(offset), b.entry(offset))
			r.pass(33 * time.Millisecond)
			if !assert.GreaterOrEqual(t, len(r.outputs), int(offset)-5) {
				return
			}
		}
		r.pass(settled)
		assert.Len(t, r.outputs, 100)
		assert.EqualValues(t, 100, r.checkpoint(1).Next)
		assert.Zero(t, r.checkpoint(0).End())
	})
}

func TestTransactionRetriedAfterARefusedOutputKeepsKeyOrder(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		before, guilty, after := a.entry(0), a.entry(1), a.entry(2)
		guilty.Sequence, after.Sequence = before.Sequence, before.Sequence
		r.do(func() { r.refuse["0/1"] = kafka.ErrTooLarge })
		r.add(before, guilty, after, a.entry(3))
		r.pass(50 * time.Millisecond) // too short for the Committer to take entries again
		assert.Equal(t, []string{"0/0", "0/3"}, r.outputs)
		assert.Equal(t, progress.Set{Next: 1, Ranges: window.Ranges{{From: 3, To: 4}}, LeaderEpoch: -1}, r.checkpoint(0))
		assert.Zero(t, r.taken)
	})
}

func TestFencingRequestIsRetriedUnlessItIsUnauthorized(t *testing.T) {
	for failure, want := range map[error]int{&kafka.ConnError{Err: errLost}: 2, kafka.ErrTxnIDAuthorization: 1} {
		withFixture(t, func(r *fixture) {
			dead := lease.InstanceID{2}
			fence := "fence " + txn.ID("g", dead)
			r.on(fence, func() error { return failure })
			r.do(func() {
				r.join(dead, lease.ExactlyOnce)
				r.evict(r.self, dead)
			})
			r.pass(time.Second)
			assert.Equal(t, want, r.count(fence), failure)
		})
	}
}
