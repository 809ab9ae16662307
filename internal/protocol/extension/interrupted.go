package extension

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// ReportInterruptions is the directive by which an owner marks partitions of one topic as interrupted, or
// removes their marks. Its body is a varint that is 1 to mark them and 0 otherwise, and the length-prefixed
// varints of the partitions.
const ReportInterruptions lease.DirectiveKind = 60

const (
	// sectionInterrupted holds a length-prefixed entry for each mark: topic name, partition, and its series
	// as count, start and end of the suspects, and the two offsets of its reach.
	sectionInterrupted = 63

	maxInterrupted      = 2 << 20 // bytes, as interruptionSize counts
	maxInterruptionList = 8192    // partitions in one directive
)

// interruptions holds the partitions whose owner stopped while messages may have been in flight. An
// application's own store may then be ahead of their committed outputs.
type interruptions struct {
	keys map[lease.Key]series // nil while it is empty
	size int
}

// series is a partition's series of crashes when it was interrupted. A successor can raise the committed
// offset before it delivers anything, as it does from a transaction's checkpoint. That ends the series in
// the crash history, and a restoring Seek takes it from here again.
type series struct {
	count    int
	suspects window.Range
	reach    Reach
}

func seriesOf(c Crashes) series {
	return series{c.Count, c.Suspects, Reach{Committed: max(c.Reach.Committed, c.Next), Finished: c.Reach.Finished}}
}

func interruptionSize(k lease.Key) int { return len(k.Topic) + 56 }

// Interrupted reports whether an owner of a partition crashed or gave up on messages in flight, and no
// owner has resumed delivery since.
func (s *State) Interrupted(partition lease.Key) bool {
	_, marked := s.interrupted.keys[partition]
	return marked
}

// HasInterruptions reports whether Interrupted is true for any partition.
func (s *State) HasInterruptions() bool { return s.interrupted.keys != nil }

// InterruptionDirectives returns the directives that set or remove the marks of partitions of one topic.
func InterruptionDirectives(topic string, partitions []int32, interrupted bool) (directives []lease.Directive) {
	for chunk := range slices.Chunk(partitions, maxInterruptionList) {
		var list []byte
		for _, id := range chunk {
			list = binary.AppendUvarint(list, uint64(id))
		}
		body := appendBytes(binary.AppendUvarint(nil, uint64(bitOf(interrupted))), list)
		directives = append(directives, directive(ReportInterruptions, topic, body))
	}
	return directives
}

// DecodeInterruptions decodes the body of a directive. A malformed one counts as empty.
func DecodeInterruptions(body string) (partitions []int32, interrupted bool) {
	r := reader{rest: []byte(body)}
	interrupted = r.uint(1) == 1
	list := reader{rest: r.bytes()}
	for len(list.rest) > 0 {
		partitions = append(partitions, int32(list.uint(math.MaxInt32)))
		if list.failed || len(partitions) > maxInterruptionList {
			return nil, false
		}
	}
	return partitions, interrupted
}

func (t *interruptions) clone() interruptions { return interruptions{maps.Clone(t.keys), t.size} }

// mark adds or replaces a mark, if it fits.
func (t *interruptions) mark(k lease.Key, s series) {
	if _, marked := t.keys[k]; !marked {
		if t.size+interruptionSize(k) > maxInterrupted {
			return
		}
		t.size += interruptionSize(k)
	}
	t.keys = withEntry(t.keys, k, s)
}

func (t *interruptions) remove(k lease.Key) {
	if _, marked := t.keys[k]; !marked {
		return
	}
	delete(t.keys, k)
	t.size -= interruptionSize(k)
	if len(t.keys) == 0 {
		t.keys = nil
	}
}

// report applies a directive to the partitions that its author owns.
func (t *interruptions) report(w *lease.World, rec *lease.Record) {
	topic := rec.Directive.Key.Topic
	partitions, interrupted := DecodeInterruptions(rec.Directive.Body)
	for _, id := range partitions {
		k := lease.Key{Topic: topic, Partition: id}
		_, l, owned := w.Owner(topic, id)
		switch {
		case !owned || l.Instance != rec.Instance:
		case interrupted:
			t.mark(k, t.keys[k])
		default:
			t.remove(k)
		}
	}
}

// progressed applies a committed offset. It removes the mark for an owner that is too old to do so itself.
// A Leave does not count, because its author has abandoned the partition.
func (t *interruptions) progressed(w *lease.World, rec *lease.Record, e *lease.Event) {
	s, marked := t.keys[e.Key]
	switch {
	case !marked:
	case rec.Kind != lease.KindLeave && !knowsRestore(w, rec.Instance):
		t.remove(e.Key)
	case s.count > 0:
		s.reach.Committed = max(s.reach.Committed, e.Next)
		t.keys[e.Key] = s
	}
}

// forgetSeries applies an ordinary Seek. The marks stay, because it does not change the application's store.
func (t *interruptions) forgetSeries(scope lease.Key) {
	if _, marked := t.keys[scope]; marked {
		t.keys[scope] = series{}
	}
	if scope.Partition != lease.WholeTopic {
		return
	}
	for k := range t.keys {
		if inScope(k, scope) {
			t.keys[k] = series{}
		}
	}
}

// lose replaces the marks by what a snapshot without them shows: the partitions in a series of crashes.
func (t *interruptions) lose(crashes *crashTable) {
	*t = interruptions{}
	for _, k := range slices.SortedFunc(maps.Keys(crashes.entries), lease.CompareKeys) {
		if c := crashes.entries[k]; c.Count > 0 {
			t.mark(k, seriesOf(c))
		}
	}
}

// appendSection adds the marks to a checkpoint, unless lose would derive that there are none.
func (t *interruptions) appendSection(checkpoint []byte, crashes *crashTable) []byte {
	if t.keys == nil && crashes.entries == nil {
		return checkpoint
	}
	var section []byte
	for _, k := range slices.SortedFunc(maps.Keys(t.keys), lease.CompareKeys) {
		s := t.keys[k]
		section = appendBytes(section, appendNonNegative(appendBytes(nil, []byte(k.Topic)),
			int64(k.Partition), int64(s.count), s.suspects.From, s.suspects.To, s.reach.Committed, s.reach.Finished))
	}
	return appendBytes(binary.AppendUvarint(checkpoint, sectionInterrupted), section)
}

func (t *interruptions) restore(section *reader) {
	for len(section.rest) > 0 {
		e := reader{rest: section.bytes()}
		k := lease.Key{Topic: string(e.bytes()), Partition: int32(e.uint(math.MaxInt32))}
		s := series{count: int(e.uint(maxCrashCount))}
		s.suspects = window.Range{From: e.nonNegative(), To: e.nonNegative()}
		s.reach = Reach{Committed: e.nonNegative(), Finished: e.nonNegative()}
		if e.failed {
			*section = e
			return
		}
		t.mark(k, s)
	}
}
