//go:build compat

package compat

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

func TestDiscardSurvivesASnapshotByEveryRelease(t *testing.T) {
	// Among the releases that were built, rejecter is the oldest that writes dead letters, and keeper
	// is the oldest that preserves the record of discarded dead letters. They are the second and the
	// third release, unless QUICK is set.
	rejecter, keeper := built(laterReleases)[0], built(level5OrLater)[0]
	var tooOld []string
	for _, release := range built([]version{secondRelease, firstRelease}) { // in the order in which the marshal command prints their names
		tooOld = append(tooOld, string(release)+"-1")
	}
	forEachReleaseInParallel(t, builtReleases, func(t *testing.T, release version) {
		const deadLetterFlag = " -dead-letter-topic " + deadLetterTopic
		f := newFleet(t, release, testutil.WithTopic(deadLetterTopic, 2))
		f.produce(1)
		rejecter.tool(t, rejecter.binary("reject"), f.Addrs()[0], "7")
		waiting := func(v version) int { return len(lines(f.cli(v, "deadletters -json"+deadLetterFlag))) }
		discard := func(filter string) string {
			return current.marshal(t, f.Addrs()[0], "discard -group "+group+deadLetterFlag+filter).output(t)
		}
		require.Equal(t, partitions, waiting(current))

		f.start(append([]string{string(keeper) + "-1"}, tooOld...)...)
		assert.Regexp(t, `(?s)Discarded 1 of `+strconv.Itoa(partitions)+` .*Too old to keep .*: `+strings.Join(tooOld, ", ")+`. Newer workers restore it`, discard(" -partition 3"))
		assert.Equal(t, partitions-1, waiting(keeper))

		t.Log("a released member writes the newest snapshot")
		f.snapshotByRelease()
		if !slices.Contains(level5OrLater, release) {
			f.await("the discard to be written again", func() bool { return f.countInLog("records again which dead letters") > 0 })
		}
		f.await("both versions to see the discard", func() bool { return waiting(current) == partitions-1 && waiting(keeper) == partitions-1 })
		assert.Equal(t, 1, f.countInLog(" discards "))

		t.Log("only workers that are too old to keep the discard remain")
		for name := range f.running {
			if slices.Contains(level5OrLater, f.versionOf(name)) {
				f.terminate(name)
			}
		}
		out := discard(" -partition 4")
		assert.Regexp(t, `The discard may not hold.*show as waiting again`, out)
		f.checkWorkers()
		f.verify()
	})
}
