package sim

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

// In one run of eight, a worker of another group writes to the same partition of the coordination
// topic. Its records include indexes, which list each group's last offset, so that a starting worker
// can skip records when it searches for its group's history. These indexes may be lost, stale or wrong.
//
// After the usual faults, the whole group stops writing a few times. New processes then search with
// those indexes, while earlier members come back. The simulation has no offsets in Kafka that could
// expose a wrong index. Even so, all processes must agree on the world state, and no partition may have
// two owners (invariants S1 to S3).

// indexQuality says what is wrong with a run's index records, which list each group's last offset in
// the coordination topic.
type indexQuality int

const (
	noIndexes    indexQuality = iota
	lostIndexes               // the indexes are correct, but some are lost
	staleIndexes              // the author of the indexes does not notice truncations
	wrongIndexes              // their contents are random
)

// neighbour is a worker of another group that uses the same partition of the coordination topic.
type neighbour struct {
	quality indexQuality
	indexer *search.Indexer
	cursor  int64
	window  int64 // the number of offsets that this run's searches read at a time
	loss    float64
}

func (n *neighbour) hasBadIndexes() bool { return n.quality >= staleIndexes }

// setUpNeighbour adds a worker of another group to some runs. It returns the function to call when the
// period of faults ends.
func (s *simulation) setUpNeighbour() (afterFaults func()) {
	n := &s.neighbour
	switch {
	case s.cfg.Broken == rule.SkipRecent || s.cfg.Broken == rule.ObeyGap:
		n.quality = wrongIndexes
	case s.cfg.Seed%8 == 7 && s.cfg.Limits == nil:
		n.quality = s.pick([]indexQuality{lostIndexes, staleIndexes, wrongIndexes, wrongIndexes})
	default:
		return s.endFaults
	}
	n.cursor, n.window, n.loss = s.log.start, 50<<s.rng.IntN(5), s.pick([]float64{0, 0.5, 0.95})
	n.indexer = search.NewIndexer(topicID, &s.log, n.cursor)
	s.weights[retentionFault] /= 10 // make retention rare: a starting worker skips offsets only if its group's history begins before them, and retention would remove that
	s.neighbourWrites()
	s.every(3*time.Second, s.neighbourWrites)
	return func() { s.fallSilent(1 + s.rng.IntN(3)) }
}

// neighbourWrites appends some records of another group, and an index of each group's last offset.
func (s *simulation) neighbourWrites() {
	n := &s.neighbour
	if s.faultsEnded || s.log.down {
		return
	}
	s.neighbourFills(1 + s.rng.Int64N(4*n.window))
	if n.quality == staleIndexes && n.cursor == s.log.end() && s.chance(0.1) {
		// Simulate a truncation of records that only the other group's worker has read. That worker
		// then misses the new records that reuse those offsets.
		end := s.log.end()
		s.neighbourFills(1 + s.rng.Int64N(30*n.window))
		s.log.cut(end)
	}
	index := n.indexer.Index()
	if n.quality == wrongIndexes {
		index = search.NewIndex(lease.Span{From: s.pick([]int64{0, s.rng.Int64N(s.log.end())}), To: s.log.end()})
		if e := s.log.before(s.rng.Int64N(s.log.end())); e != nil && index.Contains(e.offset) && s.chance(0.7) {
			index.Note(group, e.offset, true)
		}
	}
	s.uid++
	if !s.chance(n.loss) {
		s.append(new(index.Record(topicID)), nil, s.uid, false, origin{})
	}
	s.wakeReaders()
}

// neighbourFills appends the given number of another group's records, and brings that group's index of
// the topic up to date.
func (s *simulation) neighbourFills(records int64) {
	n := &s.neighbour
	s.uid++
	s.log.skip(records, &entry{uid: s.uid, millis: s.brokerMillis(), real: s.now})
	for _, e := range s.log.between(n.cursor, s.log.end()) {
		n.indexer.Add(s.searchEntry(e))
	}
	n.cursor = max(n.cursor, s.log.end())
}

