package inspection

import (
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// baseFinder finds where a replay of the coordination topic can start for each group in a shard,
// and which topic the records were written to.
type baseFinder struct {
	own      lease.TopicID // the topic being read
	start    int64
	reading  coordlog.Decoder
	scans    map[string]*history.Scan
	bases    map[string]*history.Base // each group's oldest base
	written  lease.TopicID            // the first topic ID found in a Join
	original bool                     // a Join names the topic being read, so it is no copy
}

// visit examines the next message and reports whether more are needed.
func (b *baseFinder) visit(e *coordlog.Entry) bool {
	b.reading.Decode(e)
	rec := &b.reading.Record
	if rec.Kind == lease.KindJoin {
		if b.written.IsZero() {
			b.written = rec.Join.TopicID
		}
		b.original = b.original || rec.Join.TopicID.Same(b.own)
	}
	if b.start == 0 {
		return !b.original
	}
	group := string(e.Key)
	if b.bases[group] != nil {
		return true
	}
	s := b.scans[group]
	if s == nil {
		s = history.NewScan(lease.TopicID{}, b.start)
		b.scans[group] = s
	}
	s.Add(rec, e.Value)
	if base, ok := s.Base(); ok {
		b.bases[group] = &base
		delete(b.scans, group)
	}
	return true
}

// base returns where a group's replay starts, or nil if it cannot. The replay modifies the result,
// so it can be used only once.
func (b *baseFinder) base(group string) *history.Base {
	if b.start > 0 {
		return b.bases[group]
	}
	id := b.own
	if !b.original && !b.written.IsZero() {
		id = b.written
	}
	return &history.Base{World: lease.NewWorld(id)}
}
