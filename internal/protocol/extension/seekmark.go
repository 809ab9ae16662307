package extension

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

const (
	// sectionSeekMarks holds the floor, and for each mark: topic name, partition + 1, offset, and 1 if
	// it is exact. It is never left out, because its absence means that the marks are lost.
	sectionSeekMarks = 50

	maxSeekMarks = 2 << 20 // bytes, as markSize counts
)

// SeekMark says when a partition was last sought. The zero value means never.
type SeekMark = progress.SeekMark

// seekMarks remembers Seeks, because the world state cannot tell a rewind from progress that trails a
// transaction's checkpoint.
type seekMarks struct {
	floor int64 // the offset for keys without a mark; 0 unless marks were lost
	keys  map[lease.Key]SeekMark
	size  int
}

// SeekMark returns the mark of a partition.
func (s *State) SeekMark(partition lease.Key) SeekMark {
	own, hasOwn := s.seeks.keys[partition]
	whole, hasWhole := s.seeks.keys[lease.Key{Topic: partition.Topic, Partition: lease.WholeTopic}]
	switch {
	case !hasOwn && !hasWhole:
		return SeekMark{Offset: s.seeks.floor}
	case own.Offset >= whole.Offset:
		return own
	}
	return whole
}

// seekTargets holds the offsets that Seeks have set, until a partition moves on from there. It is not part of a
// checkpoint, so it serves only for warnings.
type seekTargets map[lease.Key]int64

// SoughtTo returns the offset that a Seek has set, if the partition is still there. A restoring Seek does not count.
func (s *State) SoughtTo(partition lease.Key) (next int64, ok bool) {
	next, ok = s.seekTargets[partition]
	return next, ok
}

func (t *seekTargets) apply(rec *lease.Record, events []lease.Event) {
	for i := range events {
		switch e := &events[i]; {
		case e.Kind == lease.Sought && !IsRestoringSeek(&rec.Directive):
			if *t == nil {
				*t = seekTargets{}
			}
			(*t)[e.Key] = e.Next
		case e.Kind == lease.Sought, e.Kind == lease.Progressed && (*t)[e.Key] != e.Next:
			delete(*t, e.Key)
		}
	}
}

func markSize(key lease.Key) int { return len(key.Topic) + 16 }

func (t *seekMarks) clone() seekMarks { return seekMarks{t.floor, maps.Clone(t.keys), t.size} }

// set stores a mark, and reports whether it fits.
func (t *seekMarks) set(key lease.Key, mark SeekMark) bool {
	if _, known := t.keys[key]; !known {
		if t.size+markSize(key) > maxSeekMarks {
			return false
		}
		t.size += markSize(key)
	}
	if t.keys == nil {
		t.keys = map[lease.Key]SeekMark{}
	}
	t.keys[key] = mark
	return true
}

// sought records a Seek. A full table is forgotten.
func (t *seekMarks) sought(e *lease.Event) {
	if mark := (SeekMark{Offset: e.Offset, Exact: true}); !rule.Broken(rule.SeekMark) && !t.set(e.Key, mark) {
		*t = seekMarks{floor: e.Offset}
		t.set(e.Key, mark)
	}
}

// announced drops the marks if the announced snapshot will lack them.
func (t *seekMarks) announced(w *lease.World, author lease.InstanceID, options *optionTable) {
	switch in := w.Instance(author); {
	case in != nil && in.MaxVersion >= levelSeekMarks:
	case Supports(w, author):
		t.lose(w, options)
	default: // its snapshot lacks the options too
		t.lose(w, &optionTable{})
	}
}

// lose replaces the marks by what the world state proves. Any key may have been sought just now, but a
// held key has not been sought since its epoch. That is kept for the members that use ExactlyOnce.
func (t *seekMarks) lose(w *lease.World, options *optionTable) {
	if *t = (seekMarks{}); rule.Broken(rule.LostMark) {
		return
	}
	t.floor = max(w.Last(), 0)
	if len(options.members) == 0 {
		return
	}
	for in := range w.Instances() {
		if !slices.ContainsFunc([]byte(options.members[in.ID]), func(o byte) bool { return lease.Options(o)&lease.ExactlyOnce != 0 }) {
			continue
		}
		for key, l := range w.HeldBy(in.ID) {
			if !t.set(key, SeekMark{Offset: l.Epoch}) {
				*t = seekMarks{floor: t.floor}
				return
			}
		}
	}
}

func (t *seekMarks) appendSection(b []byte) []byte {
	section := binary.AppendUvarint(nil, uint64(t.floor))
	for _, key := range slices.SortedFunc(maps.Keys(t.keys), lease.CompareKeys) {
		section = binary.AppendUvarint(appendBytes(section, []byte(key.Topic)), uint64(int64(key.Partition)+1))
		section = binary.AppendUvarint(section, uint64(t.keys[key].Offset))
		section = binary.AppendUvarint(section, uint64(bitOf(t.keys[key].Exact)))
	}
	return appendBytes(binary.AppendUvarint(b, sectionSeekMarks), section)
}

// restore reads the section, and reports whether all of its marks fit.
func (t *seekMarks) restore(section *reader) bool {
	*t = seekMarks{floor: int64(section.uint(math.MaxInt64))}
	for len(section.rest) > 0 {
		key := lease.Key{Topic: string(section.bytes()), Partition: int32(int64(section.uint(math.MaxInt32+1)) - 1)}
		if !t.set(key, SeekMark{Offset: int64(section.uint(math.MaxInt64)), Exact: section.uint(1) == 1}) {
			return false
		}
	}
	return true
}