// fallSilent silences the whole group the given number of times, each for about search.Recent. Each
// process crashes, leaves, freezes or loses its writes. They all return at about the time when a new
// process starts.
func (s *simulation) fallSilent(times int) {
	if times == 0 {
		s.endFaults()
		return
	}
	silence := s.pick([]time.Duration{s.between(0, s.maxTTL), s.between(0, search.Recent), search.Recent * 5 / 4, search.Recent * 3 / 2})
	spread := s.pick([]time.Duration{20 * time.Millisecond, 200 * time.Millisecond, 2 * s.ttl})
	for _, p := range s.procs {
		d := silence + s.between(0, spread)
		switch way := s.rng.IntN(6); {
		case p.phase == dead:
		case p.phase != following || p.frozen || way <= 1:
			p.crash()
			s.after(d, p.startAgain)
		case way == 2:
			p.leaveAll(s.chance(0.3), s.between(s.ttl, 4*s.ttl))
			s.after(d, p.startAgain)
		case way == 3:
			s.dropWrites(p, d)
		default:
			p.freeze(d, false)
		}
	}
	if s.chance(0.2) {
		s.after(silence*3/4, func() { s.inject(brokerClockFault) })
	}
	s.after(silence+s.between(0, spread), func() { s.inject(newcomerFault) })
	s.after(silence+s.between(0, 2*spread), s.fault)
	s.after(silence+spread+s.between(0, 3*s.ttl), func() { s.fallSilent(times - 1) })
}

// jumpBrokerClock advances the broker's clock by hours. It does nothing if that could make a valid
// lease look expired to a starting process, which judges the age of records by their timestamps. The
// protocol assumes that this never happens (docs/contributing/protocol.md §7).
func (s *simulation) jumpBrokerClock() bool {
	if e := s.log.before(s.log.end()); e != nil && s.now-e.real-s.outageTimeSince(e.real) < lease.MaxTTL {
		for _, p := range s.procs {
			if p.phase == awaitingBase || s.neighbour.hasBadIndexes() {
				return false
			}
		}
		s.log.jumpedAt = s.now
	}
	s.log.millis += s.between(0, 30*time.Hour).Milliseconds()
	return true
}

// searchEntry converts an entry to the form that a search reads. The value holds the offset, from which
// virtualLog.Decode finds the record.
func (s *simulation) searchEntry(e *entry) *search.Entry {
	key := "neighbour"
	if e.group {
		key = group
	}
	return &search.Entry{
		Offset: e.offset, Timestamp: e.millis, BrokerTime: s.log.jumpedAt == 0 || e.real > s.log.jumpedAt,
		Key: []byte(key), Value: uidBytes(uint64(e.offset)),
	}
}

// Decode implements search.Decoder.
func (l *virtualLog) Decode(value []byte, rec *lease.Record) {
	*rec = l.at(int64(binary.LittleEndian.Uint64(value))).rec
}

// StartsAsProbe implements search.Decoder.
func (l *virtualLog) StartsAsProbe([]byte) bool { return true }

// markVoid marks the records that are removed from the group's history by gap records, in which a
// starting worker declares the offsets that it skipped. It reports whether any mark has changed,
// ignoring Probe records. It shares no code with package search.
func (l *virtualLog) markVoid() (changed bool) {
	below := l.end() // the history continues below this offset
	for _, e := range slices.Backward(l.entries) {
		void := e.offset >= below
		changed = changed || e.group && e.rec.Kind != lease.KindProbe && void != e.void
		if e.void = void; void || !e.isGap() {
			continue
		}
		valid := true
		for _, other := range l.between(e.rec.Probe.Gap.To, e.offset) {
			valid = valid && !other.isGap() && (!other.group || other.rec.Kind == lease.KindProbe)
		}
		if valid {
			below = e.rec.Probe.Gap.From
		}
	}
	return changed
}

func (e *entry) isGap() bool {
	return e.group && e.rec.Kind == lease.KindProbe && 0 < e.rec.Probe.Gap.To && e.rec.Probe.Gap.To <= e.offset
}

// applyGap handles a gap record, in which a starting worker declares the offsets that it skipped. If
// those hold records of the group, it rebuilds the reference world state without them.
func (s *simulation) applyGap(e *entry) {
	if !s.log.markVoid() {
		return
	}
	if !s.neighbour.hasBadIndexes() && !s.truncated {
		s.fail("S1", "@%d: a gap removes records although every index was correct", e.offset)
	}
	if s.neighbour.quality == staleIndexes {
		s.table.branch(staleIndexBranch)
	} else {
		s.table.branch(wrongIndexBranch)
	}
	s.tracef("a gap removes the group's records from @%d on", e.rec.Probe.Gap.From)
	s.rebuildReference(e.rec.Probe.Gap.From)
}
