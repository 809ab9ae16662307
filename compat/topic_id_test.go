//go:build compat

package compat

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

// A Seek names the ID of a deleted topic, and an owner of the current version corrects it. Every
// release must then see the existing topic's offset, and a released worker must continue from that
// offset.
func TestReleasesReadTheCorrectedOffsetAfterASeekInADeletedTopic(t *testing.T) {
	forEachReleaseInParallel(t, builtReleases, func(t *testing.T, release version) {
		f := newFleet(t, release)
		f.start("current-1")
		f.seekInDeletedTopic()
		releaseHasTheOffset := func() bool {
			for _, key := range f.state(release).Keys {
				if key.Partition == 0 {
					return key.Next == f.produced
				}
			}
			return false
		}
		// The Seek restarts the partition, which would repeat a message that the worker is handling.
		f.await("the release to read the corrected offset", releaseHasTheOffset)
		f.produce(5)
		f.awaitCommits()
		f.await("the release to read the next offset", releaseHasTheOffset)

		f.start("released-1")
		f.requestSnapshot() // every member compares the snapshot with its own world state
		f.stop("current-1")
		assert.Zero(t, f.finish(0).Duplicates)
	})
}

// seekInDeletedTopic writes the records of a tool whose Seek of partition 0 names an unknown topic ID.
func (f *fleet) seekInDeletedTopic() {
	seek := lease.Directive{Kind: lease.Seek, Key: lease.Key{Topic: topic}, TopicID: lease.TopicID{1}, Next: 1 << 20, Epoch: lease.NoEpoch}
	for i, r := range []lease.Record{
		{Kind: lease.KindJoin, Join: lease.Join{Client: "tool", TTL: leaseTTL, MaxVersion: lease.WireVersion}},
		{Kind: lease.KindDirective, Directive: seek},
		{Kind: lease.KindLeave},
	} {
		r.Instance, r.Seq, r.Version = lease.InstanceID{1}, uint64(i+1), lease.WireVersion
		_, err := f.Produce(marshal.MarshalTopic, shard, testutil.Message{Key: []byte(group), Value: wire.AppendRecord(nil, &r)})
		require.NoError(f.t, err)
	}
}
