package isolate

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// afterTwoBlames returns the owner after offset 7 has been blamed for two crashes.
func afterTwoBlames(t *testing.T) *worker {
	w := afterTwoCrashes(t)
	for range 2 {
		require.Equal(t, Start, w.start(Call{Offset: 7}))
		w = w.takeOver()
	}
	return w
}

func TestReplayedMessageIsNotBlamedForEarlierCrashes(t *testing.T) {
	w := afterTwoBlames(t)
	w.sync() // the worker has seen that the message caused two crashes, and its replay arrives before the next Sync
	request := extension.ReplayRequest{ID: 1, Key: key, Entries: []extension.ReplayEntry{{Offset: 7}}, Outcomes: make([]extension.ReplayOutcome, 1)}
	w.write(lease.Record{Kind: lease.KindDirective, Directive: request.Directive()})
	assert.Equal(t, Start, w.start(Call{Offset: 7, Replay: true}))
}

func TestCrashSuspectSearchEndsIfItsOnlyMessageBecomesADeadLetter(t *testing.T) {
	w := afterTwoBlames(t)
	require.Equal(t, Condemn, w.start(Call{Offset: 7}))
	w.sync()
	w.now += watchFor
	w.sync()
	w.sync()
	assert.False(t, w.Active())
}

func TestOnlyTheStartOfALongReplayRunsAloneAfterACrash(t *testing.T) {
	const live, replayed = 1_000_000, 5000
	g := newGroup()
	g.takeOver()
	w := g.takeOver()
	require.Equal(t, Start, w.start(Call{Offset: live}))
	require.Equal(t, Start, w.start(Call{Offset: 0, Replay: true}))
	w = g.takeOver()
	alone := 0
	for offset := range int64(replayed) {
		require.Equal(t, Start, w.start(Call{Offset: offset, Replay: true}))
		if g.history().Report.Alone {
			alone++
		}
	}
	assert.Equal(t, 1024, alone)
	require.Equal(t, Start, w.start(Call{Offset: live}))
	assert.True(t, g.history().Report.Alone, "a new message is still a suspect")
}
