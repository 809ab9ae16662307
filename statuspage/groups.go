package statuspage

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const (
	summariesInterval = 10 * time.Second
	maxSummaries      = 200 // further groups are listed by name only
	parallelSummaries = 4
	listPatience      = 2 * time.Second // how long the list waits for a read before it goes on without it
	retryPatience     = readTimeout / 4 // the same for a group that has failed, so that few reads hang at once
)

// A groupList keeps the last figures of each group. Each has its own sampler, and those that fail are
// retried apart from the rest, so that they hold up no other.
type groupList struct {
	rows    atomic.Pointer[[]*groupRow]
	viewed  atomic.Int64 // when the list was last asked for, in Unix milliseconds
	update  sampler[struct{}]
	retry   sampler[struct{}]
	listing sampler[marshal.GroupList] // checks Kafka while there is no group to read
	source  source
	waits   *waitMemory
}

type groupRow struct {
	name    string
	summary sampler[summaryView]
	letters letterCounter               // only updateRows uses it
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

func newGroupList(src source, waits *waitMemory) *groupList {
	l := &groupList{source: src, waits: waits}
	l.rows.Store(new([]*groupRow))
	l.update = sampler[struct{}]{interval: summariesInterval, read: l.updateRows}
	l.retry = sampler[struct{}]{interval: summariesInterval, read: l.retryRows}
	l.listing = sampler[marshal.GroupList]{interval: summariesInterval, read: src.Groups}
	return l
}

// read returns the last figures of the groups. It succeeds only if Kafka has just responded, so the
// list notices an outage as soon as a group's page does. Calls must not overlap.
func (l *groupList) read(ctx context.Context, names []string) (listView, error) {
	rows := l.setNames(names[:min(len(names), maxSummaries)])
	l.startReads(ctx, 0)
	if err := l.readAny(ctx, rows); err != nil {
		return listView{}, err
	}
	l.startReads(ctx, listPatience)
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
				return summarize(ctx, l.source, name, l.waits)
			}}
		}
	}
	l.rows.Store(&rows)
	return rows
}

func (l *groupList) startReads(ctx context.Context, patience time.Duration) {
	l.viewed.Store(time.Now().UnixMilli())
	l.retry.get(ctx, 0)
	l.update.get(ctx, patience)
}

func (l *groupList) updateRows(ctx context.Context) (struct{}, error) {
	ctx = deadletters.WithMemo(context.WithoutCancel(ctx)) // each read and count has its own time limit
	rows := *l.rows.Load()
	readable, _ := splitByFailure(rows)
	l.readRows(ctx, readable, listPatience)
	countListedLetters(ctx, l.source, rows)
	return struct{}{}, nil
}

func (l *groupList) retryRows(ctx context.Context) (struct{}, error) {
	_, failing := splitByFailure(*l.rows.Load())
	l.readRows(context.WithoutCancel(ctx), failing, retryPatience)
	return struct{}{}, nil
}

// readRows reads the rows, starting with those that have waited longest. It stops if the viewers leave.
func (l *groupList) readRows(ctx context.Context, rows []*groupRow, patience time.Duration) {
	sortBy(rows, func(r *groupRow) int64 { return r.summary.lastStart().UnixMilli() })
	inParallel(rows, func(r *groupRow) {
		if time.Since(time.UnixMilli(l.viewed.Load())) < summariesInterval {
			r.summary.get(ctx, patience)
		}
	})
}

// readAny checks that Kafka can be read. It tries one group after another, the smallest first, until a
// read succeeds, and does not wait for a slow one. It gives up if all reads fail, or if one fails after
// slowRead. Kafka is not at fault if the groups are merely missing or cannot be rebuilt.
func (l *groupList) readAny(ctx context.Context, rows []*groupRow) (outage error) {
	if len(rows) == 0 {
		return l.listing.get(ctx, readTimeout).err
	}
	readable, failing := splitByFailure(rows)
	sortBy(readable, func(r *groupRow) int64 { return int64(r.summary.latest().value.Partitions) })
	began, results, failures := time.Now(), make(chan error, len(rows)), 0
	for untried := append(readable, failing...); ; {
		if len(untried) > 0 {
			r := untried[0]
			untried = untried[1:]
			go func() { results <- r.summary.get(ctx, readTimeout).err }()
		}
		select {
		case err := <-results:
			if err == nil {
				return nil
			}
			if _, unreadable := errors.AsType[unreadableError](err); !unreadable && !isNotFound(err) {
				outage = err
			}
			failures++
			if failures == len(rows) || outage != nil && time.Since(began) >= slowRead {
				return outage
			}
		case <-time.After(listPatience):
		}
	}
}

func splitByFailure(rows []*groupRow) (readable, failing []*groupRow) {
	for _, r := range rows {
		if r.summary.latest().err == nil {
			readable = append(readable, r)
		} else {
			failing = append(failing, r)
		}
	}
	return readable, failing
}

// sortBy takes each key once, because a read that is under way can change it.
func sortBy(rows []*groupRow, key func(*groupRow) int64) {
	keys := map[*groupRow]int64{}
	for _, r := range rows {
		keys[r] = key(r)
	}
	slices.SortStableFunc(rows, func(a, b *groupRow) int { return cmp.Compare(keys[a], keys[b]) })
}

func (r *groupRow) view() rowView {
	v, s := rowView{Name: r.name, Letters: r.counted.Load()}, r.summary.latest()
	if !s.time.IsZero() {
		v.summaryView, v.Time = &s.value, s.time.UnixMilli()
		if v.Letters != nil && v.Letters.Warning != nil {
			v.Warnings++
		}
	}
	if s.err != nil {
		v.Failure = errorText(s.err)
	}
	return v
}

// inParallel calls use for the rows in order, a few at a time.
func inParallel(rows []*groupRow, use func(*groupRow)) {
	var calls errgroup.Group
	calls.SetLimit(parallelSummaries)
	for _, r := range rows {
		calls.Go(func() error { use(r); return nil })
	}
	_ = calls.Wait() // no call returns an error
}
