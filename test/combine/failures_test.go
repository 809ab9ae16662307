package combine

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
)

// each returns a handler that gives every message the result of f, under Run and under RunBatch.
func (s *scene) each(f func(*marshal.Message) error) func(context.Context, *process, []*marshal.Message) error {
	return func(_ context.Context, _ *process, batch []*marshal.Message) error {
		if s.bo == nil {
			return f(batch[0])
		}
		failed := marshal.BatchErrors{}
		for _, m := range batch {
			failed[m] = f(m)
		}
		return failed.Err()
	}
}

// A bulk API throttles the creation of a document for a while, and so reports that the update after it has
// no document. The update waits for the creation, and succeeds.
func TestFailureBehindAFailure(t *testing.T) {
	for _, attempts := range []int{1, 3} {
		t.Run(fmt.Sprint(attempts, " attempts"), func(t *testing.T) {
			bothWays(t, 1, func(t *testing.T, s *scene) {
				s.ro = marshal.RunOptions{MaxAttempts: attempts, DeadLetterTopic: "dlq"}
				s.put(0, 2, func(int) string { return "doc" })
				var created, updated atomic.Bool
				s.start("a", s.each(func(m *marshal.Message) error {
					switch {
					case m.Offset == 0 && time.Since(s.began) < 10*time.Second:
						return marshal.RetryAfter(errors.New("429"), time.Second)
					case m.Offset == 0:
						created.Store(true)
					case !created.Load():
						return errors.New("404")
					default:
						updated.Store(true)
					}
					return nil
				}))
				assert.True(t, within(time.Minute, func() bool { return s.committed(0) == 2 }))
				assert.True(t, updated.Load())
				assert.Zero(t, s.letters())
			})
		})
	}
}

// The store of OnDeadLetter is down. It gets one request after each pause, also while the handler succeeds
// for other messages, and all dead letters soon after it is back.
func TestUnavailableFromOnDeadLetter(t *testing.T) {
	for _, every := range []int64{1, 3} {
		t.Run(fmt.Sprint("one bad message in ", every), func(t *testing.T) {
			bothWays(t, 1, func(t *testing.T, s *scene) {
				const messages = 300
				var calls atomic.Int64
				var repaired atomic.Bool
				s.ro.Concurrency = 16
				s.ro.OnDeadLetter = func(context.Context, *marshal.Message, error) error {
					calls.Add(1)
					time.Sleep(20 * ms)
					if repaired.Load() {
						return nil
					}
					return marshal.Unavailable(errDown, 10*time.Second)
				}
				s.put(0, messages, distinct)
				s.start("a", s.each(func(m *marshal.Message) error {
					if m.Offset%every == 0 {
						return marshal.Permanent(errDown)
					}
					return nil
				}))
				time.Sleep(5 * time.Second)
				assert.LessOrEqual(t, calls.Swap(0), int64(16), "calls before the first pause")
				time.Sleep(30 * time.Second)
				assert.EqualValues(t, 3, calls.Load(), "calls after three pauses")
				repaired.Store(true)
				assert.True(t, within(15*time.Second, func() bool { return s.committed(0) == messages }))
			})
		})
	}
}

// Dead letters that wait for the end of a pause are left to the next owner, like other retries.
func TestAShutdownDoesNotWaitForAPausedOnDeadLetter(t *testing.T) {
	bothWays(t, 1, func(t *testing.T, s *scene) {
		s.ro.OnDeadLetter = func(context.Context, *marshal.Message, error) error { return marshal.Unavailable(errDown, time.Hour) }
		s.put(0, 200, distinct)
		p := s.start("a", s.each(func(*marshal.Message) error { return marshal.Permanent(errDown) }))
		time.Sleep(5 * time.Second)
		began := time.Now()
		p.stop()
		assert.Less(t, time.Since(began), time.Second)
	})
}

// Middleware wraps an empty BatchErrors, which makes it an error.
func TestTheErrorForAWrappedEmptyBatchErrorsNamesErr(t *testing.T) {
	play(t, 1, func(t *testing.T, s *scene) {
		s.bo = new(marshal.BatchOptions)
		s.put(0, 4, distinct)
		p := s.start("a", func(context.Context, *process, []*marshal.Message) error {
			return fmt.Errorf("bulk: %w", marshal.BatchErrors{})
		})
		time.Sleep(10 * time.Second)
		assert.ErrorContains(t, p.c.Healthy(), "BatchErrors.Err")
		assert.True(t, s.logged("BatchErrors.Err"))
	})
}
