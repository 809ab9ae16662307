package history

import (
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Scan finds the newest base in a range of the shard, from a given offset to the end.
type Scan struct {
	topicID lease.TopicID
	from    int64
	last    int64 // offset of the group's latest record; initially from-1, because earlier records are unknown
	chunks  assembler
	base    Base
	found   bool
	err     error
	void    []lease.Span // see Void

	extended bool // the base or a later record has extension state that an old member's snapshot lacks
	newer    bool // a record after the base is in a newer version, so that reading the log might stop there
}

// NewScan returns a Scan that starts at offset from. If from is 0, that is itself a base unless a
// newer one is found. The caller must pass all of the group's records from that offset on to Add,
// in order.
func NewScan(topicID lease.TopicID, from int64) *Scan {
	s := &Scan{topicID: topicID, from: from, last: from - 1}
	if from == 0 {
		s.base, s.found = emptyBase(topicID, 0), true
	}
	return s
}

// Void names the spans that valid gaps have taken out of the history. The caller does not pass their
// records, and the Scan rejects a snapshot that was announced there.
func (s *Scan) Void(spans []lease.Span) { s.void = spans }

// Add processes the group's next record. value is the message's raw value.
func (s *Scan) Add(rec *lease.Record, value []byte) {
	switch rec.Kind {
	case lease.KindProbe:
		return
	case lease.KindSnapshot:
		s.addChunk(rec)
	case lease.KindBase:
		s.addBase(rec)
	case lease.KindNewer:
		s.newer = true
	case lease.KindJoin, lease.KindDirective:
		if extension.NeedsCheckpoint(rec) {
			s.extended = true
		}
	}
	s.last = max(s.last, rec.Offset)
}

// addBase adopts a Base record if it is valid. A scan that started after the Base's seen+1 cannot
// know whether the group wrote records in between, and must reject it. Starting s.last at from-1
// achieves that, by assuming that the last unread record was the group's.
func (s *Scan) addBase(rec *lease.Record) {
	if validBase(rec, s.last) {
		s.take(emptyBase(s.topicID, rec.Offset))
		s.extended = false
	}
}

// addChunk adopts a snapshot once it is complete, provided that the scan covers every record after
// its upto.
func (s *Scan) addChunk(rec *lease.Record) {
	older := s.found && rec.Snapshot.Upto+1 <= s.base.From
	if rec.Snapshot.Upto+1 < s.from || older && !s.base.Partial || Within(s.void, rec.Snapshot.Upto) {
		return
	}
	payload, checkpoint, complete := s.chunks.add(rec)
	if !complete || !rec.Snapshot.TopicID.Same(s.topicID) {
		return
	}
	old := !extension.HasControls(checkpoint)
	if old && (older || s.found && s.extended && !s.newer) {
		return
	}
	hash, w, err := parsePayload(payload)
	if err != nil {
		s.err = fmt.Errorf("cannot parse the snapshot at offset %d, written by instance %v "+
			"(check that all members run compatible versions of Marshal): %w", rec.Offset, rec.Snapshot.Author, err)
		return
	}
	if !matchesAnnouncement(w, rec, s.topicID) {
		s.err = fmt.Errorf("the snapshot at offset %d does not match the heartbeat that announced it", rec.Offset)
		return
	}
	partial := old && (!s.found || s.base.Partial || s.extended)
	s.take(Base{From: rec.Snapshot.Upto + 1, World: w, Hash: hash, Extension: checkpoint, Partial: partial})
	s.extended = s.extended || !old
}

// matchesAnnouncement reports whether a snapshot is consistent with the heartbeat that announced
// it. That heartbeat, at upto, must be the last record in w and its author's renewal.
func matchesAnnouncement(w *lease.World, rec *lease.Record, topicID lease.TopicID) bool {
	author := w.Instance(rec.Snapshot.Author)
	return w.Last() == rec.Snapshot.Upto && w.TopicID().Same(topicID) &&
		author != nil && author.Status == lease.Alive && author.Renewed == rec.Snapshot.Upto
}

// take replaces the base found so far.
func (s *Scan) take(b Base) { s.base, s.found, s.err, s.newer = b, true, nil, false }

// Err returns the reason why the last complete snapshot after the base could not be used, if any.
func (s *Scan) Err() error { return s.err }

// Base returns the newest base found: the complete Snapshot with the largest upto whose later
// records the scan covers, a valid Base record, or offset 0. An old member's snapshot does not
// replace a base from which more of the extension state can be rebuilt.
func (s *Scan) Base() (Base, bool) { return s.base, s.found }
