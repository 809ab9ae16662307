package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

const (
	ms      = time.Millisecond
	timeout = 30 * time.Second
)

var defaults = Config{Concurrency: 256, Timeout: timeout, MaxAttempts: 5, MaxOutage: time.Hour}

func TestOnlyAQueueMeansThatTheServiceIsAtItsCapacity(t *testing.T) {
	for perRequest, want := range map[time.Duration]bool{0: false, 3 * time.Second: true} { // that each waits for those before it
		c := New(defaults)
		var requests []Request
		for range firstLimit {
			requests = append(requests, c.Start(History{}, 1, 0))
		}
		for i, q := range requests {
			c.End(q, Result{Outcome: Accepted}, 10*time.Second+time.Duration(i)*perRequest)
		}
		assert.Equal(t, want, c.Limits().AtCapacity)
	}
}

func TestRefusalsThatWereInFlightTogetherOnlyHalveTheRate(t *testing.T) {
	r := rate{perSecond: 1000}
	for range 256 {
		r.refused(Request{rate: 1000}, 0)
	}
	assert.EqualValues(t, 500, r.perSecond)
}
