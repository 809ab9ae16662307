package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// key is the partition of these tests, which cover the search for a message that crashes the process.
// After a crash, the next owner "watches" the partition: it runs only messages in a short range of
// offsets, which it first records in a crash report in the coordination topic. After another crash, the
// messages of that range are "suspects". Each runs alone, after a report that names it. A crash during
// that call is a "blame" on the message, and MaxCrashes blames "condemn" it to become a dead letter.
var key = lease.Key{Topic: "t"}

// group is a coordination topic with one partition.
type group struct {
	Log
	members byte
	now     time.Duration
}

func newGroup() *group {
	return &group{World: lease.NewWorld(lease.TopicID{}), State: new(extension.State)}
}

// worker is a member that runs at most one call.
type worker struct {
	*group
	*Policy
	id      lease.InstanceID
	seq     uint64
	claim   Claim
	next    int64 // the offset of the message that is waiting or running
	busy    bool
	ready   bool
	cutOff  bool
	written int
}

func (w *worker) Idle() bool                                 { return !w.busy }
func (w *worker) Waiting(Claim) (int64, bool)                { return w.next, !w.busy }
func (w *worker) Running(Claim) (int64, time.Duration, bool) { return w.next, 0, w.busy }
func (w *worker) Retrying(Claim, int64) bool                 { return false }
func (w *worker) Ready(Claim) bool                           { return w.ready }
func (w *worker) Paused() bool                               { return false }

func (w *worker) write(r lease.Record) {
	w.seq++
	r.Instance, r.Seq, r.Offset = w.id, w.seq, w.World.Last()+1
	w.Apply(w.World, &r, w.World.Apply(&r, nil))
}

func (w *worker) join() {
	w.members++
	w.id, w.seq = lease.InstanceID{w.members}, 0
	w.write(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: w.id.String(), MaxVersion: extension.Level}})
}

// takeOver starts a worker that evicts the owner and claims the partition.
func (g *group) takeOver() *worker {
	w := &worker{group: g}
	w.Policy = New(2, w)
	w.join()
	if l, held := g.World.Lease(key); held {
		target := lease.Target{Instance: l.Instance, Renewed: g.World.Instance(l.Instance).Renewed}
		w.write(lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{target}}})
	}
	w.write(lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{key}}})
	w.claim = Claim{key, g.World.Last()}
	if history, ok := g.Crashes(key); ok {
		w.Watch(w.claim, lease.TopicID{}, history)
	}
	return w
}

func (w *worker) sync() {
	directives, _ := w.Sync(w.Log, w.now)
	for _, d := range directives {
		if w.written++; !w.cutOff {
			w.write(lease.Record{Kind: lease.KindDirective, Directive: d})
		}
	}
}

// start ends the running call, and asks the policy to admit c. It repeats that until the verdict is not
// Wait, for at most ten round trips.
func (w *worker) start(c Call) (v Verdict) {
	c.Claim, c.Handler = w.claim, true
	w.next, w.busy = c.Offset, false
	for range 10 {
		if v, _ = w.Admit(c, w.now); v != Wait {
			w.busy = v == Start
			break
		}
		w.sync()
	}
	return v
}

func (g *group) history() extension.Crashes {
	c, _ := g.Crashes(key)
	return c
}

// afterTwoCrashes returns the owner after two crashes at offset 7.
func afterTwoCrashes(t *testing.T) *worker {
	g := newGroup()
	g.takeOver()
	require.Equal(t, Start, g.takeOver().start(Call{Offset: 7}))
	require.Equal(t, window.Range{From: 7, To: 7 + minStep}, g.history().Report.Running)
	return g.takeOver()
}

func TestCrashingMessageFarAheadOfTheCommittedOffsetIsFoundCheaply(t *testing.T) {
	const poison = 50_000
	g := newGroup()
	for crashes := range 4 {
		w := g.takeOver()
		for offset := range int64(poison + 1) {
			require.Equal(t, Start, w.start(Call{Offset: offset}), "offset %d after %d crashes", offset, crashes)
		}
		assert.Less(t, w.written, 2*(poison/maxStep+maxStep))
	}
	assert.Equal(t, Condemn, g.takeOver().start(Call{Offset: poison}))
}

func TestNoCallStartsUntilTheCrashReportIsReadBack(t *testing.T) {
	w := afterTwoCrashes(t)
	w.cutOff = true
	assert.Equal(t, Wait, w.start(Call{Offset: 7}))
	w.cutOff, w.now = false, w.now+resendAfter
	require.Equal(t, Start, w.start(Call{Offset: 7}))
	assert.True(t, w.history().Report.Alone)

	other := Call{Claim: Claim{Key: lease.Key{Topic: "other"}}, Handler: true}
	admit := func() Verdict {
		w.sync()
		w.sync()
		v, _ := w.Admit(other, w.now)
		return v
	}
	assert.Equal(t, Wait, admit(), "the suspect is running")
	w.busy, w.cutOff = false, true
	assert.Equal(t, Wait, admit(), "a crash would still be blamed on the suspect")
	w.cutOff, w.now = false, w.now+resendAfter
	assert.Equal(t, Start, admit())
}

func TestCrashSuspectIsRecordedOnlyAfterOtherCallsHaveReturned(t *testing.T) {
	w := afterTwoCrashes(t)
	require.Equal(t, Start, w.start(Call{Offset: 3}))
	for range 5 {
		v, _ := w.Admit(Call{Claim: w.claim, Offset: 7, Handler: true}, w.now)
		require.Equal(t, Wait, v)
		w.sync()
		require.False(t, w.history().Report.Alone)
	}
}

func TestCrashSuspectThatReturnsAnErrorIsRetriedWithOtherCalls(t *testing.T) {
	w := afterTwoCrashes(t)
	require.Equal(t, Start, w.start(Call{Offset: 7}))
	require.Equal(t, Start, w.start(Call{Offset: 7, Retry: true}))
	assert.False(t, w.history().Report.Alone)
	w = w.takeOver()
	assert.Empty(t, w.history().Blames)

	require.Equal(t, Start, w.start(Call{Offset: 7, Retry: true}))
	assert.True(t, w.history().Report.Alone, "the retry may have caused the third crash")
}

func TestEvictedWorkerThatRejoinsClearsItsMessageOfCausingACrash(t *testing.T) {
	w := afterTwoCrashes(t)
	for range 5 {
		require.Equal(t, Start, w.start(Call{Offset: 7}))
		successor := w.takeOver()
		require.Len(t, w.history().Blames, 1)
		w.End(w.claim)
		w.join()
		w.busy, w.now = false, w.now+resendAfter
		w.sync()
		w.sync()
		require.Empty(t, w.history().Blames)
		require.False(t, w.Active())
		w = successor
	}
}

func TestCrashSuspectSearchEndsOnlyAfterItsCallsHaveReturned(t *testing.T) {
	w := afterTwoCrashes(t)
	require.Equal(t, Start, w.start(Call{Offset: 100}))
	w.now += time.Minute
	w.sync()
	w.sync()
	assert.True(t, w.Active())
	w.busy = false
	w.sync()
	w.sync()
	assert.False(t, w.Active())
	assert.Zero(t, w.history())
}
