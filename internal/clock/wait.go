package clock

import (
	"context"
	"time"
)

// Sleep waits until d has passed or ctx is done, and reports whether d has passed.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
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
