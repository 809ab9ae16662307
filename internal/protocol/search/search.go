// Package search reads a shard backwards until it has found a base for one group, or for every group
// (docs/contributing/protocol.md §7). It decides which offsets to read, and does no I/O. Read search.go first.
//
//   - A [Search] asks for one window of offsets after another. skip.go has the rules for leaving some out.
//   - A [Trail] collects one group's records, so that the replay need not read them again.
//   - An [Index] says where each group has last written. Each worker keeps one in an [Indexer].
//   - join.go has what a worker must do after a search, before it joins.
package search

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A window is a tenth of what has been read, so that the last one goes little beyond the base.
const (
	firstWindow    = 4096 // offsets, because the size of the records is still unknown
	windowShare    = 10
	minWindowBytes = 1 << 20
	maxWindowBytes = 32 << 20
	batchOverhead  = 70 // the bytes that Kafka adds to a single record
)

// Purpose says how far a search may rely on indexes.
type Purpose uint8

// The purposes.
const (
	ToCheck Purpose = iota // it ignores them
	ToJoin                 // it skips only what can hold no valid lease; see [Search.Gap]
	ToShow                 // it skips all that they rule out
)

// Options describe a search.
type Options struct {
	TopicID    lease.TopicID
	Decoder    Decoder
	Start, End int64 // the range to search; Start is the shard's first offset
	Likely     int64 // the base is probably at or after this offset, so no window crosses it
	Purpose    Purpose
	Known      []*Index     // from earlier reads of the same log; the search does not modify them
	Absent     []lease.Span // in which the caller has found no message of Group; they do not count as skipped

	// Group is the group to search for. If it is empty, the search is for the MaxGroups most recently
	// active groups whose names Wants accepts.
	Group     string
	Wants     func(name string) bool
	MaxGroups int

	Window int64 // if set, the offsets in each window; it lets simulations use short logs
}

// Search is the state of one search. The caller repeats Next, Add for each message of the window, and
// Advance. It is not safe for concurrent use.
type Search struct {
	options Options
	reading reading
	cursor  int64 // the offsets from here on have been read or skipped
	length  int64 // of the next window
	bytes   int64 // read since the last skip
	over    bool
	window  window

	open       map[string]*Trail
	closed     map[string]bool
	groups     int // the trails, open or closed, whose key has proved to be a group
	overflowed bool
	only       *Trail // of options.Group

	oldest *Entry // the oldest message read, without its key and value
	newest int64  // the largest timestamp read

	learned         *Index
	written         lease.Span // the range of the newest index read
	widest, nearest *Index     // of the indexes read: the one that reaches furthest back, and the oldest
	expired         bool       // no record below the cursor can be the renewal of a valid lease
	skipped         []lease.Span
	ruledOut        lease.Span // by the index of the last skip
}

// window is what a Search knows of the range that is being read.
type window struct {
	lease.Span
	index   *Index
	bytes   int64
	newest  int64 // the largest timestamp
	indexed bool  // it holds an index
	share   int   // how much each trail may keep
}

// New returns a search that has read nothing.
func New(o Options) *Search {
	o.End = max(o.Start, o.End)
	s := &Search{
		options: o, reading: reading{decoder: o.Decoder}, cursor: o.End, length: firstWindow,
		open: map[string]*Trail{}, closed: map[string]bool{}, learned: NewIndex(lease.Span{From: o.End, To: o.End}),
	}
	if o.Group != "" {
		s.only = newTrail(o.Group, o)
		s.open[o.Group] = s.only
		s.skipAbsent()
	}
	return s
}

// Next returns the next window, which may be empty, or false if the search is over. Calling it again
// without Advance starts the window again.
func (s *Search) Next() (lease.Span, bool) {
	if s.over {
		return lease.Span{}, false
	}
	o := &s.options
	span := lease.Span{From: s.cursor - min(cmp.Or(o.Window, s.length), s.Left()), To: s.cursor}
	if span.Contains(o.Likely) {
		span.From = o.Likely
	}
	for _, t := range s.open { // all readers give up on a better base at the same offset
		if t.partial && span.Contains(t.floor) {
			span.From = t.floor
		}
	}
	s.window = window{Span: span, index: NewIndex(span), share: maxKept}
	kept := 0
	for _, t := range s.open {
		t.begin(span.From)
		kept += t.kept.weight
	}
	if kept > maxKeptInAll {
		s.window.share = maxKeptInAll / len(s.open)
	}
	return span, true
}

