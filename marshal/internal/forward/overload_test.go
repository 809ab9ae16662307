package forward

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	. "github.com/kafka-marshal/marshal/marshal/internal/forward/flow/flowtest"
)

// TestAdaptiveLimitsKeepTheirGuaranteesForCommonServices checks the four promises of docs/forward-limits.md against services that
// are common and hard to adapt to. Most cases are measured much sooner than the promised recovery time.
func TestAdaptiveLimitsKeepTheirGuaranteesForCommonServices(t *testing.T) {
	const quick, second, minute = 20 * time.Millisecond, time.Second, time.Minute
	backlog, live := Load{Forwarders: 1}, Load{Forwarders: 1, PerSecond: 50}
	tooMany := Response{Status: http.StatusTooManyRequests}
	noTimeouts := func(t *testing.T, m *modelService) { assert.Zero(t, m.tally(0, m.now()).TimedOut) } // so no late request can overwrite a key's newer data
	for name, c := range rounds.Cases(t, map[string]struct {
		Plan
		check func(*testing.T, *modelService)
	}{
		"a database hangs": {Plan: Plan{
			Load: Load{Forwarders: 1, PerSecond: 2}, Instances: []int{4}, Takes: second,
			Event: Stalls, At: minute, Lasts: 2 * minute, From: 4 * minute, To: 5 * minute,
		}},
		"one worker at 15 s": {Plan: Plan{Load: backlog, Instances: []int{1}, Takes: 15 * second, From: 5 * minute, To: 15 * minute}},
		"Puma":               {Plan{Load: backlog, Instances: []int{5}, Queue: Puma, Takes: second, From: minute, To: 6 * minute}, noTimeouts},
		"Apache":             {Plan{Load: backlog, Instances: []int{150}, Queue: Apache, Takes: second, From: 20 * second, To: 50 * second}, noTimeouts},
		"three forwarders behind Envoy": {Plan: Plan{
			Load: Load{Forwarders: 3, Apart: 10 * second}, Instances: []int{5}, Takes: second,
			ProxyTimeout: 15 * second, ProxyStatus: http.StatusGatewayTimeout, From: 10 * minute, To: 15 * minute,
		}},
		"one pod becomes four": {Plan: Plan{
			Load: backlog, Instances: []int{10, 10, 10, 10}, Takes: second / 4, Event: Grows, At: 10 * second, From: 50 * second, To: 60 * second,
		}},
		"a dead instance": {Plan: Plan{
			Load: live, Instances: []int{10}, Takes: quick, ProxyTimeout: 15 * second,
			Trouble: DeadInstance, Refusal: Response{Status: http.StatusServiceUnavailable}, From: 20 * second, To: 50 * second,
		}},
		"half get 429": {Plan: Plan{
			Load: live, Instances: []int{10}, Takes: quick, Trouble: ByChance, Share: 0.5, Refusal: tooMany, From: 20 * second, To: 50 * second,
		}},
		"a busy tenant": {Plan: Plan{
			Load: Load{Forwarders: 1, PerSecond: 30}, Instances: []int{10}, Takes: quick,
			Trouble: BusyTenant, Share: 0.9, Limit: 10, Refusal: tooMany, From: 10 * second, To: 90 * second,
		}},
		"all get 429 for a minute": {Plan{
			Load: backlog, Instances: []int{10}, Takes: second,
			Event: RefusesAll, Lasts: minute, Outage: Response{Status: http.StatusTooManyRequests, RetryAfter: minute}, From: 70 * second, To: 90 * second,
		}, func(t *testing.T, m *modelService) {
			assert.Less(t, m.tally(0, 10*second).Requests, 250)
			assert.LessOrEqual(t, m.tally(10*second, minute).Requests, 50)
		}},
		"a few keys hang": {Plan{
			Load: live, Instances: []int{10}, Takes: quick, Trouble: HangingKeys, Share: 0.02, From: 30 * second, To: 70 * second,
		}, func(t *testing.T, m *modelService) {
			all := m.tally(0, m.now())
			assert.Greater(t, all.Requests, 10*all.Connections)
		}},
	}, "a database hangs", "all get 429 for a minute") {
		t.Run(name, func(t *testing.T) { runPlan(t, c.Plan, c.check) })
	}
}

