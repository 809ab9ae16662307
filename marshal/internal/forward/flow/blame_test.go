package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/run/turns"
)

// send simulates one request that takes no time, and updates the message's history.
func send(c *Controller, h *History, o Outcome, now time.Duration) Verdict {
	v := c.End(c.Start(*h, 1, now), Result{Outcome: o}, now)
	*h = v.History
	return v
}

// deadLetters rejects n new messages, and returns how many become dead letters.
func deadLetters(c *Controller, n int, now time.Duration) (count int) {
	for range n {
		if send(c, new(History), Rejected, now).Action == DeadLetter {
			count++
		}
	}
	return count
}

func TestRejectionsMakeDeadLettersOnlyWhileServiceAcceptsOthers(t *testing.T) {
	c := New(defaults)
	assert.Equal(t, 10, deadLetters(c, 1000, 0))
	for range 100 {
		send(c, new(History), Accepted, 0)
		assert.Zero(t, deadLetters(c, 10, 0), "one success in eleven requests should be too few to make a rejection final")
	}
	for range 100 {
		send(c, new(History), Accepted, 0)
	}
	assert.Equal(t, 20, deadLetters(c, 1000, 0))
}

func TestRejectionsMakeDeadLettersAfterMaxOutage(t *testing.T) {
	c := New(defaults)
	deadLetters(c, 100, 0)
	// Suppose that an operator skips those messages. The rejections of the next day then wait for a
	// full MaxOutage of their own.
	const day = 24 * time.Hour
	for now := day; now < day+time.Hour; now += 30 * time.Second {
		require.Zero(t, deadLetters(c, 1, now))
	}
	assert.Equal(t, 100, deadLetters(c, 100, day+time.Hour))

	for range 6 {
		send(c, new(History), Accepted, day+time.Hour)
	}
	assert.Equal(t, 4, deadLetters(c, 100, day+time.Hour), "successes should restart the wait for MaxOutage")
}

func TestBadGatewayResponsesUseNoAttemptDuringAnOutage(t *testing.T) {
	c := New(Config{Concurrency: 1, Timeout: timeout, MaxAttempts: 1, MaxOutage: time.Hour})
	var h History
	for now := time.Duration(0); now < time.Hour; now += 30 * time.Second {
		require.Equal(t, KeyWaits, send(c, &h, BadGateway, now).Action)
	}
	for range 20 {
		require.Equal(t, KeyWaits, send(c, &h, BadGateway, time.Hour).Action)
	}
	assert.Equal(t, Attempt, send(c, &h, BadGateway, time.Hour).Action)
}

// A broken connection counts against a message only if the message was sent alone, and the service has
// accepted or rejected another message since the first break.
func TestMessageIsBlamedForACrashOnlyIfSentAloneToAWorkingService(t *testing.T) {
	c := New(Config{Concurrency: 1, Timeout: timeout, MaxAttempts: 2})
	var poison History
	send(c, new(History), Accepted, 0) // this precedes the first break, so it does not show that the service still works
	for _, company := range []turns.Company{turns.Any, turns.Few} {
		require.Equal(t, company, poison.Company())
		send(c, &poison, Broken, 0)
	}
	for _, noProof := range []Outcome{Failed, TimedOut, BadGateway, Deferred, Throttled, Unavailable, Down, Broken, Abandoned} {
		send(c, new(History), noProof, 0)
		require.Equal(t, turns.Alone, poison.Company())
		send(c, &poison, Broken, 0)
		require.Zero(t, poison.counted)
	}

	send(c, new(History), Accepted, 0)
	assert.Equal(t, KeyWaits, send(c, &poison, Broken, 0).Action)
	send(c, &poison, Down, 0) // the service restarts
	send(c, &poison, Unavailable, 0)
	assert.Equal(t, DeadLetter, send(c, &poison, Broken, 0).Action)
}