// Add processes the window's next message, whatever its key.
func (s *Search) Add(e *Entry) {
	w := &s.window
	w.bytes += int64(len(e.Key) + len(e.Value) + batchOverhead)
	w.newest = max(w.newest, e.Timestamp)
	if s.oldest == nil || e.Offset < s.oldest.Offset {
		s.oldest = withoutContent(e)
	}
	if x := w.index.add(e, &s.reading, s.options.TopicID); x != nil {
		s.noteIndex(x)
	}
	t := s.open[string(e.Key)]
	if t == nil && s.only == nil && !s.closed[string(e.Key)] {
		t = s.admit(e)
	}
	if t == nil {
		return
	}
	rec := s.reading.decode(e)
	if !t.isGroup && ProvesGroup(rec) {
		t.isGroup = true
		s.groups++
	}
	t.add(e, rec, w.share)
}

// admit starts the trail of a key, or returns nil. Keys that may be no group have a limit of their own, so
// that another program's records cannot crowd groups out.
func (s *Search) admit(e *Entry) *Trail {
	name := string(e.Key)
	if s.overflowed || name == "" || len(name) > lease.MaxLabel || !s.options.Wants(name) {
		return nil
	}
	if ProvesGroup(s.reading.decode(e)) {
		if s.overflowed = s.groups >= s.options.MaxGroups; s.overflowed {
			return nil
		}
	} else if len(s.open)+len(s.closed)-s.groups >= s.options.MaxGroups {
		return nil
	}
	t := newTrail(name, s.options)
	t.begin(s.window.From)
	s.open[name] = t
	return t
}

// Advance ends the window, and returns the trails that are now complete, sorted by name.
func (s *Search) Advance() (complete []*Trail) {
	w := &s.window
	if s.only != nil && s.only.fresh.last != nil && s.ruledOut.Contains(s.only.fresh.last.Offset) {
		s.Distrust()
		return nil
	}
	again := false
	for _, t := range s.open {
		again = t.obeyGaps() || again
	}
	if again {
		return nil
	}
	s.cursor, s.newest = w.From, max(s.newest, w.newest)
	for _, name := range slices.Sorted(maps.Keys(s.open)) {
		if t := s.open[name]; t.end(&s.reading, w.share, s.Left() == 0) {
			complete = append(complete, t)
			s.closed[name] = true
			delete(s.open, name)
		}
	}
	s.learned.merge(w.index)
	for _, x := range s.indexes() {
		s.learned.merge(x)
	}
	if s.over = s.Left() == 0 || len(s.open) == 0 && (s.only != nil || s.overflowed); !s.over {
		s.bytes += w.bytes
		recordSize := max(w.bytes/(w.To-w.From), batchOverhead)
		s.length = 1 + min(max(s.bytes/windowShare, minWindowBytes), maxWindowBytes)/recordSize
		s.skip()
	}
	return complete
}

// Truncated notes that the shard now starts at a later offset. The caller continues with Next.
func (s *Search) Truncated(start int64) { s.options.Start = max(s.options.Start, start) }

// Distrust starts the search for one group again, without indexes.
func (s *Search) Distrust() {
	s.options.Purpose = ToCheck
	*s = *New(s.options)
}

// Left returns how many offsets lie below those that have been searched.
func (s *Search) Left() int64 { return max(s.cursor-s.options.Start, 0) }

// End returns the offset after the range of the search.
func (s *Search) End() int64 { return s.options.End }

// Trail returns the trail of Options.Group.
func (s *Search) Trail() *Trail { return s.only }

// Index returns what the search has read and what the indexes that it has met add to that.
func (s *Search) Index() *Index { return s.learned }

// Skipped returns the ranges that were left out on the word of an index, the newest first.
func (s *Search) Skipped() []lease.Span { return s.skipped }

// Overflowed reports whether the shard has more than Options.MaxGroups groups.
func (s *Search) Overflowed() bool { return s.overflowed }

// MaxTimestamp returns the largest timestamp that was read, in Unix milliseconds.
func (s *Search) MaxTimestamp() int64 { return s.newest }

func withoutContent(e *Entry) *Entry {
	return &Entry{Offset: e.Offset, Timestamp: e.Timestamp, BrokerTime: e.BrokerTime}
}
