package forward

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The user of marshal forward has flags and HTTP, and not the Go API. In every test, the harness also
// checks that neither the log nor the problems that harness.why returns use a term of the Go API.
func TestWhyAndLogDescribeProblemsInTermsOfFlagsAndHTTP(t *testing.T) {
	const everywhere = ` for \d+s in 4 partitions on first\. `
	message := func(n int) func(seenRequest) bool { return func(v seenRequest) bool { return v.message == n } }
	always := func(a behavior) func(seenRequest) behavior { return func(seenRequest) behavior { return a } }
	for name, c := range map[string]struct {
		behavior func(seenRequest) behavior
		change   func(*flags)
		after    time.Duration
		why, log string // why is a regular expression for the only problem; log is a text that the log must contain
	}{
		"an expired token": {
			behavior: refuses(http.StatusUnauthorized, all),
			why:      `error postponed: the service answered 401 Unauthorized: messages have waited` + everywhere + `.*expired.*-header-file`,
			log:      "failed, so its key waits: probably a wrong URL or credential",
		},
		"a token that expires under load": {
			behavior: func(v seenRequest) behavior {
				if v.message >= 8 {
					return behavior{status: http.StatusUnauthorized}
				}
				return behavior{after: time.Duration(v.message) * time.Second}
			},
			why: `error postponed: the service answered 401 Unauthorized: messages have waited` + everywhere,
		},
		"a wrong path": {behavior: refuses(http.StatusNotFound, all), why: `error postponed: the service answered 404 Not Found: .*POST requests at -url`},
		"a redirect":   {behavior: refuses(http.StatusPermanentRedirect, all), why: `error postponed: .* 308 .*Redirects are not followed`},
		"one forbidden message": {
			behavior: refuses(http.StatusForbidden, message(5)), why: `error postponed: offset 1 .*: the service answered 403 Forbidden\. `,
		},
		"maintenance": {
			behavior: always(behavior{status: http.StatusServiceUnavailable, retryAfter: "600"}),
			why:      `error dependency_down: the service answered 503 Service Unavailable with Retry-After: .*resumes by itself`,
			log:      "failed, so all requests wait: the service returned 503",
		},
		"every request fails": {
			behavior: refuses(http.StatusInternalServerError, all), why: `error dependency_down: .*answered 500 Internal Server Error.*-max-outage has passed`,
		},
		"every request times out": {
			behavior: takes(time.Hour), change: func(f *flags) { f.Config.Timeout = time.Second },
			why: `error dependency_down: the service is overloaded or down: .*did not answer within -request-timeout.*set -concurrency.*raise -request-timeout.*most keys hang.*-adapt-rate=false`,
		},
		"every request times out at a proxy": {
			behavior: always(behavior{after: 3 * time.Second, status: http.StatusGatewayTimeout}),
			why:      `error dependency_down: the service is overloaded or down: .*504.*set -concurrency`,
		},
		"every request is refused": {
			behavior: refuses(http.StatusTooManyRequests, all), why: `warning postponed: .*429.*-adapt-rate=false`,
		},
		"one request hangs": {
			behavior: func(v seenRequest) behavior {
				if v.message == 5 {
					return behavior{after: time.Hour}
				}
				return behavior{}
			},
			after: 25 * time.Second, why: `\w+ stalled: offset 1 .*the service has not answered yet.*ends at -request-timeout`, log: "ends at -request-timeout",
		},
		"a bad message and no dead-letter topic": {
			behavior: refuses(http.StatusUnprocessableEntity, message(5)), change: func(f *flags) { f.OnDeadLetter = nil },
			why: `error blocked: .*answered 422 Unprocessable Entity; -dead-letter-topic is not set.*skip it`, log: "because -dead-letter-topic is not set",
		},
		"a misspelled dead-letter topic": {
			behavior: refuses(http.StatusUnprocessableEntity, message(5)), change: func(f *flags) { f.OnDeadLetter, f.DeadLetterTopic = nil, "dql" },
			why: `error blocked: .*dql is missing.*answered 422.*-dead-letter-topic`, log: "correct -dead-letter-topic",
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 20, manyKeys, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: c.behavior}), func(f *flags) {
					if c.change != nil {
						c.change(f)
					}
				})
				time.Sleep(max(c.after, 15*time.Second))
				assert.Regexp(t, `\A`+c.why+`.*\n\z`, s.why())
				assert.Contains(t, s.logged(), c.log)
			})
		})
	}
}

