//go:build compat

package compat

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestFirstReleaseToleratesPartitionConditionsOfNewerWorkers(t *testing.T) {
	t.Parallel()
	f := newRunFleet(t, firstRelease)
	f.start("current-1")
	f.startBystander("released-1")
	f.publishRanges("current-1", "current-2")
	conditions := func() int { return strings.Count(f.cli(current, "state"), `"conditions"`) }
	f.await("a condition for every poison message", func() bool { return conditions() >= partitions })
	f.verify()

	f.kill("current-2")
	f.start("released-2")
	f.awaitRange("released-2")
	require.Zero(t, conditions(), "the conditions must end with the claim")
	f.checkWorkers()
	f.verify()
}

func TestPartitionConditionsAreReadableAcrossVersions(t *testing.T) {
	inBothDirections(t, built(laterReleases), func(f *fleet, writer, reader string) {
		r := withRun(f)
		r.start(writer)
		r.producePoison()
		f.await("a condition for every poison message", func() bool {
			return !slices.ContainsFunc(f.state(f.versionOf(reader)).Keys, func(k marshal.KeyState) bool {
				return len(k.Conditions) != 1 || k.Conditions[0].Kind != "retrying" || k.Conditions[0].Offset != r.poisonAt
			})
		})
		f.verify()
	})
}
