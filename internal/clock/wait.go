package clock

import (
	"context"
	"time"
)

// Sleep waits until d has passed or ctx is done.
func Sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// Notify signals on a channel of capacity 1, unless a signal is already pending.
func Notify(kick chan struct{}) {
	select {
	case kick <- struct{}{}:
	default:
	}
}

// Never is a duration that no timer reaches.
const Never = time.Duration(1<<63 - 1)

// WithEarlierDeadline shortens ctx's remaining time by a tenth, at most a second, to leave time for
// a final record.
func WithEarlierDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	end, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, end.Add(-min(time.Until(end)/10, time.Second)))
}
