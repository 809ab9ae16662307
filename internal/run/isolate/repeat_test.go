package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// soughtBack returns the owner after a crash, and after OnAssigned has sought back to a stored offset.
// reach says how far the partition had come before that seek.
func soughtBack(reach extension.Reach) *worker {
	w := watching()
	history := w.history()
	history.Reach = reach
	w.Watch(w.claim, lease.TopicID{}, history)
	return w
}

// finish runs the message at an offset.
func (w *worker) finish(t *testing.T, offset int64) {
	t.Helper()
	require.Equal(t, Start, w.start(Call{Offset: offset}))
	w.busy = false
}

// commit records the partition's committed offset with a heartbeat.
func (w *worker) commit(t *testing.T, next int64) {
	t.Helper()
	w.write(lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Topics: []lease.TopicProgress{
		{Topic: key.Topic, Partitions: []int32{key.Partition}, Epochs: []int64{w.claim.Epoch}, Next: []int64{next}},
	}}})
	progress, _ := w.World.Progress(key.Topic, key.Partition)
	require.Equal(t, next, progress.Next)
}

func TestCrashSuspectSearchAfterASeekLastsUntilEarlierProgressIsRegained(t *testing.T) {
	for name, c := range map[string]struct {
		reach extension.Reach
		// started is the last offset whose call has started, and committed is the committed offset. In
		// each case, one of the two is just one offset below the point that the crashed owners had
		// reached.
		started, committed int64
		arrive             func(*testing.T, *worker)
	}{
		"the committed offset is committed again": {
			reach: extension.Reach{Committed: 100}, started: 150, committed: 99,
			arrive: func(t *testing.T, w *worker) { w.commit(t, 100) },
		},
		"the last finished message starts again": {
			reach: extension.Reach{Committed: 100, Finished: 200}, started: 198, committed: 100,
			arrive: func(t *testing.T, w *worker) { w.finish(t, 199) },
		},
		"the finished ranges are committed without calls": {
			reach: extension.Reach{Finished: 200}, started: 5, committed: 199,
			arrive: func(t *testing.T, w *worker) { w.commit(t, 200) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := soughtBack(c.reach)
			w.finish(t, c.started)
			w.commit(t, c.committed)
			require.True(t, w.wait(time.Minute), "the search must last while the partition is one offset short of where the crashed owners stopped")
			c.arrive(t, w)
			require.True(t, w.wait(watchFor-time.Second), "the search must last for its whole time from here")
			assert.False(t, w.wait(3*time.Second))
		})
	}
}

func TestCrashSuspectSearchNeedsNoCommitToEndIfThereWasNoSeek(t *testing.T) {
	w := soughtBack(extension.Reach{})
	w.finish(t, 0)
	require.True(t, w.wait(watchFor))
	assert.False(t, w.wait(3*time.Second))
}
