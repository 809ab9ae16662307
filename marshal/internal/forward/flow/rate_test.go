package flow_test

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	. "github.com/kafka-marshal/marshal/marshal/internal/forward/flow/flowtest"
)

func TestRateSettlesNearServiceRateLimit(t *testing.T) {
	for name, c := range map[string]struct {
		limit       func() Refusals
		minAccepted float64       // successes per second
		maxRefused  float64       // refusals per success
		from        time.Duration // when measuring starts; finding any limit costs a few hundred refusals, which would dominate the result for a low limit
	}{
		"100, burst 20":      {func() Refusals { return Bucket(100, 20) }, 80, 1.5, 0},
		"100, burst 100":     {func() Refusals { return Bucket(100, 100) }, 80, 1.5, 0},
		"100, no burst":      {func() Refusals { return Bucket(100, 1) }, 60, 2, 10 * time.Second},
		"100 in each second": {func() Refusals { return Window(100, time.Second) }, 80, 1.5, 0},
		"200":                {func() Refusals { return Bucket(200, 20) }, 160, 1.5, 0},
		"5":                  {func() Refusals { return Bucket(5, 5) }, 4, 1.5, 5 * time.Minute},
	} {
		for _, takes := range []time.Duration{ms, time.Second} {
			for _, retryAfter := range []time.Duration{0, time.Second, 2 * time.Second} {
				got := model{takes: Always(takes), refuses: c.limit(), retryAfter: retryAfter}.measure(c.from, c.from+30*time.Second)
				assert.Greater(t, float64(got.Accepted)/30, c.minAccepted, "%s, %v, Retry-After %v", name, takes, retryAfter)
				assert.Less(t, float64(got.Refused)/float64(got.Accepted), c.maxRefused, "%s, %v, Retry-After %v", name, takes, retryAfter)
			}
		}
	}
}

// In a rare order of requests, retries do worse than new messages for so long that the refusals seem to
// follow certain keys, and the rate rises too far. So a few seeds may miss the bounds. With -v, the test
// lists them.
func TestRateAdaptsToServiceRateLimitInNearlyEveryOrder(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		burst   float64
		refusal Response
	}{
		"503":                  {20, Response{Status: 503}},
		"429":                  {100, Response{Status: 429}},
		"429 with Retry-After": {100, Response{Status: 429, RetryAfter: time.Second}},
	}, "429") {
		t.Run(name, func(t *testing.T) {
			played, missed := cmp.Or(*seeds, rounds.Count(1000, 5)), uint64(0)
			for i := range played {
				service := Service{Seed: *firstSeed + i, Takes: Always(5 * ms), Jitter: ms, Refuses: Bucket(100, c.burst), Refusal: c.refusal}
				if misses := missedRateBounds(service); len(misses) > 0 {
					missed++
					t.Logf("seed %d: %q", service.Seed, misses)
				}
			}
			t.Logf("%d of %d seeds miss a bound", missed, played)
			// A change of the rules makes other seeds miss, so allow more than the share in docs/contributing/heuristics.md.
			assert.LessOrEqual(t, missed, 1+played/200, "seeds that miss a bound")
		})
	}
}

// missedRateBounds forwards a backlog to a service that accepts 100 requests a second, and describes each
// bound that the forwarder misses.
func missedRateBounds(service Service) (misses []string) {
	const messages, leastPerSecond = 1500, 80
	m := new(Model)
	s := NewServer(service, m)
	var limits []float64
	for i := range 8 {
		m.After(time.Duration(i+1)*time.Second, func() { limits = append(limits, m.RateLimit(0)) })
	}
	m.Play(s, Load{Messages: messages}, messages*time.Second/leastPerSecond)

	slices.Sort(limits)
	if median := limits[len(limits)/2]; median < 150-70 || median > 150+70 {
		misses = append(misses, fmt.Sprintf("the median limit is %.0f", median))
	}
	if early := s.Tally(0, 12*time.Second).Accepted; early <= 12*leastPerSecond {
		misses = append(misses, fmt.Sprintf("only %d messages are accepted in 12 s", early))
	}
	total := s.Tally(0, time.Minute)
	if total.Accepted < messages {
		misses = append(misses, fmt.Sprintf("%d messages are late", messages-total.Accepted))
	}
	if total.Refused > messages*3/2 {
		misses = append(misses, fmt.Sprintf("%d requests are refused", total.Refused))
	}
	return misses
}

