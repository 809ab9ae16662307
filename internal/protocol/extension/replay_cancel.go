package extension

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A request is cancelled by writing it again with ReplayRefused for every entry. An entry keeps an outcome that it
// has, and the dead letters of the others stay waiting. That needs no rule of its own, so every release obeys it.

// Cancellation returns the directive that cancels q.
func (q *ReplayRequest) Cancellation(by, reason string) lease.Directive {
	ended := *q
	ended.By, ended.Reason, ended.Outcomes = by, reason, slices.Repeat([]ReplayOutcome{ReplayRefused}, len(q.Entries))
	return ended.Directive()
}

// IsCancellation reports whether a request, as it was written, is the Cancellation of one.
func (q *ReplayRequest) IsCancellation() bool {
	return !slices.ContainsFunc(q.Outcomes, func(o ReplayOutcome) bool { return o != ReplayRefused })
}

// LatestCancellation returns the offset of the last cancellation, or 0 if there was none since the base.
func (r *Replays) LatestCancellation() int64 { return r.latestCancellation }

// Overtook reports whether q was cancelled before a result was recorded that ends the wait of a dead letter.
func (q *ReplayRequest) Overtook(r ReplayResult) bool {
	return r.Request == q.ID && r.Outcome.Done() && r.Index < len(q.Outcomes) && q.Outcomes[r.Index] == ReplayRefused
}

// MarkOvertaken returns the directives that mark the dead letters of the results that a cancellation has overtaken.
// A report can no longer do that, and the next replay would repeat their messages.
func MarkOvertaken(requests []*ReplayRequest, results []ReplayResult) (directives []lease.Directive) {
	for _, q := range requests {
		if !slices.ContainsFunc(results, q.Overtook) {
			continue
		}
		late := *q
		late.Outcomes = make([]ReplayOutcome, len(q.Entries))
		for _, r := range results {
			if q.Overtook(r) {
				late.Outcomes[r.Index] = r.Outcome
			}
		}
		var marks doneTable
		marks.mark(&late)
		for _, set := range marks {
			directives = append(directives, set.encode())
		}
	}
	return directives
}
