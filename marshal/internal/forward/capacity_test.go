package forward

import (
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"golang.org/x/time/rate"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// These tests check how much a real forwarder sends, end to end from the broker to the service. Package
// flow tests many more services against a model.

const manyKeys = 1 << 30 // so many that each message has its own key

func TestServiceWithFewWorkersIsKeptBusyWithoutRepeatedRequests(t *testing.T) {
	simulate(t, 400, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: takes(time.Second), workers: 4}))
		time.Sleep(40 * time.Second)
		why := s.why()
		assert.Regexp(t, `\A(warning behind: .*the service is at its capacity.*\n){4}\z`, why)

		s.finish(400*time.Second/4*10/9 - s.now())
		assert.Len(t, s.requests(all), 400)
		assert.Empty(t, s.requests(func(v seenRequest) bool { return v.ended-v.arrived > 15*time.Second }), "no request should take more than half of the timeout")
	})
}

func TestThreeForwardersKeepASmallSharedServiceBusy(t *testing.T) {
	simulate(t, 2000, manyKeys, func(t *testing.T, s *harness) {
		to := s.serve(&service{behavior: takes(time.Second), workers: 4})
		for _, name := range []string{"first", "second", "third"} {
			s.forward(name, to)
			time.Sleep(20 * time.Second)
		}
		assert.Greater(t, s.rate(3*time.Minute), 0.8*4)
		assert.Empty(t, s.deadLetters())
	})
}

func TestExplicitConcurrencyAppliesFromTheStart(t *testing.T) {
	for chosen, want := range map[bool]int{false: 8, true: 100} {
		simulate(t, 200, manyKeys, func(t *testing.T, s *harness) {
			s.forward("first", s.serve(&service{behavior: takes(5 * time.Second)}), func(f *flags) { f.Concurrency, f.StartFull = 100, chosen })
			s.await("a request", time.Minute, func() bool { return len(s.requests(all)) > 0 })
			time.Sleep(4 * time.Second)
			assert.Len(t, s.requests(all), want)
			assert.NotContains(t, s.why(), "capacity")
		})
	}
}

func TestFullThroughputReturnsAfterServiceRestart(t *testing.T) {
	for name, keys := range map[string]int{"few keys": 256, "many keys": manyKeys} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 8000, keys, func(t *testing.T, s *harness) {
				to := s.serve(&service{behavior: takes(time.Second), restart: time.Second})
				s.forward("first", to)
				s.await("the full concurrency", time.Minute, func() bool { return len(s.requests(inFlight)) == 256 })
				to.crash()
				time.Sleep(to.restart)
				s.await("the full concurrency again", 18*time.Second, func() bool { return len(s.requests(inFlight)) == 256 })
				assert.Greater(t, s.rate(2*time.Second), 250.0)
				assert.Empty(t, s.deadLetters())
			})
		})
	}
}

func TestAMessageThatAlwaysGets503BlocksOnlyItsKey(t *testing.T) {
	simulate(t, 5000, 1000, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if v.message == 10 {
				return behavior{status: http.StatusServiceUnavailable}
			}
			return behavior{after: time.Second}
		}}))
		time.Sleep(10 * time.Second)
		assert.Greater(t, s.rate(4*time.Second), 250.0)
		assert.Regexp(t, `postponed: offset 2 .*503`, s.why())
		assert.Empty(t, s.deadLetters())
	})
}

func TestAServiceThatAnswersOnly503IsProbedAndRecovers(t *testing.T) {
	for _, backlog := range []int{10, 1000} {
		simulate(t, backlog, manyKeys, func(t *testing.T, s *harness) {
			var recovered atomic.Bool
			s.forward("first", s.serve(&service{behavior: refuses(http.StatusServiceUnavailable, until(&recovered))}))
			for range 4 {
				time.Sleep(15 * time.Second)
				assert.Regexp(t, `\Aerror dependency_down: .*\n\z`, s.why())
			}
			assert.Less(t, len(s.requests(all)), 700)
			recovered.Store(true)
			s.finish(15 * time.Second)
			assert.Empty(t, s.deadLetters())
		})
	}
}

func TestWhyReportsDeadServiceAsOneProblem(t *testing.T) {
	simulate(t, 1000, manyKeys, func(t *testing.T, s *harness) {
		to := s.serve(&service{behavior: takes(time.Second), restart: time.Hour})
		s.forward("first", to, func(f *flags) { f.StartFull = true })
		s.await("requests", time.Minute, func() bool { return len(s.requests(inFlight)) == 256 })
		to.crash()
		time.Sleep(10 * time.Second)
		assert.Regexp(t, `\Aerror dependency_down: .*\n\z`, s.why())
	})
}

// rateLimited returns the behavior of a service that accepts 100 requests a second.
func rateLimited(burst int, refusal behavior) func(seenRequest) behavior {
	limit := rate.NewLimiter(100, burst)
	return func(seenRequest) behavior {
		if limit.Allow() {
			return behavior{after: 5 * time.Millisecond}
		}
		return refusal
	}
}

