package problems

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

func TestTransientProblemIsLoggedOnlyIfItLasts(t *testing.T) {
	var ps Problems
	at, logged := time.Now(), 0
	for range 300 { // a problem that recurs five times a second for a minute
		if ps.Report("x", errors.New("bad"), 0, at, at) {
			logged++
		}
		at = at.Add(200 * time.Millisecond)
	}
	assert.Equal(t, 6, logged)
	assert.Len(t, ps.Lasting(at), 1)
	assert.Empty(t, ps.Lasting(at.Add(ExpiresAfter+time.Second)), "a problem that does not recur must expire")
	assert.False(t, ps.Report("y", errors.New("bad"), 0, at, at), "the first occurrence of a problem must not be logged")
	assert.Len(t, ps.Lasting(at), 1)
	ps.Clear("x")
	assert.Empty(t, ps.Lasting(at))
}

func TestRarelyRetriedProblemCountsAsLasting(t *testing.T) {
	var ps Problems
	at := time.Now()
	assert.False(t, ps.Report("x", errors.New("bad"), time.Minute, at, at))
	at = at.Add(time.Minute)
	assert.True(t, ps.Report("x", errors.New("bad"), time.Minute, at, at))
	assert.Len(t, ps.Lasting(at.Add(time.Minute)), 1)
	assert.Empty(t, ps.Lasting(at.Add(time.Minute+ExpiresAfter+time.Second)))
	at = at.Add(time.Hour)
	assert.False(t, ps.Report("x", errors.New("bad"), time.Minute, at, at), "after a long gap, the problem must count as new")
	assert.True(t, ps.Report("y", errors.New("bad"), time.Minute, at.Add(-LastsAfter), at), "one long attempt must count as a lasting problem")
}

func TestRateLimitDoesNotHideADifferentCause(t *testing.T) {
	var ps Problems
	now := time.Now()
	logs := func(err error) bool {
		return ps.Report("x", fmt.Errorf("fetch: %w", err), 0, now.Add(-LastsAfter), now)
	}
	assert.True(t, logs(&kafka.BrokerError{Code: 6}))
	assert.True(t, logs(&kafka.BrokerError{Code: 56}))
	assert.False(t, logs(&kafka.BrokerError{Code: 6}))
	assert.True(t, logs(errors.New("stalled for 900ms")))
	assert.False(t, logs(errors.New("stalled for 1.5s")))
}

func TestOngoingProblemIsLoggedAtOnceAndThenEveryMinute(t *testing.T) {
	var ps Problems
	at, logged := time.Now(), 0
	for range 300 { // five minutes
		if ps.Remind("x", errors.New("bad"), at) {
			logged++
		}
		assert.Len(t, ps.Lasting(at.Add(time.Hour)), 1)
		at = at.Add(time.Second)
	}
	assert.Equal(t, 5, logged)
	ps.Clear("x")
	assert.Empty(t, ps.Lasting(at))
}

func TestExpiredProblemsAreRemoved(t *testing.T) {
	var ps Problems
	at := time.Now()
	for i := range 10_000 {
		ps.Report(strings.Repeat("x", i%100)+time.Duration(i).String(), errors.New("bad"), 0, at, at)
		at = at.Add(time.Second)
	}
	assert.LessOrEqual(t, len(ps.all), 10)
}
