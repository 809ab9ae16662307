package main

import (
	"context"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

// countingShare is the part of -timeout that marshal groups may spend on counting dead letters.
const countingShare = 5

// countBudget divides a total time among counts that run one after the other. Each has a share of its
// own, so that slow counts cannot starve later ones, and may also use what earlier ones have left.
type countBudget struct{ share, spare time.Duration }

func newCountBudget(total time.Duration, counts int) countBudget {
	spare := total / 3
	return countBudget{share: (total - spare) / time.Duration(max(counts, 1)), spare: spare}
}

// limit returns the time that the next count may take.
func (b *countBudget) limit() time.Duration { return min(b.share+b.spare, deadletters.TallyLimit) }

func (b *countBudget) spend(d time.Duration) { b.spare += b.share - d }

// summarizeGroups reads the groups, and counts the dead letters of each from the state that was read.
func (t *tool) summarizeGroups(ctx context.Context, admin *marshal.Admin, names []string) ([]groupSummary, error) {
	summaries := make([]groupSummary, len(names))
	readers := groupReaders(len(names), t.dialTime)
	budgets := make([]countBudget, readers)
	for i := range budgets {
		budgets[i] = newCountBudget(*t.timeout/countingShare, (len(names)+readers-1)/readers)
	}
	ctx = deadletters.WithMemo(ctx)
	err := readStates(ctx, admin, names, time.Time{}, readers, func(reader, i int, s *marshal.GroupState) {
		if summaries[i] = summarize(s); s.Unreadable != "" {
			summaries[i].DeadLetters = &waitingLetters{AtLeast: true, Error: s.Unreadable}
			return
		}
		budget, start := &budgets[reader], time.Now()
		ctx, cancel := context.WithTimeout(ctx, budget.limit())
		defer cancel()
		summaries[i].DeadLetters = t.countLetters(ctx, admin, s.Group, "", marshal.AllPartitions)
		budget.spend(time.Since(start))
	})
	return summaries, err
}

// cell returns the count for the table of groups.
func (w *waitingLetters) cell() string {
	switch {
	case w == nil:
		return "-"
	case w.AtLeast && w.Count == 0:
		return "unknown"
	case w.AtLeast:
		return fmt.Sprint(w.Count, "+")
	}
	return fmt.Sprint(w.Count)
}

// noteLetters says how to follow up the first group with waiting dead letters, and the first whose count
// is incomplete.
func (t *tool) noteLetters(summaries []groupSummary) {
	var waiting, incomplete []groupSummary
	for _, s := range summaries {
		if w := s.DeadLetters; w != nil && w.Count > 0 {
			waiting = append(waiting, s)
		}
		if w := s.DeadLetters; w != nil && w.AtLeast {
			incomplete = append(incomplete, s)
		}
	}
	if len(waiting) > 0 {
		t.notef("dead letters are waiting in %s; to see those of %s: %s", count(len(waiting), "group"), printable(waiting[0].Group), waiting[0].DeadLetters.Command)
	}
	if len(incomplete) > 0 {
		first := incomplete[0]
		reason := first.DeadLetters.Error
		if reason == "" {
			reason = "counting ran out of time. A longer -timeout allows up to 2s for each group, and this has no limit: " + first.DeadLetters.Command
		}
		t.notef("the dead letters of %s were not counted in full; for %s, %s", count(len(incomplete), "group"), printable(first.Group), reason)
	}
}
