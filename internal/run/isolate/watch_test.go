package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// requireWatchEndsAt lets time pass, and checks the second in which the watch ends.
func (s *steered) requireWatchEndsAt(end time.Duration) {
	s.t.Helper()
	require.True(s.t, s.runUntil(end-time.Second), "it has ended early")
	require.False(s.t, s.runUntil(end), "it has not ended")
}

func TestAWatchEndsTenSecondsAfterTheFirstCallStarts(t *testing.T) {
	w := afterOneCrash(t)
	require.True(t, w.runUntil(30*time.Second))
	w.cutOff = true
	require.Equal(t, Wait, w.start(Call{Offset: 0}))
	w.cutOff, w.now = false, 35*time.Second
	w.finish(0)
	w.requireWatchEndsAt(45 * time.Second)
}

func TestAWatchEndsTenSecondsAfterTheLastSuspect(t *testing.T) {
	w := steer(t, suspecting(t))
	require.Equal(t, Start, w.start(Call{Offset: 7}))
	w.runUntil(20 * time.Second)
	w.busy = false
	w.requireWatchEndsAt(30 * time.Second)
}

func TestAWatchWaitsOnlyForTheRetriesOfItsOwnMessages(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(5)
	w.failing = []int64{5, 6}
	w.runUntil(9 * time.Second)
	w.now += time.Second
	w.finish(6) // the first ten seconds are over
	w.runUntil(25 * time.Second)
	w.failing = []int64{6}
	w.requireWatchEndsAt(35 * time.Second)
}

func TestAWatchWaitsForAPauseOnlyIfSuspectsAreLeft(t *testing.T) {
	const lastSuspect = 7 + minStep - 1
	w := steer(t, suspecting(t))
	w.finish(lastSuspect - 1)
	w.paused = true
	w.runUntil(25 * time.Second)
	w.paused = false
	w.requireWatchEndsAt(35 * time.Second)

	w = steer(t, suspecting(t))
	w.finish(lastSuspect)
	w.paused = true
	w.requireWatchEndsAt(10 * time.Second)
}

func TestAWatchDoesNotWaitForACallThatStartedAfterItsTime(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(0)
	w.busy, w.since = true, 10*time.Second
	w.requireWatchEndsAt(10 * time.Second)
}

func TestAWatchDoesNotEndWhileAReportIsUnconfirmed(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(0)
	w.cutOff = true
	require.Equal(t, Wait, w.ask(100))
	w.runUntil(time.Minute)
	assert.Equal(t, Wait, w.ask(100))
}

func TestARangeIsVoidAfterAnEviction(t *testing.T) {
	w := afterOneCrash(t)
	w.finish(0)
	w.takeOver()
	w.cutOff = true
	w.sync()
	assert.Equal(t, Wait, w.ask(1))
}

func TestAPartitionIsNotWatchedIfTheLogHasNoRoomForItsReports(t *testing.T) {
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
		assert.True(t, w.isOwn(w.claim), "a partition with a history stays watched")
		assert.Equal(t, !full, w.isOwn(unknown))
	}
}

func TestTimeSpentOnUnfinishedMessagesDoesNotCountTowardsTheWatch(t *testing.T) {
	for name, c := range map[string]struct {
		offset int64
		ready  bool
		end    time.Duration
	}{
		"more messages wait":               {0, true, 35 * time.Second},
		"no message can start":             {0, false, 10 * time.Second},
		"past what the crashed owner knew": {99, true, 10 * time.Second},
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
			w.requireWatchEndsAt(c.end)
		})
	}
}

// Each message of a backlog is postponed once, and holds back the others meanwhile.
func TestWaitingForEachMessageOfABacklogDoesNotCountTowardsTheWatch(t *testing.T) {
	w := afterOneCrash(t)
	w.CatchUp(w.claim, 0, 100)
	for offset := range int64(20) {
		w.finish(offset)
		w.Returned(w.claim, false)
		w.failing = []int64{offset}
		require.True(t, w.runUntil(time.Duration(offset+1)*3*time.Second), "the watch has ended at offset %d", offset)
	}
	w.failing = nil
	w.Returned(w.claim, true)
	w.requireWatchEndsAt(time.Minute + watchFor)
}
