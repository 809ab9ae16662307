package run

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

// limitToRecordable keeps s from decoding messages whose results might not be recordable; see
// progress.Record.Horizon. Messages that finish in offset order need no limit.
func (s *source[M]) limitToRecordable(order Order) {
	if order != OrderByPartition {
		s.partition.Buffer.LimitToRecordable(s.keyRuns)
	}
}

// keyRuns returns runs of consecutive offsets whose messages wait for one another. It is called during decode.
func (s *source[M]) keyRuns() window.Ranges {
	var offsets []int64
	for _, t := range s.lane.Waiting() {
		next := t.Successor()
		if next != nil && next.Value.offset == t.Value.offset+1 && t.Value.replayed == nil && next.Value.replayed == nil {
			offsets = append(offsets, t.Value.offset) // leaving out the last keeps the runs of two keys apart
		}
	}
	slices.Sort(offsets)
	return progress.RangesOf(offsets)
}
