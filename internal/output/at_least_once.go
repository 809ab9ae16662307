package output

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// takeBytes limits how long one Take keeps the runner's lock.
const takeBytes = 1 << 20

// AtLeastOnce is a Sink that finishes an entry when all its records are acknowledged. It sends as soon
// as a leader is free, so batches grow with the load.
type AtLeastOnce struct {
	client *kafka.Client
	due    chan struct{}
	mu     sync.Mutex // guards the taken entries
}

// NewAtLeastOnce returns a sink for one runner.
func NewAtLeastOnce(client *kafka.Client) *AtLeastOnce {
	return &AtLeastOnce{client: client, due: make(chan struct{}, 1)}
}

// Wake implements Sink.
func (s *AtLeastOnce) Wake(bool) { clock.Notify(s.due) }

// Serve implements Sink.
func (s *AtLeastOnce) Serve(ctx context.Context, from Outbox) {
	stream := s.client.NewStream(ctx, from.LeaseValid, func(records []*kafka.Record, retryIn time.Duration) {
		if entries := s.answered(records, retryIn); len(entries) > 0 {
			from.Settle(entries)
		}
	})
	defer stream.Wait()
	for ctx.Err() == nil {
		entries := from.Take(takeBytes, nil)
		if len(entries) == 0 {
			select {
			case <-s.due:
			case <-ctx.Done():
			}
			continue
		}
		records := make([]*kafka.Record, 0, len(entries))
		for _, e := range entries {
			e.unanswered = len(e.Records)
			for i := range e.Records {
				e.Records[i].Origin, records = e, append(records, &e.Records[i])
			}
		}
		stream.Add(records)
	}
}

// answered notes the results of records, and returns the entries that now have all of theirs.
func (s *AtLeastOnce) answered(records []*kafka.Record, retryIn time.Duration) (entries []*Entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		e := r.Origin.(*Entry)
		if e.unanswered--; e.unanswered == 0 {
			entries = append(entries, e)
		}
	}
	for _, e := range entries {
		e.conclude(retryIn)
	}
	return entries
}

// minRetryDelay keeps a failure that has started no backoff, such as a moved leader, from being
// repeated in a tight loop.
const minRetryDelay = 5 * time.Millisecond

// conclude sets the outcome, and keeps only the records that must be repeated.
func (e *Entry) conclude(retryIn time.Duration) {
	if e.Records = slices.DeleteFunc(e.Records, func(r kafka.Record) bool { return r.Err == nil }); len(e.Records) == 0 {
		e.Outcome = Finished
		return
	}
	for i := range e.Records {
		switch err := e.Records[i].Err; {
		case errors.Is(err, kafka.ErrWithheld), errors.Is(err, context.Canceled):
		case kafka.Rejected(err):
			e.Outcome, e.Err, e.RetryIn = Refused, err, 0
			return
		case kafka.Lasting(err):
			e.Outcome, e.Err, e.RetryIn = Refused, err, max(retryIn, minRetryDelay)
		case e.Err == nil:
			e.Err, e.RetryIn = err, max(retryIn, minRetryDelay)
		}
	}
}
