package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// withWaitingSuspect returns a worker whose crash suspect at offset 7 has just asked to start, and must wait.
func withWaitingSuspect(t *testing.T) *stubWorker {
	w := newStubWorker(t, afterTwoCrashes(t))
	w.settle()
	w.next = 7
	require.Equal(t, Wait, w.ask(7))
	return w
}

func TestCrashSuspectIsNotRecordedWhileItCannotStart(t *testing.T) {
	w := withWaitingSuspect(t)
	for _, paused := range []bool{true, false} {
		w.paused, w.busy = paused, !paused
		w.settle()
		assert.True(t, w.Isolating())
		assert.False(t, w.history().Report.Alone, "paused: %t", paused)
	}
}

func TestOtherCallsResumeIfAWaitingCrashSuspectIsSkippedOrPaused(t *testing.T) {
	for name, remove := range map[string]func(*stubWorker){
		"skipped":   func(w *stubWorker) { w.next++ },
		"paused":    func(w *stubWorker) { w.stopped = true },
		"restarted": func(w *stubWorker) { w.Watch(w.claim, lease.TopicID{}, w.history()) },
	} {
		t.Run(name, func(t *testing.T) {
			w := withWaitingSuspect(t)
			w.cutOff = true
			w.sync()
			remove(w)
			w.settle()
			assert.False(t, w.Isolating())
			assert.Equal(t, Wait, w.askElsewhere(), "the suspect's report may still reach the coordination topic")

			w.cutOff, w.now = false, w.now+time.Second
			w.settle()
			assert.Equal(t, Start, w.askElsewhere())
		})
	}
}

func TestRestartedClaimWritesACrashReportWithAHigherSerialNumber(t *testing.T) {
	w := afterOneCrash(t)
	w.settle()
	before := w.history().Report.Serial
	w.Watch(w.claim, lease.TopicID{}, w.history())
	w.settle()
	assert.Greater(t, w.history().Report.Serial, before)
}

func TestEndedClaimWithdrawsItsCrashReport(t *testing.T) {
	w := newStubWorker(t, afterTwoCrashes(t))
	require.Equal(t, Start, w.start(Call{Offset: 7}))
	w.End(w.claim)
	w.settle()
	assert.False(t, w.history().Report.Alone, "the report must be withdrawn although the call still runs")
	w.busy = false
	w.settle()
	assert.False(t, w.Active())
}

func TestMessageBlamedForCrashesBecomesADeadLetterButCanBeReplayed(t *testing.T) {
	w := newStubWorker(t, afterTwoBlames(t))
	w.settle()
	require.Equal(t, Wait, w.ask(7), "the blames must be read again before the message is condemned")
	w.settle()
	v, blames := w.Admit(Call{Claim: w.claim, Offset: 7, Handler: true}, w.now)
	require.Equal(t, Condemn, v)
	assert.Equal(t, 2, blames)
	assert.Equal(t, Start, w.start(Call{Offset: 7, Replay: true}))
}

func TestWorkerDoesNotCountItsOwnEvictionAsACrashOfTheMessage(t *testing.T) {
	w := afterTwoBlames(t)
	earlier := Claim{key, w.history().Blames[0].Epoch}
	w.Watch(earlier, lease.TopicID{}, w.history())
	w.End(earlier)
	w.cutOff = true // so that the worker cannot write that it did not crash after all
	assert.Equal(t, Wait, w.start(Call{Offset: 7}))
}
