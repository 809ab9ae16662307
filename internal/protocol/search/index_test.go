package search

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// storedIndex is an encoded index of the groups in a shard, as stored in the coordination topic. Every
// later release must be able to read it.
const storedIndex = "\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" + "\x64\xc8\x01\x02" + "\x05\x08junk" + "\xc2\x01\x0fbilling"

func parseIndex(encoded string, offset int64) *Index {
	return IndexOf(&lease.Record{Kind: lease.KindProbe, Offset: offset, Probe: lease.Probe{Index: encoded}}, topicID)
}

func TestShardIndexEncodingIsStable(t *testing.T) {
	x := NewIndex(lease.Span{From: 100, To: 300})
	x.Note("billing", 299, true)
	x.Note("junk", 105, false)
	assert.Equal(t, storedIndex, x.Record(topicID).Probe.Index)
	assert.Equal(t, x, parseIndex(storedIndex+"a later field", 300))
	assert.Nil(t, parseIndex(storedIndex, 299), "an index that covers offsets after its own must be rejected")
	assert.Nil(t, parseIndex("\x08"+storedIndex[1:], 300), "an index of another coordination topic must be rejected")
	for length := range len(storedIndex) {
		assert.Nil(t, parseIndex(storedIndex[:length], 300), "truncated to %d bytes", length)
	}
}

func FuzzIndex(f *testing.F) {
	f.Add(storedIndex, int64(300))
	f.Fuzz(func(t *testing.T, encoded string, offset int64) {
		x := parseIndex(encoded, offset)
		if x == nil {
			return
		}
		require.True(t, 0 <= x.From && x.From <= x.To && x.To <= offset && x.size <= maxIndexSize)
		for _, k := range x.keys {
			require.True(t, x.Contains(k.last))
		}
		require.Equal(t, x, parseIndex(x.Record(topicID).Probe.Index, offset))
	})
}

func TestIndexesStaySmallAndSearchesShortWithManyGroups(t *testing.T) {
	s, indexBytes := newShard(t), 0
	name := func(pod int) string { return fmt.Sprintf("%0200d", pod) } // long, so that few fill an index
	for pod := range 1500 {
		s.base(name(pod))
		if rec, due := s.indexer.Due(0); due {
			require.LessOrEqual(t, len(rec.Probe.Index), maxIndexSize)
			indexBytes += len(rec.Probe.Index)
			s.add(name(pod), rec)
		}
		s.addHeartbeats("neighbour", 300)
	}
	assert.LessOrEqual(t, int64(indexBytes), bytesPerRecord*s.end())
	found := s.search(Options{Group: name(3), Purpose: ToJoin})
	assert.Len(t, s.replayed(found.Trail()), 1)
	assert.Greater(t, len(found.Skipped()), 1, "one index leads to the next")
	assert.Less(t, found.read, s.end()/3)
}

func TestShardIndexIsDueOnlyIfItCoversMoreThanThePreviousIndex(t *testing.T) {
	s := newShard(t)
	due := func(k *Indexer, start int64) bool {
		_, due := k.Due(start)
		return due
	}
	s.addHeartbeats("neighbour", MinIndexed-1)
	assert.False(t, due(s.indexer, 0), "a small shard")
	s.addHeartbeats("neighbour", 1)
	assert.True(t, due(s.indexer, 0))
	assert.False(t, due(s.indexer, 0), "an index was just written")

	s.add("late", NewIndex(lease.Span{From: s.end(), To: s.end()}).Record(topicID))
	assert.True(t, due(s.indexer, 0), "the newest index does not reach as far back")

	s.index()
	s.base("g")
	restarted := NewIndexer(topicID, s, s.end())
	restarted.Learn(s.search(Options{Group: "g", Purpose: ToJoin}).Search)
	assert.Equal(t, s.indexer.Index(), restarted.Index())
	assert.False(t, due(restarted, 0))
}
