package history

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// chunkRecord returns a record at offset 100 that holds one chunk of the snapshot taken at offset upto.
func chunkRecord(upto int64, index, count uint32, chunk []byte) *lease.Record {
	return &lease.Record{Kind: lease.KindSnapshot, Offset: 100, Snapshot: lease.Snapshot{
		Author: id("a"), Upto: upto, Index: index, Count: count, Chunk: chunk}}
}

func TestSnapshotAssemblerValidatesChunks(t *testing.T) {
	for _, c := range []struct {
		name string
		rec  *lease.Record
		ok   bool
	}{
		{"snapshot of offset 0", chunkRecord(0, 0, 1, []byte{1}), true},
		{"snapshot of the previous offset", chunkRecord(99, 0, 1, []byte{1}), true},
		{"snapshot of a negative offset", chunkRecord(-1, 0, 1, []byte{1}), false},
		{"snapshot of the chunk's own offset", chunkRecord(100, 0, 1, []byte{1}), false},
		{"no chunks", chunkRecord(5, 0, 0, []byte{1}), false},
		{"beyond the last chunk", chunkRecord(5, 1, 1, []byte{1}), false},
		{"empty chunk", chunkRecord(5, 0, 1, nil), false},
		{"128 MiB", chunkRecord(5, 0, 1, make([]byte, 128<<20)), true},
		{"more than 128 MiB", chunkRecord(5, 0, 1, make([]byte, 128<<20+1)), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var a assembler
			payload, _, ok := a.add(c.rec)
			assert.Equal(t, c.ok, ok)
			assert.Equal(t, c.ok, bytes.Equal(payload, c.rec.Snapshot.Chunk) && len(payload) > 0)
			assert.Zero(t, a.pending)
			assert.Empty(t, a.open, "a complete snapshot must not be retained")
		})
	}
}

func TestASnapshotHasAtMost1024Chunks(t *testing.T) {
	var a assembler
	for i := range uint32(1024) {
		_, _, complete := a.add(chunkRecord(5, i, 1024, []byte{byte(i)}))
		assert.Equal(t, i == 1023, complete)
		a.add(chunkRecord(6, i, 1025, []byte{1}))
	}
	assert.Empty(t, a.open)
}

func TestAssemblerKeepsTheEightMostRecentlyUpdatedSnapshots(t *testing.T) {
	var a assembler
	for upto := range int64(8) {
		a.add(chunkRecord(upto, 0, 3, []byte{byte(upto)}))
	}
	a.add(chunkRecord(0, 1, 3, []byte{0})) // snapshot 0 becomes the most recently updated
	a.add(chunkRecord(8, 0, 3, []byte{8})) // evicts snapshot 1
	for upto := range int64(9) {
		a.add(chunkRecord(upto, 1, 3, []byte{byte(upto)}))
		payload, _, complete := a.add(chunkRecord(upto, 2, 3, []byte{byte(upto)}))
		require.Equal(t, upto != 1, complete, upto)
		if complete {
			assert.Equal(t, bytes.Repeat([]byte{byte(upto)}, 3), payload)
		}
	}
}

func TestAssemblerLimitsIncompleteSnapshotsTo128MiB(t *testing.T) {
	var a assembler
	chunk := make([]byte, 1<<20)
	for i := range uint32(128) {
		a.add(chunkRecord(5, i, 129, chunk))
	}
	assert.Equal(t, 128<<20, a.pending)
	_, _, complete := a.add(chunkRecord(6, 0, 2, []byte{1}))
	assert.False(t, complete)
	assert.Equal(t, 1, a.pending, "the older, large snapshot must be evicted")
}

func TestAssemblerReturnsHashAndWorldOfACompleteSnapshot(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.log.Own(id("a"))
	s.announce("a")
	want, hash := s.log.World().AppendBinary(nil), s.log.hash
	chunks := rechunk(s.log.TakeSnapshot(), 40)
	var a Assembler
	for i := range chunks {
		chunks[i].Offset = s.next
		got, w, complete, err := a.Add(&chunks[i])
		require.NoError(t, err)
		require.Equal(t, i == len(chunks)-1, complete)
		if complete {
			assert.Equal(t, hash, got)
			assert.Equal(t, want, w.AppendBinary(nil))
		}
	}
	_, _, complete, err := a.Add(chunkRecord(5, 0, 1, []byte("garbage that is long enough")))
	assert.True(t, complete)
	assert.Error(t, err, "the payload is not a valid world state")
}
