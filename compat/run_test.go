//go:build compat

package compat

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const (
	poison      = "poison"
	afterPoison = 20 // messages per partition
)

// runFleet is a group of worker processes that use Consumer.Run and always fail on a poison message.
// Workers of the first release lack Run, and handle that message like any other.
type runFleet struct {
	*fleet
	poisonAt int64
}

func newRunFleet(t *testing.T, release version) *runFleet { return withRun(newFleet(t, release)) }

func withRun(f *fleet) *runFleet {
	f.template.Read, f.template.Poison = workers.Run, poison
	return &runFleet{fleet: f}
}

func TestRunSurvivesUpgradeFromAndRollbackToTheFirstRelease(t *testing.T) {
	t.Parallel()
	f := newRunFleet(t, firstRelease)
	f.start("released-1", "released-2")

	t.Log("rolling upgrade")
	f.start("current-1")
	f.stop("released-1", "released-2")
	f.publishRanges("current-1", "current-2")

	t.Log("rollback after kill -9")
	f.kill("current-2")
	f.start("released-3")
	f.awaitRange("released-3")

	t.Log("second upgrade")
	f.start("current-3")
	f.stop("released-3")
	f.publishRanges("current-3", "current-4")

	t.Log("a released worker takes over partitions with finished ranges")
	f.launch("released-4")
	f.stop("current-4")
	f.awaitRange("released-4")
	f.start("current-5")
	f.finish(0)
}

// A Seek to the committed offset changes nothing that the first release knows of, but must clear the
// finished ranges. The next worker sees either the Seek in the coordination topic, or only a released
// worker's snapshot.
func TestSeekByTheFirstReleaseClearsFinishedRanges(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"running", "stopped", "snapshot"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			f := newRunFleet(t, firstRelease)
			f.start("current-1")
			f.startBystander("released-1")
			f.publishRanges("current-1", "current-2")
			if when != "running" {
				f.terminate("current-2")
			}
			for p := range partitions {
				f.cli(firstRelease, fmt.Sprintf("seek -topic %s -partition %d -offset %d", topic, p, f.poisonAt))
			}

			f.template.Poison = ""
			switch when {
			case "running":
				f.awaitRange("current-2")
			case "stopped":
				f.start("current-3")
				f.awaitRange("current-3")
			case "snapshot":
				f.joinFromSnapshot("current-3", f.logEnd())
				f.awaitRange("current-3")
			}
			f.verify()
		})
	}
}

// startBystander starts a member of the group that reads another topic.
func (f *runFleet) startBystander(name string) {
	require.NoError(f.t, f.CreateTopic("other", 1, nil))
	f.template.Topics = []string{"other"}
	f.launch(name)
	f.template.Topics = []string{topic}
}

// producePoison appends a poison message to every partition.
func (f *runFleet) producePoison() {
	f.poisonAt = f.produced
	for p := range int32(partitions) {
		_, err := f.Produce(topic, p, testutil.Text(poison))
		require.NoError(f.t, err)
	}
	f.produced++
}

// publishRanges has the only owner finish messages after a poison message in every partition, and
// replaces it. The successor must skip those messages, which shows that the finished ranges are in the
// coordination topic.
func (f *runFleet) publishRanges(owner, successor string) {
	f.t.Helper()
	f.producePoison()
	f.produce(afterPoison)
	f.awaitRange(owner)
	f.terminate(owner)

	f.launch(successor)
	next := f.produced
	f.produce(afterPoison) // these messages reuse the earlier keys, so they finish after any that are redelivered
	f.awaitFinished(successor, next)
	require.Zero(f.t, f.countFinished(successor, f.poisonAt+1), "%s repeated finished messages", successor)
	f.verify()
}

// awaitRange waits until a worker has finished the messages that follow the poison messages.
func (f *runFleet) awaitRange(name string) {
	f.t.Helper()
	f.awaitFinished(name, f.poisonAt+1)
}

func (f *runFleet) awaitFinished(name string, from int64) {
	f.t.Helper()
	f.await(fmt.Sprintf("%s to finish %d messages from offset %d", name, afterPoison, from), func() bool {
		return f.countFinished(name, from) == afterPoison*partitions
	})
}

// countFinished counts the distinct messages in [from, from+afterPoison) that a worker finished.
func (f *runFleet) countFinished(name string, from int64) (n int) {
	for _, offsets := range f.finished(name) {
		for _, offset := range offsets {
			if offset >= from && offset < from+afterPoison {
				n++
			}
		}
	}
	return n
}

// finished returns the distinct offsets that a worker finished in each partition, in order.
func (f *runFleet) finished(name string) (offsets [partitions][]int64) {
	logs, err := testutil.ReadHandoutLogs(f.template.Dir)
	require.NoError(f.t, err)
	if i := slices.IndexFunc(logs, func(l testutil.ProcessLog) bool { return l.Process == name }); i >= 0 {
		for _, m := range logs[i].Finishes {
			offsets[m.Partition] = append(offsets[m.Partition], m.First)
		}
	}
	for p := range offsets {
		slices.Sort(offsets[p])
		offsets[p] = slices.Compact(offsets[p])
	}
	return offsets
}
