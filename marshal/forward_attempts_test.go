package main

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// These tests check when a forwarder without a dead-letter topic gives up on a message.

// dropConnection stands for a status, and is what a forwarder sees of a crash.
const dropConnection = 0

// failingKey is a forwarder whose service gives one message a status of the test's choice, and accepts all others.
type failingKey struct {
	*fleet
	status, requests atomic.Int64
}

func newFailingKey(t *testing.T, status int64, flags string) *failingKey {
	f := &failingKey{fleet: newFleet(t)}
	f.status.Store(status)
	f.forward(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Marshal-Partition") != "0" || r.Header.Get("Marshal-Offset") != "7" {
			return
		}
		f.requests.Add(1)
		if f.status.Load() == dropConnection {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(int(f.status.Load()))
	}, strings.Fields(flags)...)
	return f
}

// recoversAfter lets other messages succeed for the given time, and then repairs the service. It reports whether
// the message is committed.
func (f *failingKey) recoversAfter(d time.Duration) bool {
	const interval = 5 * time.Second
	for range d / interval {
		_, err := f.Fill("orders", 1, 5, 10)
		require.NoError(f.t, err)
		time.Sleep(interval)
	}
	f.status.Store(http.StatusOK)
	time.Sleep(40 * time.Second) // the longest backoff, and a commit
	offset, _, err := f.Committed("orders", "orders", 0)
	require.NoError(f.t, err)
	return offset == 20
}

func TestForwardWithoutDeadLetterTopicRetriesUntilTheMessageWorks(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		status int64
		lasts  time.Duration
	}{
		"500":         {http.StatusInternalServerError, time.Minute},
		"504":         {http.StatusGatewayTimeout, 11 * time.Minute},
		"a brief 502": {http.StatusBadGateway, time.Minute},
	}, "500") {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newFailingKey(t, c.status, "")
			assert.True(t, f.recoversAfter(c.lasts))
			assert.Greater(t, f.requests.Load(), int64(6))
		})
	}
}

func TestForwardWithoutDeadLetterTopicBlocksTheKeyOfABadMessage(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		status   int64
		flags    string
		lasts    time.Duration
		requests int64 // at least, because a crash counts only if another message has succeeded
	}{
		"422":                    {http.StatusUnprocessableEntity, "", 10 * time.Second, 1},
		"500 with -max-attempts": {http.StatusInternalServerError, "-max-attempts 5 -max-outage 0s", 10 * time.Second, 5},
		"a crash":                {dropConnection, "", time.Minute, 7},
		"a crash behind a proxy": {http.StatusBadGateway, "", 13 * time.Minute, 25},
	}, "422", "500 with -max-attempts", "a crash") {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newFailingKey(t, c.status, c.flags)
			assert.False(t, f.recoversAfter(c.lasts))
			assert.GreaterOrEqual(t, f.requests.Load(), c.requests)
			f.waitForWhy("ERROR blocked: orders/0")
		})
	}
}

func TestForwardLimitsAttemptsOnlyWithADeadLetterTopicOrOnRequest(t *testing.T) {
	for _, c := range []struct {
		flags, variable     string
		attempts, ofCrashes int
	}{
		{"", "", 0, 5},
		{"-dead-letter-topic dlq", "", 5, 0},
		{"-max-attempts 5", "", 5, 0},
		{"-max-attempts 0", "", 0, 0},
		{"", "MARSHAL_MAX_ATTEMPTS=5", 5, 0},
		{"", "MARSHAL_DEAD_LETTER_TOPIC=dlq", 5, 0},
	} {
		s, _, err := parseForwardWith(forwardFlags+c.flags, c.variable)
		require.NoError(t, err)
		assert.Equal(t, c.attempts, s.runOptions.MaxAttempts, c)
		assert.Equal(t, c.ofCrashes, s.service.CrashAttempts, c)
	}
}