func TestAMessageThatAlwaysHangsBecomesADeadLetterAfterTwentyMinutes(t *testing.T) {
	simulate(t, 1, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if v.message == 0 {
				return behavior{after: time.Hour}
			}
			return behavior{}
		}}))
		for len(s.deadLetters()) == 0 && s.now() < 25*time.Minute {
			s.produce(1)
			time.Sleep(10 * time.Second)
		}
		assert.Equal(t, []int{0}, s.deadLetterNumbers())
		assert.InDelta(t, 20, s.now().Minutes(), 3)
	})
}

func TestProbesFindHealthyKeysAmongBadOnes(t *testing.T) {
	hangs, refused := behavior{after: time.Hour}, behavior{status: http.StatusTooManyRequests, retryAfter: "600"}
	for name, c := range rounds.Cases(t, map[string]struct {
		bad    behavior
		from   int // the first of the 600 healthy messages, out of 3,000
		within time.Duration
	}{
		"behind hanging ones":  {hangs, 2400, 10 * time.Second},
		"between hanging ones": {hangs, 1500, 20 * time.Second},
		"behind refused ones":  {refused, 2400, 5 * time.Second},
		"between refused ones": {refused, 600, 10 * time.Second},
		"behind failing ones":  {behavior{status: http.StatusInternalServerError}, 2400, 5 * time.Second},
	}, "between hanging ones") {
		t.Run(name, func(t *testing.T) {
			simulate(t, 3000, manyKeys, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
					if v.message < c.from || v.message >= c.from+600 {
						return c.bad
					}
					return behavior{after: 50 * time.Millisecond}
				}}))
				s.await("healthy messages", c.within, func() bool { return len(s.requests(answered(http.StatusOK))) >= 200 })
			})
		})
	}
}

func TestANewMessageDoesNotWaitForTheRetriesOfHangingOnes(t *testing.T) {
	simulate(t, 6, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if v.message < 6 {
				return behavior{after: time.Hour}
			}
			return behavior{}
		}}))
		for sent := 1; sent <= 3; sent++ {
			time.Sleep(time.Duration(sent) * 50 * time.Second)
			s.produce(1)
			s.await("the new message", time.Second, func() bool { return len(s.requests(answered(http.StatusOK))) == sent })
		}
	})
}

func TestStatus429BlocksOnlyOneKeyIfRateAdaptationIsOff(t *testing.T) {
	simulate(t, 600, manyKeys, func(t *testing.T, s *harness) {
		to := s.serve(&service{behavior: func(seenRequest) behavior { return behavior{status: http.StatusTooManyRequests, retryAfter: "60"} }})
		w := s.forward("first", to, func(f *flags) { f.FixedRate = true })
		time.Sleep(3 * time.Second)
		assert.Len(t, s.requests(all), 600)
		assert.Zero(t, w.RateLimit())
	})
}

// The hanging keys arrive in runs that last for several timeouts, which looks like a stalled service.
func TestAFixedConcurrencyServesTheHealthyKeysWhileMostHang(t *testing.T) {
	simulate(t, 0, manyKeys, func(t *testing.T, s *harness) {
		w := s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if v.message%20 < 19 {
				return behavior{after: time.Hour}
			}
			return behavior{}
		}}), func(f *flags) { f.StartFull, f.FixedRate, f.Config.Timeout = true, true, 5*time.Second })
		for range 60 {
			s.produce(1)
			time.Sleep(time.Second)
		}
		assert.Len(t, s.requests(answered(http.StatusOK)), 3)
		assert.Equal(t, 256, w.ConcurrencyLimit())
	})
}
