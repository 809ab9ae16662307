package coordlog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

const (
	firstReport = 3 * time.Second
	reportEvery = 10 * time.Second
)

// Searching starts every description of a search's progress.
const Searching = "searching the coordination topic"

// Progress says how far the search of one shard has come.
type Progress struct {
	Shard string
	Bytes int64 // read so far
	Left  int64 // the most offsets that remain
}

func (p Progress) String() string {
	return fmt.Sprintf(Searching+" (%s): %d MB read, at most %d records to go", p.Shard, p.Bytes/1e6, p.Left)
}

func (p Progress) long() bool { return p.Bytes >= 1e6 || p.Left >= search.MinIndexed }

// explain adds the cause and the remedy to a timeout, unless the search is too short to be the cause.
func (p Progress) explain(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) || !p.long() {
		return err
	}
	return fmt.Errorf("the time ran out while %v; if busy groups share that partition, allow more time, "+
		"or give them separate coordination topics with WithTopic: %w", p, err)
}

type progressKey struct{}

// OnProgress returns a context whose searches call handle after each response, and then the handlers of ctx.
// Each search calls them on its own goroutine.
func OnProgress(ctx context.Context, handle func(Progress)) context.Context {
	return context.WithValue(ctx, progressKey{}, func(p Progress) {
		handle(p)
		reportProgress(ctx, p)
	})
}

func reportProgress(ctx context.Context, p Progress) {
	if handle, ok := ctx.Value(progressKey{}).(func(Progress)); ok {
		handle(p)
	}
}

// ReportProgress tells the handlers of ctx that the reader's search has advanced, and has at most left offsets to go.
func (r *Reader) ReportProgress(ctx context.Context, left int64) {
	reportProgress(ctx, r.progress(left))
}

func (r *Reader) progress(left int64) Progress {
	return Progress{Shard: r.String(), Bytes: r.sizes.bytes, Left: left}
}

// Relay reports the searches of one goroutine to the callers that wait for it. The zero value is ready to use.
type Relay struct {
	mu      sync.Mutex
	waiting map[*context.Context]struct{}
	latest  Progress
}

// Attach returns a context whose searches report to the waiting callers, instead of to ctx.
func (r *Relay) Attach(ctx context.Context) context.Context {
	return context.WithValue(ctx, progressKey{}, func(p Progress) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.latest = p
		for caller := range r.waiting {
			reportProgress(*caller, p)
		}
	})
}

// Add reports to ctx until remove is called.
func (r *Relay) Add(ctx context.Context) (remove func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.waiting) == 0 {
		r.waiting, r.latest = map[*context.Context]struct{}{}, Progress{}
	}
	r.waiting[&ctx] = struct{}{}
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.waiting, &ctx)
	}
}

// Explain adds the cause to the error of a caller whose time has run out during a long search.
func (r *Relay) Explain(err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.latest.explain(err)
}

// LogProgress returns a context whose long searches describe their progress to log.
func LogProgress(ctx context.Context, log func(text string)) context.Context {
	return OnLongSearch(ctx, func(p Progress) { log(p.String()) })
}

// OnLongSearch is like OnProgress, but calls handle only 3 s after the first response, and then every 10 s.
func OnLongSearch(ctx context.Context, handle func(Progress)) context.Context {
	var mu sync.Mutex
	var next time.Time
	return OnProgress(ctx, func(p Progress) {
		mu.Lock()
		defer mu.Unlock()
		if now := time.Now(); next.IsZero() {
			next = now.Add(firstReport)
		} else if !now.Before(next) {
			next = now.Add(reportEvery)
			handle(p)
		}
	})
}

// WithIdleLimit is like context.WithTimeout, but the time starts again whenever a search advances. It is for
// the limits that the user has not chosen, because no fixed one suits every size of shard.
func WithIdleLimit(parent context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	inner, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(limit, func() { cancel(context.DeadlineExceeded) })
	ctx := OnProgress(idleContext{inner, parent}, func(Progress) {
		if timer.Stop() {
			timer.Reset(limit)
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// idleContext makes a context that was cancelled because of its limit end with DeadlineExceeded.
type idleContext struct {
	context.Context
	parent context.Context
}

func (c idleContext) Err() error {
	err := c.Context.Err()
	if err != nil && context.Cause(c.Context) == context.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return err
}

// Value bypasses the embedded context. Derived contexts would otherwise find it, and copy its error.
func (c idleContext) Value(key any) any { return c.parent.Value(key) }
