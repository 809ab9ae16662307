package statuspage

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
)

const (
	readTimeout = time.Minute // without progress of a search
	// After slowRead, viewers get the previous sample with an error. It is longer than Admin waits
	// for end offsets, so that one partition without a leader does not make the page stale.
	slowRead      = 6 * time.Second
	notFoundDelay = 10 * time.Second // a missing group is expensive: Admin looks for similar names
)

var errSlow = fmt.Errorf("no result within %v; still trying", slowRead)

// A sampler keeps the result of read. Only its callers start a read, one at a time and at most once
// per interval. A read outlives its caller, because others may be waiting for it.
type sampler[T any] struct {
	interval time.Duration
	read     func(context.Context) (T, error)

	mu      sync.Mutex
	sample  sample[T]
	due     time.Time     // when the next read may start
	started time.Time     // when the latest read started
	done    chan struct{} // closed when the current read ends; nil if there is none
}

// A sample is the result of the last successful read, with the error of any later one.
type sample[T any] struct {
	value T
	time  time.Time // zero if no read has succeeded
	err   error
}

// get starts a read if one is due, and waits until the current read has ended or has lasted for
// patience. It returns the latest sample. The read inherits only the values of ctx.
func (s *sampler[T]) get(ctx context.Context, patience time.Duration) sample[T] {
	s.mu.Lock()
	if now := time.Now(); s.done == nil && !now.Before(s.due) {
		s.started, s.done = now, make(chan struct{})
		go s.refresh(context.WithoutCancel(ctx))
	}
	started, done := s.started, s.done
	s.mu.Unlock()
	if done != nil {
		select {
		case <-done:
		case <-ctx.Done():
			latest := s.latest()
			latest.err = cmp.Or(latest.err, errSlow)
			return latest
		case <-time.After(time.Until(started.Add(patience))):
		}
	}
	return s.latest()
}

func (s *sampler[T]) refresh(ctx context.Context) {
	value, err := s.readSafely(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	delay := s.interval
	switch s.sample.err = err; {
	case err == nil:
		s.sample.value, s.sample.time = value, time.Now()
	case isNotFound(err):
		delay = notFoundDelay
	default:
		delay = sampleInterval
	}
	close(s.done)
	s.due, s.done = time.Now().Add(delay), nil
}

func (s *sampler[T]) readSafely(ctx context.Context) (value T, err error) {
	defer func() { // net/http does not guard this goroutine, and the page must not crash a worker
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	ctx, cancel := coordlog.WithIdleLimit(ctx, readTimeout)
	defer cancel()
	return s.read(ctx)
}

// latest returns the latest sample without starting a read or waiting for one.
func (s *sampler[T]) latest() sample[T] {
	s.mu.Lock()
	defer s.mu.Unlock()
	latest := s.sample
	if latest.err == nil && s.done != nil && time.Since(s.started) >= slowRead {
		latest.err = errSlow
	}
	return latest
}

func (s *sampler[T]) lastStart() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.started
}

func (s *sampler[T]) busy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.done != nil
}
