package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// These limits bound the memory for incomplete snapshots, whatever is written to the topic.
const (
	maxChunks  = 1024
	maxOpen    = 8         // incomplete snapshots
	maxPending = 128 << 20 // total bytes of their chunks
)

// assembler reassembles snapshots from their chunks. Chunks of several authors may be interleaved,
// and chunks may be repeated, missing or invalid. At a limit, the snapshot that has gone longest
// without a chunk is dropped.
type assembler struct {
	open    []*pending // ordered by their latest chunk, oldest first
	pending int        // total bytes in open
}

// pending is an incomplete snapshot.
type pending struct {
	id     snapshotID
	chunks [][]byte
	pieces []string // of the checkpoint, parallel to chunks
	left   uint32
	size   int
}

type snapshotID struct {
	author lease.InstanceID
	upto   int64
	count  uint32
}

func (a *assembler) clone() assembler {
	c := *a
	c.open = make([]*pending, len(a.open))
	for i, p := range a.open {
		q := *p
		q.chunks, q.pieces = slices.Clone(p.chunks), slices.Clone(p.pieces)
		c.open[i] = &q
	}
	return c
}

// add stores one chunk. If that completes a snapshot, it returns the payload and the checkpoint.
func (a *assembler) add(rec *lease.Record) (payload []byte, checkpoint string, complete bool) {
	s := &rec.Snapshot
	if s.Count == 0 || s.Count > maxChunks || s.Index >= s.Count || len(s.Chunk) == 0 || len(s.Chunk) > maxPending ||
		s.Upto < 0 || s.Upto >= rec.Offset {
		return nil, "", false
	}
	p := a.get(snapshotID{s.Author, s.Upto, s.Count})
	if p.chunks[s.Index] == nil {
		p.chunks[s.Index], p.pieces[s.Index] = bytes.Clone(s.Chunk), s.Extension
		p.size += len(s.Chunk) + len(s.Extension)
		a.pending += len(s.Chunk) + len(s.Extension)
		p.left--
	}
	for a.pending > maxPending {
		a.drop(0) // this may drop p itself
	}
	if p.left > 0 || len(a.open) == 0 {
		return nil, "", false
	}
	a.drop(len(a.open) - 1)
	return slices.Concat(p.chunks...), strings.Join(p.pieces, ""), true
}

// get returns the incomplete snapshot with this ID, creating it if necessary, and moves it to the
// end of a.open.
func (a *assembler) get(id snapshotID) *pending {
	i := slices.IndexFunc(a.open, func(p *pending) bool { return p.id == id })
	var p *pending
	if i >= 0 {
		p = a.open[i]
		a.open = slices.Delete(a.open, i, i+1)
	} else {
		if len(a.open) == maxOpen {
			a.drop(0)
		}
		p = &pending{id: id, chunks: make([][]byte, id.count), pieces: make([]string, id.count), left: id.count}
	}
	a.open = append(a.open, p)
	return p
}

func (a *assembler) drop(i int) {
	a.pending -= a.open[i].size
	a.open = slices.Delete(a.open, i, i+1)
}

// A snapshot's payload is the rolling hash at its upto (8 bytes, little-endian), followed by the
// canonical encoding of the world state.
const hashSize = 8

func appendPayload(b []byte, hash uint64, w *lease.World) []byte {
	return w.AppendBinary(binary.LittleEndian.AppendUint64(b, hash))
}

func parsePayload(payload []byte) (hash uint64, w *lease.World, err error) {
	if len(payload) < hashSize {
		return 0, nil, errors.New("a snapshot without a hash")
	}
	w, err = lease.ParseWorld(payload[hashSize:])
	return binary.LittleEndian.Uint64(payload), w, err
}
