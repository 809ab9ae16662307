package extension

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A checkpoint is a list of sections: a varint tag, then length-prefixed bytes. Readers skip
// unknown tags, and can tell a missing section from an empty one.
const (
	sectionConsuming = 1 // length-prefixed topic names
	sectionStrays    = 2 // pairs of a length-prefixed topic name and its length-prefixed strays
	sectionFinished  = 3 // for each partition: topic name, varint partition, topic ID, ranges

	// maxCheckpoint limits the first two sections. Each other section has its own limit. Together
	// they must stay below the 20 MiB that any snapshot's chunks can carry. The surplus does not count,
	// because each of its partitions also adds to the payload, and so allows more chunks.
	maxCheckpoint = 256 << 10
)

// Checkpoint encodes the state. A section that does not fit is left out; see Restore.
func (s *State) Checkpoint() string {
	var consuming, strays []byte
	for _, topic := range slices.Sorted(maps.Keys(s.consuming)) {
		consuming = appendBytes(consuming, []byte(topic))
	}
	byTopic := map[string][]Stray{}
	for key, stray := range s.strays {
		byTopic[key.Topic] = append(byTopic[key.Topic], stray)
	}
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		slices.SortFunc(byTopic[topic], func(a, b Stray) int { return cmp.Compare(a.Partition, b.Partition) })
		strays = appendBytes(appendBytes(strays, []byte(topic)), appendStrays(nil, byTopic[topic]))
	}
	b := appendSection(nil, sectionStrays, strays)
	b = appendSection(b, sectionConsuming, consuming)
	b = appendBytes(binary.AppendUvarint(b, sectionControls), s.controls.section())
	b = s.seeks.appendSection(b)
	b = s.surplus.appendSection(b)
	if s.finished.size > 0 { // announcing the snapshot has made it fit
		b = appendBytes(binary.AppendUvarint(b, sectionFinished), s.finished.section())
	}
	if s.load.size > 0 {
		b = appendBytes(binary.AppendUvarint(b, sectionLoad), s.load.section())
	}
	if len(s.load.trials) > 0 {
		b = appendBytes(binary.AppendUvarint(b, sectionTrials), s.load.trialSection())
	}
	b = s.options.appendSection(b)
	b = s.replays.appendSection(b)
	b = s.crashes.appendSections(b)
	b = s.controls.appendKeptSkips(b)
	b = s.interrupted.appendSection(b, &s.crashes.crashTable)
	return string(b)
}

// Restore returns the state that belongs to w, the world state of a snapshot. Older releases write
// no checkpoint. Without one, each claimed topic with progress counts as being consumed, and strays
// and finished ranges are unknown until their owners record them again.
func Restore(w *lease.World, checkpoint string) State {
	s := State{replays: Replays{base: w.Last()}}
	s.surplus.lose(w)
	hasConsuming, hasSeekMarks, hasInterruptions := false, false, false
	for r := (reader{rest: []byte(checkpoint)}); len(r.rest) > 0; {
		tag, section := r.uint(math.MaxUint64), reader{rest: r.bytes()}
		switch tag {
		case sectionConsuming:
			for len(section.rest) > 0 {
				s.startConsuming(string(section.bytes()))
			}
			hasConsuming = true
		case sectionControls:
			s.controls.restore(w, &section)
		case sectionFinished:
			s.finished.restore(&section)
		case sectionSurplus:
			s.surplus.restore(&section)
		case sectionLoad:
			s.load.restore(&section)
		case sectionTrials:
			s.load.restoreTrials(&section)
		case sectionReplay:
			s.replays.restore(&section)
		case sectionOptions:
			s.options.restore(w, &section)
		case sectionCrashes:
			s.crashes.restore(w, &section)
		case sectionKeptCrashes:
			s.crashes.restoreKept(w, &section)
		case sectionPassedBlames:
			s.crashes.restorePassed(&section)
		case sectionKeptSkips:
			s.controls.restoreKeptSkips(&section)
		case sectionInterrupted:
			s.interrupted.restore(&section)
			hasInterruptions = true
		case sectionSeekMarks:
			hasSeekMarks = s.seeks.restore(&section)
		case sectionStrays:
			for len(section.rest) > 0 {
				s.addStrays(string(section.bytes()), parseStrays(section.bytes()))
			}
		}
		if r.failed || section.failed {
			return Restore(w, "")
		}
	}
	s.crashes.restoreParked(w)
	if !hasInterruptions {
		s.interrupted.lose(&s.crashes.crashTable)
	}
	if !hasSeekMarks {
		s.seeks.lose(w, &s.options)
	}
	if !hasConsuming {
		for key, progress := range w.AllProgress() {
			if _, _, owned := w.Owner(key.Topic, key.Partition); owned && progress.Next != lease.NoProgress {
				s.startConsuming(key.Topic)
			}
		}
	}
	return s
}

func appendSection(b []byte, tag uint64, section []byte) []byte {
	if len(b)+len(section) > maxCheckpoint {
		return b
	}
	return appendBytes(binary.AppendUvarint(b, tag), section)
}

func appendBytes(b, value []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(value))), value...)
}

// reader decodes varints and length-prefixed bytes. After a failure it is empty.
type reader struct {
	rest   []byte
	failed bool
}

func (r *reader) uint(limit uint64) uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 || v > limit {
		*r = reader{failed: true}
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

func (r *reader) bytes() []byte {
	n := r.uint(math.MaxInt32)
	if n > uint64(len(r.rest)) {
		*r = reader{failed: true}
		return nil
	}
	value := r.rest[:n]
	r.rest = r.rest[n:]
	return value
}