// Once retries mix with new messages, the rate depends on the order of goroutines, and a rare order raises it
// too far. So this test checks the rate only before the first retry. In package flow,
// TestRateAdaptsToServiceRateLimitInNearlyEveryOrder checks the rest.
func TestFirstRefusalsLowerTheRateAndEveryMessageArrives(t *testing.T) {
	const messages, shortestBackoff = 550, 100 * time.Millisecond
	for name, c := range rounds.Cases(t, map[string]struct {
		burst   int
		refusal behavior
	}{
		"503":                  {20, behavior{status: http.StatusServiceUnavailable}},
		"429":                  {100, behavior{status: http.StatusTooManyRequests}},
		"429 with Retry-After": {100, behavior{status: http.StatusTooManyRequests, retryAfter: "1"}},
	}, "429") {
		t.Run(name, func(t *testing.T) {
			simulate(t, messages, manyKeys, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: rateLimited(c.burst, c.refusal)}))
				s.finish(10 * time.Minute)
				assert.Len(t, s.requests(answered(http.StatusOK)), messages)
				assert.Empty(t, s.deadLetters())

				// About 200 refusals bring the rate down. Without a limit, all messages would be sent by then.
				firstRetry := s.requests(all)[0].arrived + shortestBackoff
				early := s.requests(func(v seenRequest) bool { return v.arrived < firstRetry })
				assert.Less(t, len(early), 450, "requests before the first retry")
			})
		})
	}
}

// Only a comparison of retries with new messages can make a real limit seem to apply to certain keys.
// No retry is due during this test, so the rate settles in every order of goroutines.
func TestRateAdaptsToServiceRateLimitWhileRetriesWait(t *testing.T) {
	simulate(t, 1300, manyKeys, func(t *testing.T, s *harness) {
		refusal := behavior{status: http.StatusTooManyRequests, retryAfter: "60"}
		w := s.forward("first", s.serve(&service{behavior: rateLimited(100, refusal)}))
		s.await("a request", time.Minute, func() bool { return len(s.requests(all)) > 0 })
		var limits []float64 // take the median, because the limit dips just after a burst of requests
		for range 4 {
			assert.Greater(t, s.rate(time.Second), 80.0)
			limits = append(limits, w.RateLimit())
		}
		slices.Sort(limits)
		assert.InDelta(t, 150, limits[len(limits)/2], 70)
		assert.Regexp(t, `\A(info rate_limited: .*the service is at its capacity.*\n){4}\z`, s.why())
	})
}

func TestRateFlagIsAnUpperBound(t *testing.T) {
	simulate(t, 1000, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: takes(0)}), func(f *flags) { f.RateLimit = 10 })
		time.Sleep(10 * time.Second)
		assert.InDelta(t, 10, s.rate(10*time.Second), 0.2)
		why := s.why()
		assert.Contains(t, why, "Raise -rate")
	})
}

func TestKeysThatAlwaysGet429DoNotSlowTheOthers(t *testing.T) {
	for name, keys := range rounds.Cases(t, map[string]int{"1,000 keys": 1000, "many keys": manyKeys}, "1,000 keys") {
		t.Run(name, func(t *testing.T) {
			simulate(t, 6000, keys, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
					if v.message%10 < 3 {
						return behavior{status: http.StatusTooManyRequests, retryAfter: "3"}
					}
					return behavior{after: time.Second}
				}}))
				time.Sleep(10 * time.Second)
				assert.Greater(t, s.rate(5*time.Second), 250.0)
			})
		})
	}
}

func TestMixOfFastAndSlowResponsesDoesNotLowerConcurrency(t *testing.T) {
	simulate(t, 9000, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if v.message%10 == 0 {
				return behavior{after: 3 * time.Second}
			}
			return behavior{after: 10 * time.Millisecond}
		}}))
		s.await("a request", time.Minute, func() bool { return len(s.requests(all)) > 0 })
		assert.Greater(t, s.rate(6*time.Second), 0.95*256/0.309)
	})
}

func TestMessagesThatHangAfterAQuietTimeDoNotStopTheOthers(t *testing.T) {
	simulate(t, 0, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if 5 <= v.message && v.message < 205 {
				return behavior{after: time.Hour}
			}
			return behavior{after: time.Second}
		}}))
		for range 5 {
			s.produce(1)
			time.Sleep(2 * time.Second)
		}
		s.produce(300)
		s.await("the healthy messages", 70*time.Second, func() bool { return len(s.requests(answered(http.StatusOK))) == 105 })
	})
}

func TestKeysThatHangDoNotStopTheOthers(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		hangs  func(key int) bool
		within time.Duration
	}{
		"every fifth":                     {func(key int) bool { return key%5 == 0 }, 5 * time.Second},
		"the first ones, as in a restart": {func(key int) bool { return key < 10 }, 15 * time.Second},
		"the first fifth":                 {func(key int) bool { return key < 200 }, 60 * time.Second},
	}, "every fifth") {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2000, 1000, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
					if c.hangs(v.message % s.keys) {
						return behavior{after: time.Hour}
					}
					return behavior{after: 50 * time.Millisecond}
				}}))
				s.await("the healthy keys", c.within, func() bool { return len(s.requests(answered(http.StatusOK))) >= 1600 })
			})
		})
	}
}
