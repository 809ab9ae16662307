//go:build compat

package compat

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestReleasedWorkersIgnoreIndexAndGapRecords(t *testing.T) {
	forEachReleaseInParallel(t, builtReleases, func(t *testing.T, release version) {
		f := newFleet(t, release)
		f.start("released-1")
		f.terminate("released-1")
		f.fillShard()
		f.start("current-1")
		f.requestSnapshot()
		var probes []testutil.Message
		var gap, index bool
		for _, value := range testenv.GroupRecords(t, f.Cluster, group) {
			if rec := testenv.Decode(value); rec.Kind == lease.KindProbe {
				gap, index = gap || rec.Probe.Gap.To > 0, index || rec.Probe.Index != ""
				probes = append(probes, testutil.Message{Key: []byte(group), Value: value})
			}
		}
		require.True(t, gap && index)

		f.start("released-2")
		_, err := f.Produce(marshal.MarshalTopic, shard, probes...) // a running worker reads them too
		require.NoError(t, err)
		f.stop("current-1")
		require.Len(t, f.state(release).Instances, 1)
		f.finish(0)
	})
}

// fillShard writes so many harmless records of another group that a current worker then writes a gap
// record and an index of the shard.
func (f *fleet) fillShard() {
	probe := testutil.Message{
		Key: []byte(testenv.GroupsInShard(shard, "neighbour", 1)[0]), Value: wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe}),
	}
	_, err := f.Produce(marshal.MarshalTopic, shard, slices.Repeat([]testutil.Message{probe}, search.MinIndexed)...)
	require.NoError(f.t, err)
}
