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

func TestReleasedWorkersIgnoreRecordsThatIndexTheCoordinationTopic(t *testing.T) {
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

// fillShard writes many harmless records of another group to this group's partition of the coordination
// topic. A current worker then writes two records that shorten later searches of that partition: an
// index, and a gap, which marks offsets that need not be read.
func (f *fleet) fillShard() {
	probe := testutil.Message{
		Key: []byte(testenv.GroupsInShard(shard, "neighbour", 1)[0]), Value: wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe}),
	}
	_, err := f.Produce(marshal.MarshalTopic, shard, slices.Repeat([]testutil.Message{probe}, search.MinIndexed)...)
	require.NoError(f.t, err)
}
