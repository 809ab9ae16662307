package statuspage

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const (
	summariesInterval = 10 * time.Second
	maxSummaries      = 200 // further groups are listed by name only
	parallelSummaries = 4
	listPatience      = 2 * time.Second // how long the list waits for a read before it goes on without it
)

// A groupList keeps the last figures of each group. Each has its own sampler, so that a group that
// cannot be read holds up no other.
type groupList struct {
	source source
	rows   atomic.Pointer[[]*groupRow]
	all    sampler[struct{}] // reads all rows
}

type groupRow struct {
	name    string
	summary sampler[summaryView]
	letters letterCounter               // only the read of all rows uses it
	counted atomic.Pointer[lettersView] // the latest result of letters
}

type listView struct {
	Time   int64     `json:"time"`
	Groups []rowView `json:"groups"`
}

type rowView struct {
	Name         string       `json:"name"`
	*summaryView              // nil until the group has been read
	Time         int64        `json:"time,omitempty"`    // of the summary
	Failure      string       `json:"failure,omitempty"` // why there is no newer one
	Letters      *lettersView `json:"letters"`           // nil until they have been counted
}

func newGroupList(src source) *groupList {
	l := &groupList{source: src}
	l.rows.Store(new([]*groupRow))
	l.all = sampler[struct{}]{interval: summariesInterval, read: l.readAll}
	return l
}

// read returns the last figures of the groups. It succeeds only if it has just read one of them, so the
// list notices an outage as soon as a group's page does. Calls must not overlap.
func (l *groupList) read(ctx context.Context, names []string) (listView, error) {
	rows := l.setNames(names[:min(len(names), maxSummaries)])
	l.all.get(ctx, 0)
	if err := l.readAny(ctx, rows); err != nil {
		return listView{}, err
	}
	l.all.get(ctx, listPatience)
	view := listView{Time: time.Now().UnixMilli(), Groups: make([]rowView, len(rows))}
	for i, r := range rows {
		view.Groups[i] = r.view()
	}
	return view, nil
}

// setNames adds and removes rows, and returns them.
func (l *groupList) setNames(names []string) []*groupRow {
	known := map[string]*groupRow{}
	for _, r := range *l.rows.Load() {
		known[r.name] = r
	}
	rows := make([]*groupRow, len(names))
	for i, name := range names {
		if rows[i] = known[name]; rows[i] == nil {
			rows[i] = &groupRow{name: name}
			rows[i].summary = sampler[summaryView]{interval: sampleInterval, read: func(ctx context.Context) (summaryView, error) {
				return summarize(ctx, l.source, name)
			}}
		}
	}
	l.rows.Store(&rows)
	return rows
}

func (l *groupList) readAll(ctx context.Context) (struct{}, error) {
	ctx = deadletters.WithMemo(context.WithoutCancel(ctx)) // each read and count has its own time limit
	rows := *l.rows.Load()
	inParallel(rows, func(r *groupRow) { r.summary.get(ctx, listPatience) })
	countListedLetters(ctx, l.source, rows)
	return struct{}{}, nil
}

// readAny checks that Kafka can be read. It tries one group after another until a read succeeds, and
// does not wait for a slow one. It fails if all reads do, or if one fails after slowRead.
func (l *groupList) readAny(ctx context.Context, rows []*groupRow) error {
	if len(rows) == 0 {
		_, err := l.source.Groups(ctx)
		return err
	}
	began, results, failures := time.Now(), make(chan error, len(rows)), 0
	for untried := cheapestFirst(rows); ; {
		if len(untried) > 0 {
			r := untried[0]
			untried = untried[1:]
			go func() { results <- r.summary.get(ctx, readTimeout).err }()
		}
		select {
		case err := <-results:
			failures++
			if err == nil || failures == len(rows) || time.Since(began) >= slowRead {
				return err
			}
		case <-time.After(listPatience):
		}
	}
}

// cheapestFirst orders groups by their number of partitions, and puts those that cannot be read last.
func cheapestFirst(rows []*groupRow) []*groupRow {
	var readable, failing []*groupRow
	partitions := map[*groupRow]int{}
	for _, r := range rows {
		if s := r.summary.latest(); s.err == nil {
			readable, partitions[r] = append(readable, r), s.value.Partitions
		} else {
			failing = append(failing, r)
		}
	}
	slices.SortStableFunc(readable, func(a, b *groupRow) int { return cmp.Compare(partitions[a], partitions[b]) })
	return append(readable, failing...)
}

func (r *groupRow) view() rowView {
	v, s := rowView{Name: r.name, Letters: r.counted.Load()}, r.summary.latest()
	if !s.time.IsZero() {
		v.summaryView, v.Time = &s.value, s.time.UnixMilli()
	}
	if s.err != nil {
		v.Failure = errorText(s.err)
	}
	return v
}

// inParallel calls use for the rows in order, a few at a time.
func inParallel(rows []*groupRow, use func(*groupRow)) {
	var wg sync.WaitGroup
	turns := make(chan struct{}, parallelSummaries)
	for _, r := range rows {
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			use(r)
		})
	}
	wg.Wait()
}