// A service that has begun to drop every new request may still respond to one that it took earlier.
// That response shows that the service works only if no other message's connection has broken.
func TestLateResponseDoesNotProveServiceWorksIfOtherConnectionsBreak(t *testing.T) {
	for others, want := range []Action{DeadLetter, KeyWaits} {
		c := New(Config{Concurrency: 8, Timeout: timeout, MaxAttempts: 1})
		earlier, h := c.Start(History{}, 1, 0), new(History)
		send(c, h, Broken, 0)
		c.End(earlier, Result{Outcome: Accepted}, 0)
		for range others {
			send(c, new(History), Broken, 0)
		}
		send(c, h, Broken, 0)
		assert.Equal(t, want, send(c, h, Broken, 0).Action)
		send(c, new(History), Accepted, 0)
		assert.Equal(t, DeadLetter, send(c, h, Broken, 0).Action)
	}
}

func TestCrashSuspectBacksOffWithUnlimitedAttempts(t *testing.T) {
	c := New(Config{Concurrency: 1, Timeout: timeout})
	var poison History
	var delays []time.Duration
	for range 100 {
		v := send(c, &poison, Broken, 0)
		send(c, new(History), Accepted, 0)
		require.Equal(t, KeyWaits, v.Action)
		delays = append(delays, v.Delay)
	}
	assert.IsNonDecreasing(t, delays)
	assert.Equal(t, 100*ms, delays[0])
	assert.Equal(t, 30*time.Second, delays[99])
}

func TestCrashSuspectIsClearedWhenServiceSurvivesIt(t *testing.T) {
	for _, o := range []Outcome{Failed, TimedOut, BadGateway, Deferred, Throttled, Unavailable} {
		c, h := New(defaults), History{breaks: 3}
		send(c, new(History), Accepted, 0)
		send(c, &h, o, 0)
		assert.Equal(t, turns.Any, h.Company(), "outcome %d", o)
	}
}

func TestOneErrorAfterTimeoutsMakesNoDeadLetter(t *testing.T) {
	c, h := New(Config{Concurrency: 1, Timeout: timeout, MaxAttempts: 1, MaxOutage: time.Hour}), new(History)
	assert.Equal(t, KeyWaits, send(c, h, TimedOut, 0).Action)
	assert.Equal(t, KeyWaits, send(c, h, Failed, 0).Action)
	assert.Equal(t, Attempt, send(c, new(History), Failed, 0).Action)
}

func TestWithoutMaxAttempts502IsACrashOnlyWhileOtherMessagesSucceed(t *testing.T) {
	c := New(Config{Concurrency: 1, Timeout: timeout, CrashAttempts: 5, MaxOutage: time.Hour})
	var h History
	var now time.Duration
	fail := func() Action {
		now += 30 * time.Second
		v := c.End(c.Start(h, 5, now), Result{Outcome: BadGateway, MayBeCrash: true}, now)
		h = v.History
		return v.Action
	}
	for now < 24*time.Hour {
		require.Equal(t, Attempt, fail())
	}
	for range 20 {
		send(c, new(History), Accepted, now)
		require.Equal(t, Attempt, fail())
	}
	send(c, new(History), Accepted, now)
	assert.Equal(t, DeadLetter, fail())
}

func TestWithoutMaxAttemptsErrorsOfARestartingServiceDoNotHideACrash(t *testing.T) {
	c := New(Config{Concurrency: 1, Timeout: timeout, CrashAttempts: 5})
	var poison History
	crash := func(attempt int) Action {
		send(c, new(History), Accepted, 0)
		v := c.End(c.Start(poison, attempt, 0), Result{Outcome: Broken}, 0)
		poison = v.History
		send(c, &poison, Failed, 0)
		return v.Action
	}
	for range 100 {
		require.Equal(t, KeyWaits, crash(4), "Run counts no attempts during an outage")
	}
	for attempt := range 20 {
		require.Equal(t, KeyWaits, crash(5+attempt))
	}
	assert.Equal(t, DeadLetter, crash(25))
}

// A suspect is sent alone, so one that stayed a suspect while it hangs would hold up all other messages.
func TestWithoutMaxAttemptsAFailureClearsASuspect(t *testing.T) {
	for _, failure := range []Outcome{Failed, TimedOut, BadGateway} {
		c := New(Config{Concurrency: 1, Timeout: timeout, CrashAttempts: 5})
		var h History
		send(c, &h, Broken, 0)
		send(c, &h, Broken, 0)
		require.Equal(t, turns.Alone, h.Company())
		send(c, &h, failure, 0)
		assert.Equal(t, turns.Any, h.Company())
	}
}
