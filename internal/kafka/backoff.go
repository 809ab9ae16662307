package kafka

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// Backoff produces exponentially growing delays with jitter. The zero value is ready to use.
// It is not safe for concurrent use.
type Backoff struct {
	Min time.Duration // the shortest delay; defaults to 50 ms
	Max time.Duration // the longest delay; defaults to 500 ms

	ceiling time.Duration // of the previous delay
}

// Next returns the next delay. The first is between Min and twice Min, and the range doubles with
// each call until it reaches Max.
func (b *Backoff) Next() time.Duration {
	shortest := cmp.Or(b.Min, 50*time.Millisecond)
	longest := max(cmp.Or(b.Max, 500*time.Millisecond), shortest)
	b.ceiling = min(2*max(b.ceiling, shortest), longest)
	floor := max(b.ceiling/2, shortest)
	return floor + rand.N(b.ceiling-floor+1)
}

// Reset makes the next delay start from Min again.
func (b *Backoff) Reset() { b.ceiling = 0 }

// Wait sleeps for the next delay. It returns ctx's error if ctx ends first.
func (b *Backoff) Wait(ctx context.Context) error {
	if !clock.Sleep(ctx, b.Next()) {
		return ctx.Err()
	}
	return nil
}
