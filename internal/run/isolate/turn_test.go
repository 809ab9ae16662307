package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// awaitingItsTurn returns a worker whose suspect at offset 7 has just asked to start.
func awaitingItsTurn(t *testing.T) *steered {
	w := steer(t, suspecting(t))
	w.settle()
	w.next = 7
	require.Equal(t, Wait, w.ask(7))
	return w
}

func TestASuspectIsNotRecordedWhileItCannotStart(t *testing.T) {
	w := awaitingItsTurn(t)
	for _, paused := range []bool{true, false} {
		w.paused, w.busy = paused, !paused
		w.settle()
		assert.True(t, w.Isolating())
		assert.False(t, w.history().Report.Alone, "paused: %t", paused)
	}
}

func TestATurnEndsIfItsSuspectIsGone(t *testing.T) {
	for name, remove := range map[string]func(*steered){
		"skipped":   func(w *steered) { w.next++ },
		"paused":    func(w *steered) { w.stopped = true },
		"restarted": func(w *steered) { w.Watch(w.claim, lease.TopicID{}, w.history()) },
	} {
		t.Run(name, func(t *testing.T) {
			w := awaitingItsTurn(t)
			w.cutOff = true
			w.sync()
			remove(w)
			w.settle()
			assert.False(t, w.Isolating())
			assert.Equal(t, Wait, w.askElsewhere(), "the suspect's record may still arrive")

			w.cutOff, w.now = false, w.now+time.Second
			w.settle()
			assert.Equal(t, Start, w.askElsewhere())
		})
	}
}

func TestAnEarlierReportDoesNotConfirmThatOfARestartedClaim(t *testing.T) {
	w := afterOneCrash(t)
	w.settle()
	before := w.history().Report.Serial
	w.Watch(w.claim, lease.TopicID{}, w.history())
	w.settle()
	assert.Greater(t, w.history().Report.Serial, before)
}

func TestAClaimThatEndsWithdrawsItsRecord(t *testing.T) {
	w := steer(t, suspecting(t))
	require.Equal(t, Start, w.start(Call{Offset: 7}))
	w.End(w.claim)
	w.settle()
	assert.False(t, w.history().Report.Alone, "although the call still runs")
	w.busy = false
	w.settle()
	assert.False(t, w.Active())
}

func TestAMessageIsCondemnedOnlyOnceForItsBlames(t *testing.T) {
	w := steer(t, condemning(t))
	w.settle()
	require.Equal(t, Wait, w.ask(7), "the blames are read again first")
	w.settle()
	v, blames := w.Admit(Call{Claim: w.claim, Offset: 7, Handler: true}, w.now)
	require.Equal(t, Condemn, v)
	assert.Equal(t, 2, blames)
	assert.Equal(t, Start, w.start(Call{Offset: 7, Replay: true}))
}

func TestAWorkerDoesNotCountTheBlameOfItsOwnEarlierLease(t *testing.T) {
	w := condemning(t)
	earlier := Claim{key, w.history().Blames[0].Epoch}
	w.Watch(earlier, lease.TopicID{}, w.history())
	w.End(earlier)
	w.cutOff = true // so that the blame is not retracted
	assert.Equal(t, Wait, w.start(Call{Offset: 7}))
}
