package run

import (
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
)

// A batch starts early if one of its partitions may take no more messages until some are finished. That
// is harmless now and then. If it keeps happening, Size has no effect, and one warning names the cause.
// Bytes and RateLimit get no warning, because limiting batches is what the user set them for.

// takeLimit is what keeps a partition from taking more messages.
type takeLimit uint8

const (
	noLimit takeLimit = iota
	limitInFlight
	limitMemory
	limitRecordable // see limitToRecordable
	takeLimits
)

// cutsBeforeWarning is how many batches in a row must be cut short for the warning.
const cutsBeforeWarning = 5

// limitReached returns the limit that s has reached, if any.
func (q *batcher[M]) limitReached(s *source[M], status fetch.Status) takeLimit {
	switch {
	case status.Taken >= q.MaxInFlight:
		return limitInFlight
	case status.Unrecordable:
		return limitRecordable
	case s.cramped || s.partition.Buffer.Room() <= 0:
		return limitMemory
	}
	return noLimit
}

// wouldGrow reports whether b would get more messages of s if s had no limit. That is not so if the
// partition has no more, or if enough for a batch are taken already and wait for their keys or delays.
func (q *batcher[M]) wouldGrow(b *taskBatch[M], s *source[M], status fetch.Status) bool {
	waiting := len(s.lane.Waiting()) - len(b.tasks)
	return (status.Batches > 0 || status.Next < status.End) && waiting < q.Size
}

// cutStreak describes the latest batches of new messages, back to the last that no limit has cut short.
type cutStreak struct {
	batches, messages int
	byLimit           [takeLimits]int // messages, so that tiny batches of leftovers do not decide which limit is named
}

// noteStart is called for each batch of new messages. tasks are needed only if a limit has cut it short.
func (r *Runner[M]) noteStart(cutBy takeLimit, tasks []*task[M]) {
	q := r.batches
	if cutBy == noLimit || q.warnedOfCuts {
		q.cuts = cutStreak{}
		return
	}
	q.cuts.batches++
	q.cuts.messages += len(tasks)
	q.cuts.byLimit[cutBy] += len(tasks)
	if q.cuts.batches < cutsBeforeWarning {
		return
	}
	q.warnedOfCuts = true
	limit := takeLimit(slices.Index(q.cuts.byLimit[:], slices.Max(q.cuts.byLimit[:])))
	r.host.Warn(fmt.Sprintf("batches have about %d messages although BatchOptions.Size is %d and more are waiting, because %s",
		q.cuts.messages/q.cuts.batches, q.Size, q.explain(limit, tasks)))
}

// explain says what a limit is and what to do about it. sample is a batch that it has cut short.
func (q *batcher[M]) explain(limit takeLimit, sample []*task[M]) string {
	switch {
	case limit == limitRecordable:
		return "their partitions have as many unfinished messages as Marshal can record out of order; " +
			"use more partitions or OrderByPartition, or lower Size"
	case limit == limitInFlight && q.MaxInFlight == 1:
		return "each partition may have only one unfinished message; turn off StrictOrdering and raise MaxInFlight, or lower Size"
	case limit == limitInFlight:
		return fmt.Sprintf("their partitions reach MaxInFlight (%d), which running batches count towards too; "+
			"raise ConsumerOptions.MaxInFlight, or lower Size", q.MaxInFlight)
	}
	var bytes int64
	for _, t := range sample {
		bytes += int64(t.Value.bytes)
	}
	full := bytes / int64(len(sample)) * int64(q.Size)
	if q.Bytes > 0 {
		var payloads int64
		for _, t := range sample {
			payloads += int64(payload(t.Value.record))
		}
		full = min(full, int64(float64(q.Bytes)*float64(bytes)/float64(max(payloads, 1))))
	}
	return fmt.Sprintf("unfinished messages fill their half of MaxBufferedBytes, and each full batch would take %.1f MiB of that half; "+
		"raise ConsumerOptions.MaxBufferedBytes, or lower Size", float64(full)/(1<<20))
}
