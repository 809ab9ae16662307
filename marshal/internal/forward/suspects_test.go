package forward

import (
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func idOf(token, offset int64) messageID { return messageID{partition{"orders", 3}, token, offset} }

func TestBreaksCountOnlyAfterAnotherAnswer(t *testing.T) {
	var s suspects
	poison, other := idOf(1, 0), idOf(1, 1)
	s.record(other, ordinary, accepted, 2) // too early to prove anything
	require.Zero(t, s.record(poison, ordinary, broken, 2).counted)
	for _, noProof := range []outcome{failed, keyWaits, down, broken, abandoned} {
		s.record(other, ordinary, noProof, 2)
		require.Equal(t, isolated, s.next(poison))
		require.Zero(t, s.record(poison, isolated, broken, 2).counted)
	}

	s.record(other, isolated, accepted, 2)
	assert.Zero(t, s.record(poison, recheck, broken, 2).counted)
	assert.False(t, s.record(poison, isolated, broken, 2).guilty)
	s.record(poison, isolated, down, 2) // the service restarts
	assert.True(t, s.record(poison, isolated, broken, 2).guilty)
	assert.Empty(t, s.claims)
}

func TestWithoutALimitASuspectBacksOff(t *testing.T) {
	var s suspects
	var delays []time.Duration
	for range 100 {
		v := s.record(idOf(1, 0), isolated, broken, 0)
		s.record(idOf(1, 1), ordinary, accepted, 0)
		require.False(t, v.guilty)
		delays = append(delays, v.delay)
	}
	assert.IsNonDecreasing(t, delays)
	assert.Equal(t, 200*time.Millisecond, delays[0])
	assert.Equal(t, 30*time.Second, delays[99])
}

func TestSuspectsBelongToAClaim(t *testing.T) {
	var s suspects
	s.record(idOf(1, 0), ordinary, broken, 3)
	assert.Equal(t, ordinary, s.next(idOf(2, 0)))

	s.record(idOf(2, 5), ordinary, broken, 3)
	s.record(idOf(1, 5), ordinary, accepted, 3) // calls of the earlier claim change nothing
	s.record(idOf(1, 6), ordinary, broken, 3)
	assert.Equal(t, isolated, s.next(idOf(2, 5)))
	assert.Len(t, s.claims[idOf(2, 5).partition].byOffset, 1)

	s.record(idOf(2, 5), isolated, failed, 3)
	assert.Empty(t, s.claims)
}

func TestAConnectionThatWasClosedWhileIdleIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int64
		f := serveInMemory(t, func(w http.ResponseWriter, r *http.Request) {
			if requests.Add(1) == 2 { // to the client, this is a close that has crossed its request
				hangUp(w, r, "")
			}
		})
		for offset := range int64(3) {
			assert.NoError(t, f.Handle(t.Context(), message(offset, "value")))
		}
		assert.EqualValues(t, 4, requests.Load())
	})
}

// slowService takes 20 s for a request, and drops the first request of each offset below 100.
type slowService struct {
	mu       sync.Mutex
	inFlight map[*http.Request]bool // whether it must be alone
	seen     map[string]bool
	alone    int // requests that had to be alone
}

func (s *slowService) handler(t *testing.T) http.HandlerFunc {
	s.inFlight, s.seen = map[*http.Request]bool{}, map[string]bool{}
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		offset := r.Header.Get("Marshal-Offset")
		s.mu.Lock()
		again := s.seen[offset]
		for _, alone := range s.inFlight {
			assert.False(t, alone || again, "offset %s is sent beside another", offset)
		}
		if again {
			s.alone++
			assert.True(t, r.Close, "a fresh connection is used only once")
		}
		s.seen[offset], s.inFlight[r] = true, again
		s.mu.Unlock()

		time.Sleep(20 * time.Second)
		s.mu.Lock()
		delete(s.inFlight, r)
		s.mu.Unlock()
		if !again && len(offset) < 3 {
			hangUp(w, r, "")
		}
	}
}

// The suspects wait for each other much longer than the timeout.
func TestSuspectsAreSentAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var service slowService
		f := serveInMemory(t, service.handler(t))
		var calls sync.WaitGroup
		for offset := range int64(10) {
			calls.Go(func() {
				assert.Equal(t, "worker waits", effect(f.Handle(t.Context(), message(offset, "value"))))
				assert.NoError(t, f.Handle(t.Context(), message(offset, "value")))
			})
			calls.Go(func() {
				time.Sleep(time.Duration(offset) * 7 * time.Second)
				assert.NoError(t, f.Handle(t.Context(), message(100+offset, "value")))
			})
		}
		calls.Wait()
		assert.Equal(t, 10, service.alone)
	})
}

func TestAShutdownWaitsOnlyForRequestsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var service slowService
		f := serveInMemory(t, service.handler(t))
		var stop context.CancelFunc
		f.stopping, stop = context.WithCancel(t.Context())
		require.Error(t, f.Handle(t.Context(), message(0, "value")))

		effects := make(chan string)
		for _, offset := range []int64{100, 1, 0} { // two run, and the suspect waits for them
			go func() { effects <- effect(f.Handle(t.Context(), message(offset, "value"))) }()
			time.Sleep(time.Second)
		}
		stop()
		assert.Equal(t, "postponed", <-effects)
		assert.Equal(t, "commit", <-effects)
		assert.Equal(t, "postponed", <-effects, "a break is no failure while the service stops too")
		assert.Zero(t, service.alone)
	})
}
