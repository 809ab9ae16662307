package statuspage

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// listCountTime is how long one update of the list starts counts of dead letters.
const listCountTime = 2 * time.Second

// countListedLetters repeats the counts that have been due for longest. If it cannot repeat all of
// them, the groups take turns. The cost of an update therefore does not grow with their number.
func countListedLetters(ctx context.Context, src source, rows []*groupRow) {
	due := slices.DeleteFunc(slices.Clone(rows), func(r *groupRow) bool {
		return time.Now().Before(r.letters.due) || r.summary.latest().err != nil
	})
	slices.SortStableFunc(due, func(a, b *groupRow) int { return a.letters.due.Compare(b.letters.due) })
	end := time.Now().Add(listCountTime)
	inParallel(due, func(r *groupRow) {
		if time.Now().Before(end) {
			r.countLetters(ctx, src)
		}
	})
}

func (r *groupRow) countLetters(ctx context.Context, src source) {
	c := &r.letters
	defer func() {
		if cause := recover(); cause != nil { // as in readSafely
			c.record(lettersView{HasTopic: true, AtLeast: true, Failure: fmt.Sprint("panic: ", cause)}, 0)
		}
		r.counted.Store(new(c.last))
	}()
	if !c.read(ctx, src, r.name).HasTopic { // that changes only with a deploy
		c.due = time.Now().Add(lettersRetry)
	}
}
