package search

import (
	"cmp"
	"iter"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Trail holds what a search has found of one group. It is complete once it has a base, or reaches the
// start of the shard.
type Trail struct {
	name    string
	topicID lease.TopicID
	isGroup bool
	from    int64 // the first offset of the latest window
	fresh   findings

	scan    *history.Scan // from the latest window on
	hopeful bool          // a Snapshot or Base has been read; until then, only the last window completes scan
	partial bool          // a partial base has been found
	floor   int64         // where the search for a better base than that one ends
	inexact bool          // scan has missed records that were not kept

	kept  kept
	spans []lease.Span // the ranges that hold the group's records and Probes, oldest first
	first *Entry       // the oldest and
	last  *Entry       // the newest record of the group, without content

	void      []lease.Span // what valid gaps have taken out of the history
	undecided *gap         // a gap whose validity depends on older offsets
	gapsEnd   int64        // the offset after the newest gap
}

// findings are what one window holds of a group.
type findings struct {
	kept        kept
	span        lease.Span
	first, last *Entry
	gaps        []gap
	latest      int64 // the offset of the latest record or gap, or -1
	undecided   *gap
}

// gap is a Probe that declares one.
type gap struct {
	lease.Span
	offset   int64
	previous int64 // the offset of the record or gap before it, or -1 if the window has none
}

func newTrail(name string, o Options) *Trail { return &Trail{name: name, topicID: o.TopicID} }

// begin starts a window.
func (t *Trail) begin(from int64) {
	t.from, t.fresh = from, findings{latest: -1}
	t.Rescan()
}

// add processes the group's next message in the window.
func (t *Trail) add(e *Entry, rec *lease.Record, limit int) {
	if t.Voids(e.Offset) {
		return
	}
	f := &t.fresh
	if f.span.To == 0 {
		f.span.From = e.Offset
	}
	f.span.To = e.Offset + 1
	if span, ok := history.GapOf(rec); ok {
		f.gaps = append(f.gaps, gap{span, e.Offset, f.latest})
		f.latest, t.gapsEnd = e.Offset, max(t.gapsEnd, e.Offset+1)
	} else if rec.Kind != lease.KindProbe {
		if f.latest, f.last = e.Offset, withoutContent(e); f.first == nil {
			f.first = f.last
		}
	}
	t.hopeful = t.hopeful || rec.Kind == lease.KindSnapshot || rec.Kind == lease.KindBase
	t.scan.Add(rec, e.Value)
	f.kept.add(e, rec.Kind, limit)
}

// obeyGaps adds the valid gaps to t.void. It reports whether the window must be read again, because
// something void has been used. That needs a wrong index, or a process that stopped right after its gap.
func (t *Trail) obeyGaps() (again bool) {
	f := &t.fresh
	if u := t.undecided; u != nil {
		f.gaps = append(f.gaps, gap{u.Span, u.offset, f.latest})
	}
	for _, g := range slices.Backward(f.gaps) {
		switch {
		case g.previous >= g.To || t.Voids(g.offset-1): // it is invalid, or was obeyed in an earlier reading
		case g.previous < 0 && g.To < t.from:
			f.undecided = &g
		default:
			t.void = append(t.void, lease.Span{From: g.From, To: g.offset})
			t.scan.Void(t.void)
			base, found := t.scan.Base()
			if g.previous >= g.From || found && t.Voids(base.World.Last()) {
				return true
			}
		}
	}
	return false
}

// end ends the window, and reports whether the trail is complete.
func (t *Trail) end(r *reading, limit int, lastWindow bool) bool {
	if t.hopeful || lastWindow {
		for e := range t.Kept(0) {
			t.scan.Add(r.decode(e), e.Value)
		}
	}
	f := t.fresh
	t.fresh, t.undecided, t.inexact = findings{}, f.undecided, t.kept.cut
	t.kept.prepend(f.kept, limit)
	if f.span.To > 0 {
		t.spans = slices.Insert(t.spans, 0, f.span)
	}
	t.first, t.last = cmp.Or(f.first, t.first), cmp.Or(t.last, f.last)

	base, found := t.scan.Base()
	if base.Partial && !t.partial {
		t.partial, t.floor = true, base.From-history.CheckpointReach
	}
	return lastWindow || found && !base.Partial || t.partial && t.from <= t.floor
}

// below returns the start of the void span that reaches up to offset, or offset if there is none.
func (t *Trail) below(offset int64) int64 {
	if t.Voids(offset - 1) {
		return t.void[len(t.void)-1].From
	}
	return offset
}

// Name returns the group's name.
func (t *Trail) Name() string { return t.name }

// IsGroup reports whether a record has shown that the name is a group's.
func (t *Trail) IsGroup() bool { return t.isGroup }

// From returns the lowest offset that was searched.
func (t *Trail) From() int64 { return t.from }

// Last returns the offset and timestamp of the group's last record, or nil if none was found.
func (t *Trail) Last() *Entry { return t.last }

// Scan returns the scan of the records that were found. It has the base, if there is one.
func (t *Trail) Scan() *history.Scan { return t.scan }

// NeedsRescan reports whether the choice of the base may depend on records that did not fit in memory. The
// caller must then pass all of the group's records to the result of Rescan.
func (t *Trail) NeedsRescan() bool {
	_, found := t.scan.Base()
	return t.inexact && (t.partial || !found)
}

// Rescan replaces the scan with an empty one, and returns that.
func (t *Trail) Rescan() *history.Scan {
	t.scan, t.inexact = history.NewScan(t.topicID, t.from), false
	t.scan.Void(t.void)
	return t.scan
}

// Voids reports whether a valid gap has taken an offset out of the group's history.
func (t *Trail) Voids(offset int64) bool { return history.Within(t.void, offset) }

// Kept yields the group's oldest messages from an offset on. Unkept says where the others are.
func (t *Trail) Kept(from int64) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		for i := range t.kept.entries {
			if e := &t.kept.entries[i].Entry; e.Offset >= from && !yield(e) {
				return
			}
		}
	}
}

// Unkept returns the ranges from an offset on whose messages did not fit in memory, oldest first. The
// caller reads them again, and leaves out the offsets that the trail Voids.
func (t *Trail) Unkept(from int64) (spans []lease.Span) {
	for _, s := range t.spans {
		if s.From = max(s.From, from, t.kept.cutAt); t.kept.cut && s.From < s.To {
			spans = append(spans, s)
		}
	}
	return spans
}
