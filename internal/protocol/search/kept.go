package search

import (
	"bytes"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// These constants limit the weight of the messages in memory. A message weighs its size in bytes, but a
// snapshot's chunk weighs less, so that the largest snapshot fits.
const (
	maxKept       = 16 << 20 // for one group
	maxKeptInAll  = 64 << 20 // beyond this, the groups of a search get equal shares of it
	entryOverhead = 96
	chunkDiscount = 8
)

// kept holds a group's messages in order. If they weigh too much it holds the oldest, because those
// complete a snapshot that begins in the next window.
type kept struct {
	entries []keptEntry
	weight  int
	cut     bool // the messages from offset cutAt on are missing
	cutAt   int64
}

type keptEntry struct {
	Entry
	weight int
}

// add appends a copy of e, if it fits.
func (k *kept) add(e *Entry, kind lease.Kind, limit int) {
	if k.cut {
		return
	}
	c := keptEntry{*e, len(e.Key) + len(e.Value) + entryOverhead}
	c.Key, c.Value = bytes.Clone(e.Key), bytes.Clone(e.Value)
	if kind == lease.KindSnapshot {
		c.weight /= chunkDiscount
	}
	k.entries, k.weight = append(k.entries, c), k.weight+c.weight
	k.limit(limit)
}

// prepend puts older messages in front.
func (k *kept) prepend(older kept, limit int) {
	if older.cut {
		*k = older
		return
	}
	k.entries, k.weight = slices.Insert(k.entries, 0, older.entries...), k.weight+older.weight
	k.limit(limit)
}

func (k *kept) limit(limit int) {
	for k.weight > limit {
		last := len(k.entries) - 1
		k.cut, k.cutAt, k.weight = true, k.entries[last].Offset, k.weight-k.entries[last].weight
		k.entries = slices.Delete(k.entries, last, last+1)
	}
}