func TestKeysThatAreAlwaysRefusedDoNotLowerTheRate(t *testing.T) {
	for share, by := range map[float64]time.Duration{0.3: 4 * time.Second, 0.5: 10 * time.Second, 0.7: 30 * time.Second} {
		for _, retryAfter := range rounds.First(1, []time.Duration{time.Minute, 0, time.Second, 2 * time.Second, 3 * time.Second}) {
			got := model{takes: Always(500 * ms), refuses: Keys(Among(share)), retryAfter: retryAfter}.measure(by, by+2*time.Second)
			assert.Greater(t, got.Accepted, 2*2*256*9/10, "%v of the keys, Retry-After %v", share, retryAfter)
		}
	}
}

func TestForwardingGetsPastLongRunOfRefusedMessages(t *testing.T) {
	m := model{takes: Always(time.Second), refuses: func(message int, _ time.Duration) bool { return message < 3000 }, retryAfter: time.Second}
	assert.Greater(t, m.measure(12*time.Second, 14*time.Second).Accepted, 500)
}

// Hundreds of consecutive requests are refused in every second, which must not be mistaken for an outage.
func TestDistantServiceWithPerSecondLimitIsKeptBusy(t *testing.T) {
	service := Service{Takes: Always(100 * ms), Refuses: Window(300, time.Second), Refusal: Response{Status: 429}, RefusalTakes: 100 * ms}
	assert.Greater(t, Play(service, Load{}, 30*time.Second).Tally(10*time.Second, 30*time.Second).Accepted, 20*300*9/10)
}

// Each forwarder could get more requests accepted by raising its own rate, at the cost of the others.
func TestForwardersSharingServiceRateLimitStayThrottled(t *testing.T) {
	got := model{forwarders: 3, takes: Always(ms), refuses: Bucket(100, 20)}.measure(2*time.Minute, 5*time.Minute)
	assert.Greater(t, got.Accepted, 180*95)
	assert.Less(t, got.Refused, got.Accepted)
}

func TestServiceRateLimitIsNotMistakenForRandomRefusals(t *testing.T) {
	for name, p := range map[string]Plan{
		"eight forwarders share it": {
			Load: Load{Forwarders: 8, PerSecond: 100}, Instances: []int{70}, Takes: 2 * ms, Trouble: WindowLimit, Limit: 20,
		},
		"Puma's workers apply it": {
			Load: Load{Forwarders: 1}, Instances: []int{2}, Queue: Puma, Stage: InWorker, Takes: 100 * ms, Trouble: BucketLimit, Limit: 4,
		},
		"Puma's workers count each second": {
			Load: Load{Forwarders: 1}, Instances: []int{5}, Queue: Puma, Stage: InWorker, Takes: 100 * ms, Trouble: WindowLimit, Limit: 10,
		},
	} {
		p.Refusal = Response{Status: 429}
		m := new(Model)
		s := p.Start(m)
		m.Play(s, p.Load, 10*time.Minute)
		got := s.Tally(4*time.Minute, 10*time.Minute)
		assert.Greater(t, float64(got.Accepted)/360, 0.9*p.Limit, name)
		assert.Less(t, got.Refused, got.Accepted*3/2, name)
	}
}

// A burst of requests waits in this service's queue for so long that even the lowest rate limit would
// explain its successes. The forwarder must still recognize that the refusals are random.
func TestRandomRefusalsOfASlowServiceAreNotMistakenForARateLimit(t *testing.T) {
	p := Plan{
		Forwarders: 1, Instances: []int{2}, Queue: Apache, Takes: 2200 * ms,
		Trouble: ByChance, Share: 0.84, Stage: InWorker, Refusal: Response{Status: 429}, From: 10 * time.Minute, To: 30 * time.Minute,
	}
	assert.Empty(t, p.Play().Faults)
}
