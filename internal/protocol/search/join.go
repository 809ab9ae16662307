package search

import (
	"cmp"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The methods in this file need a finished search for one group.

// MaxToken returns the largest fencing token that the records found can have granted, or 0. A larger one
// in Kafka's offsets shows that the group has other records, or has had them.
func (s *Search) MaxToken() int64 {
	t := s.only
	base, found := t.scan.Base()
	if !found || t.last == nil {
		return 0
	}
	tokenBase := base.World.TokenBase()
	for e := range t.Kept(base.From) {
		if tokenBase != 0 {
			break
		}
		switch rec := s.reading.decode(e); rec.Kind {
		case lease.KindBase:
			tokenBase = rec.Base.TokenBase
		case lease.KindJoin:
			tokenBase = rec.Join.TokenBase
		}
	}
	return tokenBase + t.last.Offset
}

// Gap is what a joining process has assumed on the word of an index. It must not use its base before a valid
// gap in the shard says the same. Every reader obeys that gap, so all agree even if the index was wrong.
type Gap struct {
	from     int64 // the offset after the group's last record
	readFrom int64 // from here on, the process has read everything, and found neither a record nor a gap
	certain  bool  // the process has skipped nothing
}

// Gap returns the gap to declare before joining, if there is a base. A process that has read a long range itself
// declares it too, because no other process may skip by an index once the group has a recent record.
func (s *Search) Gap() (gap Gap, needed bool) {
	t := s.only
	if t.last != nil {
		gap.from = t.last.Offset + 1
	}
	gap.readFrom, gap.certain = max(gap.from, t.gapsEnd), len(s.skipped) == 0
	if !gap.certain {
		gap.readFrom = max(gap.readFrom, s.skipped[0].To)
	}
	_, found := t.scan.Base()
	return gap, found && (!gap.certain || s.End()-gap.readFrom >= MinIndexed)
}

// Record returns the Probe that declares the gap. next is the first offset that the process has not read.
func (g Gap) Record(next int64) lease.Record {
	return lease.Record{Kind: lease.KindProbe, Version: lease.WireVersion, Probe: lease.Probe{Gap: lease.Span{From: g.from, To: next}}}
}

// Check examines the group's messages after the search's End, in order, until one decides. That one confirms
// the gap if it declares the same gap validly, whoever wrote it. Otherwise the process must search again.
func (g Gap) Check(rec *lease.Record) (decided, confirmed bool) {
	declared, isGap := history.GapOf(rec)
	if rec.Kind == lease.KindProbe && !isGap {
		return false, false
	}
	return true, g.certain || isGap && declared.From == g.from && declared.To >= g.readFrom
}

// SilentSince returns the timestamp of the group's last record or, without one, of the shard's oldest
// record. It returns nil if the shard is empty.
func (s *Search) SilentSince() *Entry { return cmp.Or(s.only.last, s.oldest) }

// Waiter returns the BaseWaiter for a search that has found no base, or only a partial one. It continues at
// the search's End.
func (s *Search) Waiter(nonce uint64, now time.Duration) *history.BaseWaiter {
	t := s.only
	if _, found := t.scan.Base(); !found && len(s.skipped) > 0 { // no gap covers what was skipped
		t.from = s.skipped[0].To
		t.Rescan()
	}
	b := history.NewBaseWaiter(t.scan, s.End()-1, nonce, now)
	if e := s.SilentSince(); e != nil {
		b.SilentSince(e.Timestamp, e.BrokerTime)
	}
	return b
}
