package coordlog

import "bytes"

// MaxBacklog is the capacity of a Backlog in bytes.
const MaxBacklog = 16 << 20

// Backlog holds entries until a replay of the coordination topic is ready for them. Any amount can
// arrive in that time, so a full Backlog drops everything and the caller reads the shard again. The
// zero value is empty.
type Backlog struct {
	Entries []Entry
	Overrun bool // the entries were dropped, and no more are kept
	size    int
}

// Add appends a copy of e.
func (b *Backlog) Add(e *Entry) {
	const entryOverhead = 96 // bytes
	if b.size += len(e.Key) + len(e.Value) + entryOverhead; b.size > MaxBacklog {
		b.Entries, b.Overrun = nil, true
	}
	if !b.Overrun {
		c := *e
		c.Key, c.Value = bytes.Clone(e.Key), bytes.Clone(e.Value)
		b.Entries = append(b.Entries, c)
	}
}
