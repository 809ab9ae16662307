package fetch

import (
	"context"
	"time"
)

// AttemptLimit limits each attempt at a repeated task to twice what the previous one took. One silent
// broker then delays the other partitions only briefly, and a task that is always slow succeeds.
type AttemptLimit struct {
	Min, Max time.Duration
	took     time.Duration
}

// Try runs one attempt.
func (l *AttemptLimit) Try(ctx context.Context, task func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, max(l.Min, min(2*l.took, l.Max)))
	defer cancel()
	began := time.Now()
	err := task(ctx)
	l.took = time.Since(began)
	return err
}
