package coordlog

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// Retry calls try, with backoff, until it succeeds, the log changes, ctx ends or OnRetry gives up.
func (r *Reader) Retry(ctx context.Context, try func() error) error {
	var first time.Time
	var previous error
	for {
		err := try()
		switch {
		case err == nil:
			r.backoff.Reset()
			return nil
		case ctx.Err() != nil && errors.Is(err, kafka.ErrClosed):
			return errors.Join(ctx.Err(), previous)
		case ctx.Err() != nil:
			return errors.Join(ctx.Err(), cmp.Or(previous, err))
		case errors.Is(err, ErrLogChanged):
			return err
		case previous == nil:
			first = time.Now()
		}
		if err := r.OnRetry(err, time.Since(first)); err != nil {
			return err
		}
		previous = err
		BackOff(ctx, &r.backoff, err)
	}
}

// LimitRetries is the default [Reader.OnRetry]. It gives up after 10 s.
func LimitRetries(err error, failing time.Duration) error {
	if failing > retryTimeout {
		return err
	}
	return nil
}

// Backoff returns the backoff that Retry uses, for callers that retry Poll themselves.
func (r *Reader) Backoff() *kafka.Backoff { return &r.backoff }

// BackOff pauses before the retry of an operation that failed with err. It waits about a second
// after an authorization error, which only an administrator can fix.
func BackOff(ctx context.Context, b *kafka.Backoff, err error) {
	if kafka.Unauthorized(err) {
		clock.Sleep(ctx, time.Second+new(kafka.Backoff).Next())
		return
	}
	clock.Sleep(ctx, b.Next())
}