// The messages that have failed longest may not have been sent since the service stopped.
func TestWhySaysCannotConnectWhenServiceStops(t *testing.T) {
	for name, before := range map[string]func(seenRequest) behavior{
		"with requests in flight": takes(time.Hour),
		"after it has failed":     refuses(http.StatusInternalServerError, all),
		"after it has refused":    refuses(http.StatusUnauthorized, all),
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 60, manyKeys, func(t *testing.T, s *harness) {
				to := s.serve(&service{behavior: before, restart: time.Hour})
				s.forward("first", to, func(f *flags) { f.StartFull = true })
				time.Sleep(5 * time.Second)
				to.crash()
				time.Sleep(20 * time.Second)
				assert.Regexp(t, `\Aerror dependency_down: the forwarder cannot connect to the service: .*Start the service.*\n\z`, s.why())
				assert.Contains(t, s.logged(), "failed, so all requests wait: cannot connect to the service")
			})
		})
	}
}

func TestWhyReportsPartialOutageAsOneProblem(t *testing.T) {
	aFifth := func(v seenRequest) bool { return v.message%5 == 0 }
	for name, behavior := range map[string]func(seenRequest) behavior{
		"503 for a fifth of the keys": refuses(http.StatusServiceUnavailable, aFifth),
		"502 for half of the keys":    refuses(http.StatusBadGateway, func(v seenRequest) bool { return v.message/4%2 == 0 }),
		"a fifth of the keys hang": func(v seenRequest) behavior {
			if aFifth(v) {
				return behavior{after: time.Hour}
			}
			return behavior{after: 5 * time.Millisecond}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 200, manyKeys, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: behavior}), func(f *flags) { f.StartFull = true })
				for range 2 {
					time.Sleep(20 * time.Second)
					why := s.why()
					assert.Regexp(t, `\A\w+ \w+: the service may be partly down.*\n\z`, why)
					assert.NotContains(t, why, "skip")
				}
			})
		})
	}
}

func TestWhyDoesNotSayThatItCannotConnectOnceTheServiceIsBack(t *testing.T) {
	simulate(t, 2000, manyKeys, func(t *testing.T, s *harness) {
		to := s.serve(&service{behavior: takes(time.Second), restart: 20 * time.Second})
		s.forward("first", to, func(f *flags) {
			f.StartFull, f.RetryBackoffMin, f.RetryBackoffMax = true, 30*time.Second, 30*time.Second
		})
		time.Sleep(3 * time.Second)
		to.crash()
		time.Sleep(15 * time.Second)
		require.Contains(t, s.why(), "cannot connect")
		time.Sleep(15 * time.Second)
		assert.NotContains(t, s.why(), "Start the service")
	})
}

func TestWhySaysServiceRespondsWhenItRejectsEverything(t *testing.T) {
	simulate(t, 200, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusBadRequest, all)}))
		time.Sleep(15 * time.Second)
		assert.Regexp(t, `error dependency_down: the service responds, but accepts hardly any message: .*400 Bad Request`, s.why())
	})
}

func TestWhyReportsAHangingServiceAsOneOutageAcrossPartitions(t *testing.T) {
	simulateWithPartitions(t, 24, 100, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: takes(time.Hour)}))
		for range 2 {
			time.Sleep(55 * time.Second)
			assert.Regexp(t, `\Aerror dependency_down: the service is overloaded or down.*\n\z`, s.why())
		}
	})
}

// While only probes are sent, a single request fills the concurrency limit. The retries that are queued
// behind it are not waiting for capacity, so marshal why must not report the problem "behind".
func TestWhyAdvisesNoMoreCapacityWhileOnlyProbesAreSent(t *testing.T) {
	simulate(t, 200, manyKeys, func(t *testing.T, s *harness) {
		w := s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			switch {
			case v.message%5 != 0:
				return behavior{}
			case v.arrived < 20*time.Second:
				return behavior{status: http.StatusTooManyRequests}
			}
			return behavior{after: 25 * time.Second, status: http.StatusTooManyRequests}
		}}))
		time.Sleep(40 * time.Second)
		assert.True(t, w.Limits().Failing)
		why := s.why()
		assert.Contains(t, why, "postponed: ")
		assert.NotContains(t, why, "behind: ")
	})
}
