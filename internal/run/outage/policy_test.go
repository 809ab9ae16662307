package outage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests use the terms of the package comment. "Proof" is a success that shows that the handler
// works, so that a failure can be blamed on its message. A "probe" is a single retry that tests whether
// an outage is over. The scenarios with many messages are in internal/run, which drives this package in
// virtual time.

const ms, s = time.Millisecond, time.Second

func fail(p *Policy[int], id int, now time.Duration) *Message[int] {
	m := &Message[int]{Value: id}
	p.Failed(m, now)
	p.Wait(m, 100*ms)
	return m
}

// next advances from now to the next retry, and starts it.
func next(t *testing.T, p *Policy[int], now time.Duration) (*Message[int], time.Duration) {
	for {
		m, at := p.Next(now)
		if m != nil {
			p.Starting(m)
			return m, now
		}
		require.Greater(t, at, now)
		require.NotEqual(t, Never, at)
		now = at
	}
}

func TestRetryMakesADeadLetterOnlyOnceAnotherCallHasSucceeded(t *testing.T) {
	p, m := New[int](time.Hour, 30*s), new(Message[int])
	p.Succeeded(1*s, 1*s)
	assert.Equal(t, Verdict{Counts: true}, p.Failed(m, 2*s))

	p.Succeeded(1500*ms, 3*s) // this call started before the failure
	p.Starting(m)
	assert.Equal(t, Verdict{}, p.Failed(m, 4*s))

	p.Starting(m)
	p.Succeeded(5*s, 5*s) // the retry had already started
	assert.Equal(t, Verdict{}, p.Failed(m, 6*s))

	p.Succeeded(7*s, 7*s)
	p.Starting(m)
	assert.Equal(t, Verdict{Counts: true, MayBeBad: true}, p.Failed(m, 8*s))
}

func TestTenSuccessesEndAnOutage(t *testing.T) {
	p := New[int](time.Hour, 30*s)
	for i := range 1000 {
		fail(p, i, 1*s)
	}
	for range 9 {
		p.Succeeded(2*s, 2*s)
	}
	probe, _ := next(t, p, 2*s)
	assert.False(t, probe.proven)
	none, _ := p.Next(2 * s)
	assert.Nil(t, none)

	assert.True(t, p.Succeeded(2*s, 2*s))
	for range 999 {
		m, at := next(t, p, 2*s)
		assert.True(t, m.proven && at == 2*s)
	}
	_, again := p.Next(2 * s)
	assert.Equal(t, Never, again)
}

func TestOutageProbesSlowDownAndPreferNewMessages(t *testing.T) {
	p := New[int](time.Hour, 30*s)
	for i := range 7 {
		fail(p, i, time.Duration(i))
	}
	p.Remove(fail(p, 7, 7))
	var ids []int
	var times []time.Duration
	now := time.Duration(0)
	for range 8 {
		var m *Message[int]
		m, now = next(t, p, now)
		ids, times = append(ids, m.Value), append(times, now)
		p.Failed(m, now)
		p.Wait(m, 100*ms)
	}
	assert.Equal(t, []int{6, 5, 4, 3, 2, 1, 0, 0}, ids)
	assert.Equal(t, []time.Duration{200 * ms, 400 * ms, 800 * ms, 1600 * ms, 3200 * ms, 5200 * ms, 7200 * ms, 9200 * ms}, times)
}

func TestRetryInAnOutageWaitsAtMostMaxWait(t *testing.T) {
	p := New[int](time.Hour, 30*s)
	oldest := fail(p, 0, 0)
	for i := range 100 {
		fail(p, i+1, 1*s)
	}
	p.probeAt = time.Hour
	m, at := next(t, p, 1*s)
	assert.Same(t, oldest, m)
	assert.Equal(t, 30*s, at)
	assert.Equal(t, Verdict{}, p.Failed(m, at))
}

func TestFailuresCanMakeDeadLettersAgainAfterMaxOutage(t *testing.T) {
	p, old := New[int](60*s, 30*s), new(Message[int])
	p.Failed(old, 1*s)
	assert.False(t, p.Failed(new(Message[int]), 61*s-1).MayBeBad)
	assert.True(t, p.Failed(new(Message[int]), 61*s).MayBeBad, "MaxOutage must end the outage for all messages")
	p.Reset()
	assert.False(t, p.Failed(new(Message[int]), 62*s).MayBeBad)
	assert.True(t, p.Failed(old, 62*s).MayBeBad, "MaxOutage must also count from a message's own first failure")
}

func TestFailureIsNotBlamedOnItsMessageUntilALaterSuccessOrMaxOutage(t *testing.T) {
	p, m := New[int](60*s, 30*s), new(Message[int])
	assert.False(t, p.Failing())
	p.Failed(m, 2*s)
	assert.True(t, p.Failing())

	assert.False(t, p.Succeeded(2*s, 3*s), "no message waits")
	assert.False(t, p.Failing())
	assert.True(t, p.InDoubt(m, 62*s-1), "the success did not start after the failure")
	assert.False(t, p.InDoubt(m, 62*s))

	p.Succeeded(2*s+1, 3*s)
	assert.False(t, p.InDoubt(m, 3*s))
}

