package extension

import (
	"encoding/binary"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// sectionSurplus holds surplusRanges.since as a varint, and then entries as in sectionFinished.
const sectionSurplus = 64

// surplusRanges holds the finished ranges that did not fit in sectionFinished at an announcement. A
// running owner could report them again, but a group that is stopped or starting has no such owner.
//
// Earlier releases drop these ranges. An owner that sees no ranges relies on its successor seeing none
// either, so a partition loses its surplus when such a member may be reading it.
type surplusRanges struct {
	finishedTable       // has no partition in common with State.finished
	since         int64 // every instance that joined at or after this offset keeps the surplus
}

func (t *surplusRanges) clone() surplusRanges { return surplusRanges{t.finishedTable.clone(), t.since} }

// keptBy reports whether an instance is known to keep the surplus.
func (t *surplusRanges) keptBy(w *lease.World, id lease.InstanceID) bool {
	in := w.Instance(id)
	return in != nil && in.FirstJoin >= t.since
}

// joined applies a first Join.
func (t *surplusRanges) joined(rec *lease.Record) {
	if !rec.Join.KeepsSurplus {
		t.since = rec.Offset + 1
	}
}

// lose leaves the state of a reader that starts from a snapshot of w without sectionSurplus.
func (t *surplusRanges) lose(w *lease.World) { *t = surplusRanges{since: w.Last() + 1} }

// apply drops the ranges that a record's events have replaced or put in doubt.
func (t *surplusRanges) apply(w *lease.World, events []lease.Event) {
	t.expire(w, events, t.keptBy)
	for i := range events {
		switch e := &events[i]; {
		case e.Kind == lease.Progressed:
			t.remove(e.Key)
		case e.Kind == lease.Renewed && !t.keptBy(w, e.Instance):
			for key := range w.HeldBy(e.Instance) {
				t.remove(key)
			}
		}
	}
}

// announced divides the ranges between finished and t as the announced snapshot will.
func (t *surplusRanges) announced(w *lease.World, rec *lease.Record, finished *finishedTable) {
	room := 0
	if knowsRanges(w, rec.Instance) {
		room = maxFinishedCheckpoint
	}
	finished.shrink(room, &t.finishedTable)
	if !rec.Heartbeat.KeepsSurplus {
		t.lose(w)
	}
}

func (t *surplusRanges) appendSection(checkpoint []byte) []byte {
	section := append(appendNonNegative(nil, t.since), t.section()...)
	return appendBytes(binary.AppendUvarint(checkpoint, sectionSurplus), section)
}

func (t *surplusRanges) restore(section *reader) {
	t.since = section.nonNegative()
	t.finishedTable.restore(section)
}
