//go:build compat

package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// partitionOf returns the flags that select a partition of the given worker.
func (f *fleet) partitionOf(worker string) string {
	return fmt.Sprint(" -topic orders -partition ", slices.IndexFunc(f.offsets(), func(o committedOffset) bool { return o.owner() == worker }))
}

func TestPauseAndDrainAreRefusedForWorkersOfTheFirstRelease(t *testing.T) {
	t.Parallel()
	f := newFleet(t, firstRelease)
	f.start("released-1", "current-1")
	for _, args := range []string{"pause -topic orders", "pause -n" + f.partitionOf("released-1"), "drain -client released-1"} {
		r := current.marshal(t, f.Addrs()[0], args+" -group "+group)
		assert.Equal(t, 1, r.code, args)
		assert.Regexp(t, `too old to obey a \w+: released-1; nothing was changed`, r.stderr)
	}

	paused := f.partitionOf("current-1")
	assert.Contains(t, f.cli(current, "pause"+paused), "if they get the partition: released-1")
	assert.Equal(t, 1, strings.Count(f.cli(current, "drain -client current-1"), `"stays":"the members that could take it are too old`))
	f.cli(current, "resume"+paused)
	f.await("the released worker to own everything", func() bool {
		f.produce(1)
		return !slices.ContainsFunc(f.offsets(), func(o committedOffset) bool { return o.owner() != "released-1" })
	})
	f.cli(current, "undrain -client current-1")
	f.start("released-2") // this worker replays the pause and drain directives
	assert.Zero(t, f.finish(0).Duplicates)
}

func TestPauseSurvivesARollbackToTheFirstRelease(t *testing.T) {
	t.Parallel()
	f := newFleet(t, firstRelease)
	f.start("current-1")
	const first = " -topic orders -partition 0"
	f.cli(current, "pause"+first)

	t.Log("rollback: the release ignores the pause, and writes the newest snapshot")
	f.kill("current-1")
	f.start("released-1")
	f.requestSnapshot()
	assert.Regexp(t, `"pause_ignored".*released-1 is too old`, f.cli(current, "why"+first))

	t.Log("second upgrade")
	f.terminate("released-1")
	stoppedAt := f.produced
	f.launch("current-2")
	for range 2 {
		f.produce(5)
		f.await("the other partitions", func() bool {
			return !slices.ContainsFunc(f.offsets()[1:], func(o committedOffset) bool { return o.Offset != f.produced })
		})
	}
	assert.Equal(t, stoppedAt, f.offsets()[0].Offset)
	f.cli(current, "resume"+first)
	f.awaitCommits()
	f.finish(0)
}

func TestSkipWorksInAGroupWithTheFirstRelease(t *testing.T) {
	t.Parallel()
	f := newRunFleet(t, firstRelease)
	f.start("current-1")
	f.startBystander("released-1")
	for p := range int32(partitions) {
		offset, err := f.Produce(topic, p, testutil.Text(poison))
		require.NoError(t, err)
		f.cli(current, fmt.Sprintf("skip -topic orders -partition %d -offset %d", p, offset))
	}
	f.produced++
	f.awaitCommits()
	f.start("released-2")
	f.verify()
}

// Each version's command controls the other version's worker.
func TestPauseAndDrainCommandsWorkAcrossVersions(t *testing.T) {
	forEachReleaseInParallel(t, built(laterReleases), func(t *testing.T, release version) {
		f := newFleet(t, release)
		f.start("released-1", "current-1")
		for worker, command := range map[string]version{"released-1": current, "current-1": release} {
			f.cli(command, "pause -topic orders")
			pausedAt := f.produced
			f.produce(1)
			f.cli(command, "drain -client "+worker)
			for _, k := range f.state(command).Keys {
				assert.NotEqual(t, worker, k.Client)
				assert.Equal(t, pausedAt, k.Next)
			}
			f.cli(command, "resume -topic orders")
			f.awaitCommits()
			f.cli(command, "undrain -client "+worker)
			f.awaitBalance()
		}
		assert.Zero(t, f.finish(0).Duplicates)
	})
}
