package lease

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// This file holds the code for broken rules (see package rule) that need more than a skipped
// comparison. It has no effect in a normal build.

// restoreEnded carries the ended instances over a Base.
func (w *World) restoreEnded(ended []*instance) {
	w.ended = ended
	for _, in := range ended {
		in.restSum = 0
		w.instances[in.ID] = in
		w.sumEnded(in)
	}
}

// forgetEnded forgets that an instance has ended.
func (w *World) forgetEnded(in *instance) {
	replaceSum(&w.restSum, &in.restSum, 0)
	delete(w.instances, in.ID)
	w.ended = slices.DeleteFunc(slices.Clone(w.ended), func(o *instance) bool { return o == in })
}

// ignoresConflict reports whether a Claim of partition disregards the conflicting lease h.
func (a *applier) ignoresConflict(h *slot, partition int32) bool {
	return rule.Broken(rule.TopicConflict) && h.partition != partition ||
		rule.Broken(rule.AtomicBefore) && a.rec.Claim.Atomic && h.owner == a.author && h.epoch == a.rec.Offset
}
