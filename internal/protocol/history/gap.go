package history

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// GapOf returns the gap that a record declares, if any (docs/contributing/protocol.md §7). A gap is valid if
// neither a record of the group nor another gap lies between its To and its own offset. The group's
// history then has nothing from the gap's From up to that offset, whatever the shard holds there.
func GapOf(rec *lease.Record) (gap lease.Span, ok bool) {
	gap = rec.Probe.Gap
	return gap, rec.Kind == lease.KindProbe && 0 <= gap.From && gap.From < gap.To && gap.To <= rec.Offset
}

// Within reports whether any of the spans contains offset.
func Within(spans []lease.Span, offset int64) bool {
	return slices.ContainsFunc(spans, func(s lease.Span) bool { return s.Contains(offset) })
}

// checkGap returns Voided if rec is a valid gap that does not start after the last record applied.
func (l *Log) checkGap(rec *lease.Record) Outcome {
	gap, ok := GapOf(rec)
	if !ok {
		return Fine
	}
	valid := max(l.world.Last(), l.gapAt) < gap.To
	l.gapAt = rec.Offset
	if valid && gap.From != l.world.Last()+1 && !rule.Broken(rule.ObeyGap) {
		return Voided
	}
	return Fine
}
