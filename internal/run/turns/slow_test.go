package turns

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// offer starts those of the messages that are admitted, and returns them. The others join the queue of
// waiting retries.
func offer(s *Slow[int], concurrency int, messages ...int) (started []int) {
	for _, m := range messages {
		if s.Admits(m, concurrency) {
			s.Started(m)
			started = append(started, m)
		} else {
			s.Join(m)
		}
	}
	return started
}

func releaseAll(s *Slow[int], concurrency int) (released []int) {
	for m, ok := s.Release(concurrency); ok; m, ok = s.Release(concurrency) {
		released = append(released, m)
	}
	return released
}

func TestSlowRetriesShareHalfOfTheConcurrency(t *testing.T) {
	for concurrency, want := range map[int]int{1: 1, 2: 1, 3: 2, 8: 4} {
		assert.Len(t, offer(new(Slow[int]), concurrency, 1, 2, 3, 4, 5, 6), want, "concurrency %d", concurrency)
	}
}

func TestSlowRetryCannotOvertakeWaitingOnes(t *testing.T) {
	s := new(Slow[int])
	require.Equal(t, []int{1}, offer(s, 2, 1, 2, 3))
	s.Ended()
	assert.Empty(t, offer(s, 2, 4), "a new retry must wait before the first waiting one is released")
	require.Equal(t, []int{2}, releaseAll(s, 2))
	assert.Equal(t, []int{2}, offer(s, 2, 5, 2), "only the released retry may start")
	assert.Equal(t, []int{3, 4, 5}, releaseAll(s, 100))
}

func TestLimitOnSlowRetriesRisesWithEachSuccessUntilARetryFailsSlowly(t *testing.T) {
	s := new(Slow[int])
	require.Equal(t, []int{1, 2}, offer(s, 4, 1, 2, 3, 4, 5))
	s.Ended()
	s.Succeeded()
	require.Equal(t, []int{3, 4}, releaseAll(s, 4))
	s.Failed()
	assert.Equal(t, []int{4}, offer(s, 4, 3, 4), "only one released retry has room now")
	s.Ended()
	assert.Equal(t, []int{3}, releaseAll(s, 4), "the other released retry must be first in the queue again")
}

func TestRemovedSlowRetryPassesItsSlotToTheNext(t *testing.T) {
	s := new(Slow[int])
	offer(s, 2, 1, 2, 3, 4)
	s.Ended()
	require.Equal(t, []int{2}, releaseAll(s, 2))
	s.Leave(3)
	for m := range s.Released {
		s.Leave(m)
	}
	assert.Equal(t, []int{4}, releaseAll(s, 2))
}