func TestOneSuccessLetsOnlyOneRetryCountAsAnAttempt(t *testing.T) {
	p, m := New[int](time.Hour, 30*s), new(Message[int])
	p.Succeeded(1*s, 1*s)
	p.Starting(m)
	assert.Equal(t, Verdict{Counts: true}, p.Failed(m, 2*s), "a first call has no proof")

	p.Succeeded(3*s, 3*s)
	p.Starting(m)
	assert.True(t, p.Failed(m, 4*s).MayBeBad)
	assert.Equal(t, Verdict{}, p.Failed(m, 5*s))
}

func TestPartlyFailedBatchCountsAsALimitedNumberOfSuccessesInAnOutage(t *testing.T) {
	for _, c := range []struct{ succeeded, failed, counted int }{
		{succeeded: 1000, failed: 0, counted: 1},
		{succeeded: 1000, failed: 4, counted: 2},
		{succeeded: 1000, failed: 5, counted: 3},
		{succeeded: 1000, failed: 1000, counted: 10},
		{succeeded: 2, failed: 8, counted: 2},
		{succeeded: 2, failed: 9, counted: 0},
	} {
		p := New[int](time.Hour, 30*s)
		for i := range maxScore {
			fail(p, i, 0)
		}
		p.Next(100 * ms) // the failed messages now wait for proof that the handler works
		due := p.SucceededAmong(c.succeeded, c.failed, 1*s, 1*s)
		assert.Equal(t, maxScore-c.counted*successWeight, p.score, "%+v", c)
		assert.Equal(t, c.counted > 0, due, "%+v", c)
	}
}

func TestSuccessInAnOutageStartsTheNextProbeAtOnce(t *testing.T) {
	p := New[int](time.Hour, 30*s)
	for i := range 20 {
		fail(p, i, 0)
	}
	now := time.Duration(0)
	for range 5 {
		_, now = next(t, p, now)
	}
	p.Succeeded(now, now) // one success is not enough to prove that the handler works
	_, first := next(t, p, now)
	_, second := next(t, p, first)
	assert.Equal(t, []time.Duration{now, now + minProbeGap}, []time.Duration{first, second})
}

func TestRetryStillWaitsForItsBackoffWhenAnOutageEnds(t *testing.T) {
	p := New[int](time.Hour, 30*s)
	early, late := fail(p, 0, 1*s), fail(p, 1, 2*s)
	p.Succeeded(2*s+1, 2*s+1)
	m, _ := p.Next(2*s + 1)
	assert.Same(t, early, m)

	m, again := p.Next(2*s + 1)
	assert.Nil(t, m)
	assert.Equal(t, 2*s+100*ms, again)
	m, at := p.Next(again)
	assert.Same(t, late, m)
	assert.Equal(t, again, at)
}

func TestRetryThatReachesMaxOutageStartsBeforeOutageProbes(t *testing.T) {
	p, old := New[int](60*s, 30*s), new(Message[int])
	p.Failed(old, 0)
	p.Reset()
	probe := fail(p, 1, 59*s)
	p.Failed(old, 60*s-100*ms)
	p.Wait(old, 100*ms)

	for _, want := range []*Message[int]{old, probe} {
		m, at := p.Next(60 * s)
		assert.Same(t, want, m)
		assert.Equal(t, 60*s, at)
	}
}

// failAgain lets m fail at now and returns when it is next retried.
func failAgain(t *testing.T, p *Policy[int], m *Message[int], now time.Duration) time.Duration {
	p.Failed(m, now)
	p.Wait(m, 100*ms)
	_, at := next(t, p, now)
	return at
}

func TestRetryDelayDoublesWhileOnlyCallsOlderThanTheFailureSucceed(t *testing.T) {
	p := New[int](time.Hour, 3*s)
	m, now := fail(p, 0, 1*s), 1200*ms
	p.Remove(m)
	for _, rest := range []time.Duration{400 * ms, 800 * ms, 1600 * ms, 3 * s, 3 * s} {
		p.Succeeded(0, now) // this call began before the first failure
		at := failAgain(t, p, m, now)
		assert.Equal(t, rest, at-now)
		now = at
	}
	assert.Equal(t, maxProbeGap, failAgain(t, p, m, now)-now, "without such successes, the usual gap between probes must apply")
}

// The delayed retry starts once another call has succeeded.
func TestRetryInALongBackoffLeavesOutageProbesToOtherMessages(t *testing.T) {
	p := New[int](time.Hour, 30*s)
	m, now := fail(p, 0, 0), 1*s
	p.Remove(m)
	p.Succeeded(1, now)
	for range 5 {
		now = failAgain(t, p, m, now)
	}
	p.Failed(m, now)
	p.Wait(m, 100*ms)
	other := fail(p, 1, now)
	probe, now := next(t, p, now)
	assert.Same(t, other, probe)
	none, _ := p.Next(now + 5*s)
	assert.Nil(t, none)

	assert.True(t, p.Succeeded(now, now+5*s))
	retried, at := next(t, p, now+5*s)
	assert.True(t, retried == m && m.proven && at == now+5*s)
}
