package statuspage

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// listCountTime is how long one update of the list starts counts of dead letters.
const listCountTime = 2 * time.Second

// listedLetters keeps the counts of dead letters for the list of groups. If one update cannot repeat
// all of them, the groups take turns. The cost of an update therefore does not grow with their number.
type listedLetters struct {
	counters map[string]*letterCounter
}

// fill repeats the counts that have been due for longest, and gives each readable group its latest count.
func (l *listedLetters) fill(ctx context.Context, src source, groups []summaryView) {
	counters := map[string]*letterCounter{}
	var due []string
	for _, g := range groups {
		if g.Status == "unreadable" {
			continue
		}
		c := l.counters[g.Name]
		if c == nil {
			c = &letterCounter{}
		}
		if counters[g.Name] = c; !time.Now().Before(c.due) {
			due = append(due, g.Name)
		}
	}
	l.counters = counters
	slices.SortStableFunc(due, func(a, b string) int { return counters[a].due.Compare(counters[b].due) })
	l.count(ctx, src, due)
	for i := range groups {
		if c := counters[groups[i].Name]; c != nil && !c.due.IsZero() {
			groups[i].Letters = new(c.last)
		}
	}
}

// count counts for as many of the groups as listCountTime allows, in order.
func (l *listedLetters) count(ctx context.Context, src source, groups []string) {
	queue, end := make(chan string, len(groups)), time.Now().Add(listCountTime)
	for _, name := range groups {
		queue <- name
	}
	close(queue)
	var wg sync.WaitGroup
	for range parallelSummaries {
		wg.Go(func() {
			for name := range queue {
				if !time.Now().Before(end) {
					return
				}
				l.countOne(ctx, src, name)
			}
		})
	}
	wg.Wait()
}

func (l *listedLetters) countOne(ctx context.Context, src source, group string) {
	c := l.counters[group]
	defer func() {
		if cause := recover(); cause != nil { // as in takeSample
			c.last, c.due = lettersView{HasTopic: true, AtLeast: true, Failure: fmt.Sprint("panic: ", cause)}, time.Now().Add(lettersRetry)
		}
	}()
	if !c.read(ctx, src, group).HasTopic { // that changes only with a deploy
		c.due = time.Now().Add(lettersRetry)
	}
}
