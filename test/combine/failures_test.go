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

// perMessage returns a handler that calls f for each message and reports its result. It works with Run
// and with RunBatch.
func (s *fixture) perMessage(f func(*marshal.Message) error) func(context.Context, *process, []*marshal.Message) error {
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

// A bulk API throttles the creation of a document for a while, so it answers the following update with
// "not found". The update must wait for the creation and then succeed, without becoming a dead letter.
func TestFailureCausedByAnEarlierMessageOfTheSameKeyMakesNoDeadLetter(t *testing.T) {
	for _, attempts := range []int{1, 3} {
		t.Run(fmt.Sprint(attempts, " attempts"), func(t *testing.T) {
			withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
				s.ro = marshal.RunOptions{MaxAttempts: attempts, DeadLetterTopic: "dlq"}
				s.put(0, 2, func(int) string { return "doc" })
				var created, updated atomic.Bool
				s.start("a", s.perMessage(func(m *marshal.Message) error {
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
				assert.Zero(t, s.deadLetters())
			})
		})
	}
}

// The store that OnDeadLetter writes to is down. It must get one request after each pause, even while
// the handler succeeds for other messages. It must get all dead letters soon after it recovers.
func TestUnavailableFromOnDeadLetterPausesItsCalls(t *testing.T) {
	for _, every := range []int64{1, 3} {
		t.Run(fmt.Sprint("one bad message in ", every), func(t *testing.T) {
			withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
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
				s.put(0, messages, distinctKey)
				s.start("a", s.perMessage(func(m *marshal.Message) error {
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
	withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
		s.ro.OnDeadLetter = func(context.Context, *marshal.Message, error) error { return marshal.Unavailable(errDown, time.Hour) }
		s.put(0, 200, distinctKey)
		p := s.start("a", s.perMessage(func(*marshal.Message) error { return marshal.Permanent(errDown) }))
		time.Sleep(5 * time.Second)
		began := time.Now()
		p.stop()
		assert.Less(t, time.Since(began), time.Second)
	})
}

// Middleware wraps an empty BatchErrors, which makes it an error.
func TestAWrappedEmptyBatchErrorsIsReportedWithAHintToUseErr(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.bo = new(marshal.BatchOptions)
		s.put(0, 4, distinctKey)
		p := s.start("a", func(context.Context, *process, []*marshal.Message) error {
			return fmt.Errorf("bulk: %w", marshal.BatchErrors{})
		})
		time.Sleep(10 * time.Second)
		assert.ErrorContains(t, p.c.Healthy(), "BatchErrors.Err")
		assert.True(t, s.logged("BatchErrors.Err"))
	})
}
