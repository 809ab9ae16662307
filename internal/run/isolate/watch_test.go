package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// requireSearchEndsAt advances the clock, and checks the second in which the crash search ends.
func (s *stubWorker) requireSearchEndsAt(end time.Duration) {
	s.t.Helper()
	require.True(s.t, s.runUntil(end-time.Second), "the crash search has ended early")
	require.False(s.t, s.runUntil(end), "the crash search has not ended")
}

func TestCrashSuspectSearchEndsTenSecondsAfterTheFirstCallStarts(t *testing.T) {
	w := afterOneCrash(t)
	require.True(t, w.runUntil(30*time.Second))
	w.cutOff = true
	require.Equal(t, Wait, w.start(Call{Offset: 0}))
	w.cutOff, w.now = false, 35*time.Second
	w.finish(0)
	w.requireSearchEndsAt(45 * time.Second)
}

func TestCrashSuspectSearchEndsTenSecondsAfterTheLastSuspect(t *testing.T) {
	w := newStubWorker(t, afterTwoCrashes(t))
	require.Equal(t, Start, w.start(Call{Offset: 7}))
	w.runUntil(20 * time.Second)
	w.busy = false
	w.requireSearchEndsAt(30 * time.Second)
}

func TestCrashSuspectSearchWaitsOnlyForMessagesTriedInItsFirstTenSeconds(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(5)
	w.failing = []int64{5, 6}
	w.runUntil(9 * time.Second)
	w.now += time.Second
	w.finish(6) // the first ten seconds are over
	w.runUntil(25 * time.Second)
	w.failing = []int64{6}
	w.requireSearchEndsAt(35 * time.Second)
}

func TestUnavailableProlongsTheCrashSuspectSearchOnlyIfSuspectsAreLeft(t *testing.T) {
	const lastSuspect = 7 + minStep - 1
	w := newStubWorker(t, afterTwoCrashes(t))
	w.finish(lastSuspect - 1)
	w.paused = true
	w.runUntil(25 * time.Second)
	w.paused = false
	w.requireSearchEndsAt(35 * time.Second)

	w = newStubWorker(t, afterTwoCrashes(t))
	w.finish(lastSuspect)
	w.paused = true
	w.requireSearchEndsAt(10 * time.Second)
}

func TestCrashSuspectSearchDoesNotWaitForACallStartedAfterTenSeconds(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(0)
	w.busy, w.since = true, 10*time.Second
	w.requireSearchEndsAt(10 * time.Second)
}

func TestCrashSuspectSearchDoesNotEndWhileACrashReportIsUnconfirmed(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(0)
	w.cutOff = true
	require.Equal(t, Wait, w.ask(100))
	w.runUntil(time.Minute)
	assert.Equal(t, Wait, w.ask(100))
}

func TestCrashReportAllowsNoMoreCallsAfterItsWorkerIsEvicted(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(0)
	w.takeOver()
	w.cutOff = true
	w.sync()
	assert.Equal(t, Wait, w.ask(1))
}

func TestCrashSuspectSearchIsSkippedIfTheWorldStateHasNoRoomForReports(t *testing.T) {
	claim := func(w *worker, k lease.Key) Claim {
		w.write(lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{k}}})
		return Claim{k, w.World.Last()}
	}
	for others, full := range map[int32]bool{1: false, 4095: true} {
		g := newGroup()
		crashed := g.takeOver()
		for p := range others {
			claim(crashed, lease.Key{Topic: key.Topic, Partition: p + 1})
		}
		w := g.takeOver()
		require.Equal(t, full, g.CrashesFull())
		unknown := claim(w, lease.Key{Topic: "unknown"})
		w.Watch(unknown, lease.TopicID{}, extension.Crashes{Count: 1})
		w.sync()
		assert.True(t, w.isOwn(w.claim), "the search must continue in a partition that has a history of crashes")
		assert.Equal(t, !full, w.isOwn(unknown))
	}
}

func TestCrashSuspectSearchDoesNotCountTimeSpentOnUnfinishedMessages(t *testing.T) {
	for name, c := range map[string]struct {
		offset int64
		ready  bool
		end    time.Duration
	}{
		"more messages wait":                  {0, true, 35 * time.Second},
		"no message can start":                {0, false, 10 * time.Second},
		"past the crashed owner's end offset": {99, true, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			w := afterOneCrash(t)
			w.CatchUp(w.claim, 0, 100)
			w.finish(c.offset)
			w.ready = c.ready
			w.runUntil(4 * time.Second)
			w.Returned(w.claim, false)
			if c.end > watchFor {
				require.True(t, w.runUntil(29*time.Second))
				w.Returned(w.claim, true)
			}
			w.requireSearchEndsAt(c.end)
		})
	}
}

// Each message of a backlog is postponed once, and holds back the others meanwhile.
func TestCrashSuspectSearchDoesNotCountTheWaitsOfPostponedMessages(t *testing.T) {
	w := afterOneCrash(t)
	w.CatchUp(w.claim, 0, 100)
	for offset := range int64(20) {
		w.finish(offset)
		w.Returned(w.claim, false)
		w.failing = []int64{offset}
		require.True(t, w.runUntil(time.Duration(offset+1)*3*time.Second), "the crash search has ended at offset %d", offset)
	}
	w.failing = nil
	w.Returned(w.claim, true)
	w.requireSearchEndsAt(time.Minute + watchFor)
}
