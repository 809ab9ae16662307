package extension

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// ReportCrashes is the directive that carries the CrashReports of one topic.
const ReportCrashes lease.DirectiveKind = 30

const (
	levelCrashes   = 5
	sectionCrashes = 30

	maxCrashReports = 256 // in one directive
)

// Flags of an encoded CrashReport.
const (
	crashAlone = 1 << iota
	crashDone
)

// CrashDirectives encodes reports on the partitions of one topic.
func CrashDirectives(topic string, topicID lease.TopicID, reports []CrashReport) (directives []lease.Directive) {
	for chunk := range slices.Chunk(reports, maxCrashReports) {
		var body []byte
		for _, r := range chunk {
			body = appendCrashReport(body, r)
		}
		d := directive(ReportCrashes, topic, body)
		d.TopicID = topicID
		directives = append(directives, d)
	}
	return directives
}

func appendNonNegative(b []byte, values ...int64) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

// appendCrashReport adds a length prefix, so that a later release can append fields.
func appendCrashReport(b []byte, r CrashReport) []byte {
	var flags int64
	if r.Alone {
		flags |= crashAlone
	}
	if r.Done {
		flags |= crashDone
	}
	return appendBytes(b, appendNonNegative(nil, int64(r.Partition), r.Epoch, r.Serial, flags, r.Running.From, r.Running.To, r.Offset))
}

func (r *reader) nonNegative() int64 { return int64(r.uint(math.MaxInt64)) }

func (r *reader) crashReport() CrashReport {
	e := reader{rest: r.bytes()}
	report := CrashReport{Partition: int32(e.uint(math.MaxInt32)), Epoch: e.nonNegative(), Serial: e.nonNegative()}
	flags := e.nonNegative()
	report.Alone, report.Done = flags&crashAlone != 0, flags&crashDone != 0
	report.Running, report.Offset = window.Range{From: e.nonNegative(), To: e.nonNegative()}, e.nonNegative()
	if e.failed {
		*r = e
	}
	return report
}

// DecodeCrashReports decodes the body of a directive. A malformed one counts as empty.
func DecodeCrashReports(body string) (reports []CrashReport) {
	for r := (reader{rest: []byte(body)}); len(r.rest) > 0; {
		if reports = append(reports, r.crashReport()); r.failed || len(reports) > maxCrashReports {
			return nil
		}
	}
	return reports
}

// appendSection adds the table to a checkpoint, unless it is empty.
func (t *crashTable) appendSection(checkpoint []byte) []byte {
	if t.entries == nil {
		return checkpoint
	}
	return appendBytes(binary.AppendUvarint(checkpoint, sectionCrashes), t.section())
}

// section encodes the histories. Each has a length prefix.
func (t *crashTable) section() (section []byte) {
	for _, k := range slices.SortedFunc(maps.Keys(t.entries), lease.CompareKeys) {
		c := t.entries[k]
		b := appendBytes(appendBytes(nil, []byte(k.Topic)), c.TopicID[:])
		b = binary.AppendUvarint(appendNonNegative(b, int64(k.Partition)), uint64(c.Next+1))
		b = appendNonNegative(b, c.At, int64(c.Count), c.Suspects.From, c.Suspects.To, int64(len(c.Blames)))
		for _, blame := range c.Blames {
			b = appendNonNegative(b, blame.Offset, blame.Epoch)
		}
		if c.Author.IsZero() {
			b = appendBytes(b, nil)
		} else {
			b = appendCrashReport(appendBytes(b, c.Author[:]), c.Report)
		}
		if c.Reach != (Reach{}) {
			b = appendNonNegative(b, c.Reach.Committed, c.Reach.Finished)
		}
		section = appendBytes(section, b)
	}
	return section
}

func (t *crashTable) restore(w *lease.World, section *reader) {
	for room := maxBlames; len(section.rest) > 0; {
		e := reader{rest: section.bytes()}
		var c Crashes
		k := lease.Key{Topic: string(e.bytes())}
		copy(c.TopicID[:], e.bytes())
		k.Partition, c.Next = int32(e.uint(math.MaxInt32)), int64(e.uint(1<<63)-1)
		c.At, c.Count = crashTime(e.nonNegative()), int(e.uint(maxCrashCount))
		c.Suspects = window.Range{From: e.nonNegative(), To: e.nonNegative()}
		for range e.uint(uint64(room)) {
			c.Blames = append(c.Blames, Blame{Offset: e.nonNegative(), Epoch: e.nonNegative()})
		}
		copy(c.Author[:], e.bytes())
		if !c.Author.IsZero() {
			c.Report = e.crashReport()
		}
		if len(e.rest) > 0 {
			c.Reach = Reach{Committed: e.nonNegative(), Finished: e.nonNegative()}
		}
		if e.failed || len(k.Topic) > lease.MaxTopicName {
			*section = reader{failed: true}
			return
		}
		room -= len(c.Blames)
		t.set(k, c)
	}
	t.dropStaleReports(w)
}

// restoreParked notes the parked instances of a snapshot's world state.
func (t *crashTable) restoreParked(w *lease.World) {
	for in := range w.Instances() {
		if in.Status == lease.IsParked {
			t.park(in.ID)
		}
	}
}
