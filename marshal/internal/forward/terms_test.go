package forward

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Every scene also checks that neither its log nor the problems that it asks for have a word of the library.
func TestWhyAndTheLogSpeakOfFlagsAndHTTP(t *testing.T) {
	const everywhere = ` for \d+s in 4 partitions on first\. `
	message := func(n int) func(visit) bool { return func(v visit) bool { return v.message == n } }
	always := func(a answer) func(visit) answer { return func(visit) answer { return a } }
	for name, c := range map[string]struct {
		answer   func(visit) answer
		change   func(*flags)
		after    time.Duration
		why, log string // why matches the only problem
	}{
		"an expired token": {
			answer: refuses(http.StatusUnauthorized, all),
			why:    `error postponed: the service answered 401 Unauthorized: messages have waited` + everywhere + `.*expired.*-header-file`,
			log:    "failed, so its key waits: probably a wrong URL or credential",
		},
		"a token that expires under load": {
			answer: func(v visit) answer {
				if v.message >= 8 {
					return answer{status: http.StatusUnauthorized}
				}
				return answer{after: time.Duration(v.message) * time.Second}
			},
			why: `error postponed: the service answered 401 Unauthorized: messages have waited` + everywhere,
		},
		"a wrong path": {answer: refuses(http.StatusNotFound, all), why: `error postponed: the service answered 404 Not Found: .*POST requests at -url`},
		"a redirect":   {answer: refuses(http.StatusPermanentRedirect, all), why: `error postponed: .* 308 .*Redirects are not followed`},
		"one forbidden message": {
			answer: refuses(http.StatusForbidden, message(5)), why: `error postponed: offset 1 .*: the service answered 403 Forbidden\. `,
		},
		"maintenance": {
			answer: always(answer{status: http.StatusServiceUnavailable, retryAfter: "600"}),
			why:    `error dependency_down: the service answered 503 Service Unavailable with Retry-After: .*resumes by itself`,
			log:    "failed, so all requests wait: the service returned 503",
		},
		"every request fails": {
			answer: refuses(http.StatusInternalServerError, all), why: `error dependency_down: .*answered 500 Internal Server Error.*-max-outage has passed`,
		},
		"every request times out": {
			answer: takes(time.Hour), change: func(f *flags) { f.Config.Timeout = time.Second },
			why: `error dependency_down: the service is overloaded or down: .*did not answer within -request-timeout.*set -concurrency.*raise -request-timeout.*most keys hang.*-adapt-rate=false`,
		},
		"every request times out at a proxy": {
			answer: always(answer{after: 3 * time.Second, status: http.StatusGatewayTimeout}),
			why:    `error dependency_down: the service is overloaded or down: .*504.*set -concurrency`,
		},
		"every request is refused": {
			answer: refuses(http.StatusTooManyRequests, all), why: `warning postponed: .*429.*-adapt-rate=false`,
		},
		"one request hangs": {
			answer: func(v visit) answer {
				if v.message == 5 {
					return answer{after: time.Hour}
				}
				return answer{}
			},
			after: 25 * time.Second, why: `\w+ stalled: offset 1 .*the service has not answered yet.*ends at -request-timeout`, log: "ends at -request-timeout",
		},
		"a bad message and no dead-letter topic": {
			answer: refuses(http.StatusUnprocessableEntity, message(5)), change: func(f *flags) { f.OnDeadLetter = nil },
			why: `error blocked: .*answered 422 Unprocessable Entity; -dead-letter-topic is not set.*skip it`, log: "because -dead-letter-topic is not set",
		},
		"a misspelled dead-letter topic": {
			answer: refuses(http.StatusUnprocessableEntity, message(5)), change: func(f *flags) { f.OnDeadLetter, f.DeadLetterTopic = nil, "dql" },
			why: `error blocked: .*dql is missing.*answered 422.*-dead-letter-topic`, log: "correct -dead-letter-topic",
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, 20, manyKeys, func(t *testing.T, s *scene) {
				s.forward("first", s.serve(&service{answer: c.answer}), func(f *flags) {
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
func TestWhySaysThatItCannotConnectToAStoppedService(t *testing.T) {
	for name, before := range map[string]func(visit) answer{
		"with requests in flight": takes(time.Hour),
		"after it has failed":     refuses(http.StatusInternalServerError, all),
		"after it has refused":    refuses(http.StatusUnauthorized, all),
	} {
		t.Run(name, func(t *testing.T) {
			play(t, 60, manyKeys, func(t *testing.T, s *scene) {
				to := s.serve(&service{answer: before, restart: time.Hour})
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

func TestAPartialOutageOfTheServiceIsOneProblem(t *testing.T) {
	aFifth := func(v visit) bool { return v.message%5 == 0 }
	for name, answer := range map[string]func(visit) answer{
		"503 for a fifth of the keys": refuses(http.StatusServiceUnavailable, aFifth),
		"502 for half of the keys":    refuses(http.StatusBadGateway, func(v visit) bool { return v.message/4%2 == 0 }),
		"a fifth of the keys hang": func(v visit) answer {
			if aFifth(v) {
				return answer{after: time.Hour}
			}
			return answer{after: 5 * time.Millisecond}
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, 200, manyKeys, func(t *testing.T, s *scene) {
				s.forward("first", s.serve(&service{answer: answer}), func(f *flags) { f.StartFull = true })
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
	play(t, 2000, manyKeys, func(t *testing.T, s *scene) {
		to := s.serve(&service{answer: takes(time.Second), restart: 20 * time.Second})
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

func TestWhyDoesNotCallAServiceDownThatRejectsEverything(t *testing.T) {
	play(t, 200, manyKeys, func(t *testing.T, s *scene) {
		s.forward("first", s.serve(&service{answer: refuses(http.StatusBadRequest, all)}))
		time.Sleep(15 * time.Second)
		assert.Regexp(t, `error dependency_down: the service responds, but accepts hardly any message: .*400 Bad Request`, s.why())
	})
}

func TestPartitionsThatWaitBehindProbesBelongToTheOutage(t *testing.T) {
	playOn(t, 24, 100, manyKeys, func(t *testing.T, s *scene) {
		s.forward("first", s.serve(&service{answer: takes(time.Hour)}))
		for range 2 {
			time.Sleep(55 * time.Second)
			assert.Regexp(t, `\Aerror dependency_down: the service is overloaded or down.*\n\z`, s.why())
		}
	})
}

// A single request then fills the limit, but the retries behind it do not wait for capacity.
func TestWhyAdvisesNoMoreCapacityWhileOnlyProbesAreSent(t *testing.T) {
	play(t, 200, manyKeys, func(t *testing.T, s *scene) {
		w := s.forward("first", s.serve(&service{answer: func(v visit) answer {
			switch {
			case v.message%5 != 0:
				return answer{}
			case v.arrived < 20*time.Second:
				return answer{status: http.StatusTooManyRequests}
			}
			return answer{after: 25 * time.Second, status: http.StatusTooManyRequests}
		}}))
		time.Sleep(40 * time.Second)
		assert.True(t, w.Limits().Failing)
		why := s.why()
		assert.Contains(t, why, "postponed: ")
		assert.NotContains(t, why, "behind: ")
	})
}
