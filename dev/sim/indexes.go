package sim

import (
	"encoding/binary"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

// In one run of eight, a neighbour fills the shard and writes indexes, which may be lost, stale or wrong. After
// the usual faults, the whole group falls silent a few times. New processes then search by those indexes,
// while earlier members come back. No offsets in Kafka expose a wrong index here, and S1 to S3 get no
// exception for one.

// indexQuality says what is wrong with the indexes of a run.
type indexQuality int

const (
	noIndexes    indexQuality = iota
	lostIndexes               // they are right, but some are lost
	staleIndexes              // their author misses truncations
	wrongIndexes              // they say anything
)

// neighbour is a worker of another group.
type neighbour struct {
	quality indexQuality
	indexer *search.Indexer
	cursor  int64
	window  int64 // of the run's searches
	loss    float64
}

func (n *neighbour) misleads() bool { return n.quality >= staleIndexes }

// setUpNeighbour returns what happens at the end of the period of faults.
func (s *simulation) setUpNeighbour() (afterFaults func()) {
	n := &s.neighbour
	switch {
	case s.cfg.Broken == rule.SkipRecent || s.cfg.Broken == rule.ObeyGap:
		n.quality = wrongIndexes
	case s.cfg.Seed%8 == 7 && s.cfg.Limits == nil:
		n.quality = pick(s, []indexQuality{lostIndexes, staleIndexes, wrongIndexes, wrongIndexes})
	default:
		return s.calm
	}
	n.cursor, n.window, n.loss = s.log.start, 50<<s.rng.IntN(5), pick(s, []float64{0, 0.5, 0.95})
	n.indexer = search.NewIndexer(topicID, &s.log, n.cursor)
	s.weights[retentionFault] /= 10 // a gap needs a base before it
	s.neighbourWrites()
	s.every(3*time.Second, s.neighbourWrites)
	return func() { s.fallSilent(1 + s.rng.IntN(3)) }
}

// neighbourWrites adds records and an index to the shard.
func (s *simulation) neighbourWrites() {
	n := &s.neighbour
	if s.quiet || s.log.down {
		return
	}
	s.neighbourFills(1 + s.rng.Int64N(4*n.window))
	if n.quality == staleIndexes && n.cursor == s.log.end() && s.chance(0.1) {
		// The shard loses records that only the neighbour has read. It misses those that get their offsets.
		end := s.log.end()
		s.neighbourFills(1 + s.rng.Int64N(30*n.window))
		s.log.cut(end)
	}
	index := n.indexer.Index()
	if n.quality == wrongIndexes {
		index = search.NewIndex(lease.Span{From: pick(s, []int64{0, s.rng.Int64N(s.log.end())}), To: s.log.end()})
		if e := s.log.before(s.rng.Int64N(s.log.end())); e != nil && index.Contains(e.offset) && s.chance(0.7) {
			index.Note(group, e.offset, true)
		}
	}
	if s.uid++; !s.chance(n.loss) {
		s.append(new(index.Record(topicID)), nil, s.uid, false, origin{})
	}
	s.wakeReaders()
}

// neighbourFills adds a number of the neighbour's records, and lets it read on.
func (s *simulation) neighbourFills(records int64) {
	n := &s.neighbour
	s.uid++
	s.log.skip(records, &entry{uid: s.uid, millis: s.brokerMillis(), real: s.now})
	for _, e := range s.log.between(n.cursor, s.log.end()) {
		n.indexer.Add(s.searchEntry(e))
	}
	n.cursor = max(n.cursor, s.log.end())
}

// fallSilent stops every process in some way, for a time around search.Recent. They come back at about the
// same moment as a new one starts.
func (s *simulation) fallSilent(times int) {
	if times == 0 {
		s.calm()
		return
	}
	silence := pick(s, []time.Duration{s.between(0, s.maxTTL), s.between(0, search.Recent), search.Recent * 5 / 4, search.Recent * 3 / 2})
	spread := pick(s, []time.Duration{20 * time.Millisecond, 200 * time.Millisecond, 2 * s.ttl})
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
			s.mute(p, d)
		default:
			p.freeze(d, false)
		}
	}
	if s.chance(0.2) {
		s.after(silence*3/4, func() { s.cause(brokerClockFault) })
	}
	s.after(silence+s.between(0, spread), func() { s.cause(newcomerFault) })
	s.after(silence+s.between(0, 2*spread), s.fault)
	s.after(silence+spread+s.between(0, 3*s.ttl), func() { s.fallSilent(times - 1) })
}

// jumpBrokerClock advances the broker's clock by hours. The protocol assumes that this does not make a valid
// lease look expired to rule a, or to a search that meets a wrong index.
func (s *simulation) jumpBrokerClock() bool {
	if e := s.log.before(s.log.end()); e != nil && s.now-e.real-s.downSince(e.real) < lease.MaxTTL {
		for _, p := range s.procs {
			if p.phase == beginning || s.neighbour.misleads() {
				return false
			}
		}
		s.log.jumpedAt = s.now
	}
	s.log.millis += s.between(0, 30*time.Hour).Milliseconds()
	return true
}

// searchEntry returns a message as a search sees it. Its value is its offset, which the vlog can decode.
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
func (l *vlog) Decode(value []byte, rec *lease.Record) {
	*rec = l.at(int64(binary.LittleEndian.Uint64(value))).rec
}

// StartsAsProbe implements search.Decoder.
func (l *vlog) StartsAsProbe([]byte) bool { return true }

// markVoid marks the records that valid gaps take out of the history, and reports whether that has changed
// anything but Probes. It shares no code with package search.
func (l *vlog) markVoid() (changed bool) {
	below := l.end() // the history continues below this offset
	for i := len(l.entries) - 1; i >= 0; i-- {
		e := l.entries[i]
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

// referGap makes the reference obey a gap.
func (s *simulation) referGap(e *entry) {
	if !s.log.markVoid() {
		return
	}
	if !s.neighbour.misleads() && !s.truncated {
		s.fail("S1", "@%d: a gap leaves out records although every index was right", e.offset)
	}
	if s.neighbour.quality == staleIndexes {
		s.table.branch(staleIndexBranch)
	} else {
		s.table.branch(wrongIndexBranch)
	}
	s.tracef("the history loses @%d and what follows", e.rec.Probe.Gap.From)
	s.rebuildReference(e.rec.Probe.Gap.From)
}
