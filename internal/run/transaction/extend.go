package transaction

import (
	"context"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// Messages are unfinished until their transaction commits, and only so many may be unfinished. If handlers are
// quicker than the brokers, those would always be divided between the open transaction and the next one. So the open
// one takes on what has arrived while it was writing, which saves up to half of the transactions.

// extension returns the planned parts that t should write next, if enough entries have arrived. The caller must
// pass them to t.join.
func (w *writing) extension(ctx context.Context, t *transaction) []*part {
	c := w.c
	if t.extendFrom == nil || !txn.MayExtend(w.elapsed()) {
		return nil
	}
	var more partSet
	for _, s := range c.servedSources() {
		for _, e := range s.outbox.TakeMore(maxBytes, availableIn(t.extendFrom)) {
			p := more.of(t.extendFrom[e.Input.Buffer])
			p.entries = append(p.entries, e)
		}
	}
	for _, earlier := range t.parts {
		if p := more.byInput[earlier.input]; p != nil {
			p.earlier = earlier
		}
	}
	return slices.DeleteFunc(c.plan(ctx, more.parts, t.mark), func(p *part) bool {
		// An election may have truncated what the earlier part covers. The next transaction verifies that.
		elected := p.earlier != nil && p.earlier.finished.LeaderEpoch != p.finished.LeaderEpoch
		if elected {
			p.settle(output.Again, nil)
		}
		return elected
	})
}

// join adds what writeParts has begun of some parts to t, which keeps one part for each input. It hands back the
// other entries, and reports whether the checkpoints still have room for those that stay.
func (t *transaction) join(parts []*part, metadataSize int) (covered bool) {
	covered = true
	for _, p := range parts {
		if rest := p.entries[p.begun:]; len(rest) > 0 {
			p.input.source.outbox.Settle(rest)
			if p.entries = p.entries[:p.begun]; p.begun == 0 {
				continue
			}
			covered = p.cover(t.mark, metadataSize) && covered
		}
		if earlier := p.earlier; earlier != nil {
			earlier.entries, earlier.progress, earlier.offset = append(earlier.entries, p.entries...), p.progress, p.offset
		} else {
			t.parts = append(t.parts, p)
		}
	}
	return covered
}
