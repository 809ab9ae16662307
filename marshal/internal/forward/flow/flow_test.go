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

func TestServiceIsAtCapacityOnlyIfRequestsQueue(t *testing.T) {
	for perRequest, want := range map[time.Duration]bool{0: false, 3 * time.Second: true} { // perRequest is how long a request waits for each one before it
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

func TestConcurrentRefusalsAtMostHalveTheRate(t *testing.T) {
	r := rate{perSecond: 1000}
	for range 256 {
		r.refused(Request{rate: 1000}, 0)
	}
	assert.EqualValues(t, 500, r.perSecond)
}

func TestReportedRateExcludesBursts(t *testing.T) {
	c := New(defaults)
	c.rate = rate{perSecond: 20, started: meter{value: 20}, burst: burst{left: burstRequests, takes: shortestBurst}}
	assert.EqualValues(t, 9600, c.Limits().PerSecond)
	assert.EqualValues(t, 20, c.Rate(0))
}

func TestProxyTimeoutIsLearnedAndForgotten(t *testing.T) {
	const second = time.Second
	learned := func() *deadline {
		d := newDeadline(timeout)
		d.met(10*second, false, 0)
		for range enoughSigns {
			assert.False(t, d.missed(5*second, second, 0, 0), "an error should not count as a proxy timeout if a success has taken much longer")
		}
		for range enoughSigns {
			assert.Equal(t, timeout, d.timeout)
			assert.True(t, d.missed(15*second, second, 0, 0))
		}
		d.met(14*second, true, 0)
		assert.Equal(t, 15*second, d.timeout)
		return &d
	}
	for name, forget := range map[string]func(*deadline){
		"a slower success": func(d *deadline) { d.met(17*second, false, 0) },
		"an hour":          func(d *deadline) { d.met(second, false, time.Hour+second) },
		"a slow service": func(d *deadline) {
			for range tightAnswers {
				d.met(14*second, true, 0)
			}
		},
	} {
		d := learned()
		forget(d)
		assert.Equal(t, timeout, d.timeout, name)
	}
}

// A burst is a few requests in quick succession, which test whether the service really has a rate
// limit. If few keys are healthy, most bursts have at most one success.
func TestMinimumRateLimitIsLiftedAfterTwoTrialBurstsHaveASuccess(t *testing.T) {
	for limit, want := range map[float64]bool{minRate: true, lowRate: false} {
		b := burst{paced: firstBurstGap}
		b.beginIfDue(limit, 0)
		assert.False(t, b.accepted(Request{inBurst: true}, false))
		b.paced = b.gap
		b.beginIfDue(limit, time.Minute)
		assert.Equal(t, want, b.accepted(Request{inBurst: true, began: time.Minute}, false))
	}
}
