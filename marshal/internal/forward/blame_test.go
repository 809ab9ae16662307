package forward

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// refuses returns the behavior of a fast service that responds with status to the selected requests,
// and accepts the others.
func refuses(status int, which func(v seenRequest) bool) func(seenRequest) behavior {
	return func(v seenRequest) behavior {
		if which(v) {
			return behavior{status: status}
		}
		return behavior{after: 5 * time.Millisecond}
	}
}

// until selects the requests that arrive before recovered is set. A test that calls harness.why during
// an outage must end the outage itself. That call takes time, during which a service with a fixed
// recovery time could recover.
func until(recovered *atomic.Bool) func(seenRequest) bool {
	return func(seenRequest) bool { return !recovered.Load() }
}

func TestAServiceThatRejectsEverythingMakesFewDeadLetters(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		status int
		lasts  time.Duration // marshal why describes the recent dead letters in the first minute, and the waiting messages after that
	}{"http to a TLS port": {http.StatusBadRequest, 10 * time.Second}, "a wrong content type": {http.StatusUnprocessableEntity, 70 * time.Second}}, "http to a TLS port") {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2000, manyKeys, func(t *testing.T, s *harness) {
				var recovered atomic.Bool
				s.forward("first", s.serve(&service{behavior: refuses(c.status, until(&recovered))}))
				time.Sleep(c.lasts)
				assert.Regexp(t, `\A(error .*-url \(http or https\), -content-type.*\n)+\z`, s.why())
				assert.Contains(t, s.logged(), "accepts hardly any message, so check -url (http or https) and -content-type")
				recovered.Store(true)
				s.finish(5 * time.Second)
				assert.LessOrEqual(t, len(s.deadLetters()), 20)
			})
		})
	}
}

// The forwarder has no dead-letter topic.
func TestWhySuggestsFlagsToCheckIfTheServiceRejectsEveryMessage(t *testing.T) {
	simulate(t, 100, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusBadRequest, all)}), func(f *flags) { f.OnDeadLetter = nil })
		time.Sleep(15 * time.Second)
		assert.Regexp(t, `error .*-url \(http or https\), -content-type`, s.why())
	})
}

// A proxy responds while a bad release of the service starts, so the messages have already failed in
// another way before they are rejected.
func TestRejectionsAfterAnOutageMakeFewDeadLetters(t *testing.T) {
	for _, first := range rounds.First(1, []int{http.StatusBadGateway, http.StatusNotFound, http.StatusServiceUnavailable}) {
		simulate(t, 200, manyKeys, func(t *testing.T, s *harness) {
			s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
				if v.arrived < 5*time.Second {
					return behavior{status: first}
				}
				return behavior{status: http.StatusUnprocessableEntity}
			}}))
			time.Sleep(time.Minute)
			assert.GreaterOrEqual(t, len(s.requests(answered(http.StatusUnprocessableEntity))), 200)
			assert.Len(t, s.deadLetters(), 10, "after %d", first)
		})
	}
}

func TestASingleInvalidMessageBecomesADeadLetterAtOnce(t *testing.T) {
	simulate(t, 1, 1, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusUnprocessableEntity, all)}))
		s.finish(5 * time.Second)
		assert.Equal(t, map[int]string{0: "the service returned 422 Unprocessable Entity"}, s.deadLetters())
		assert.Len(t, s.requests(all), 1)
	})
}

func TestManyInvalidMessagesBecomeDeadLettersOnceOthersSucceed(t *testing.T) {
	simulate(t, 1100, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusUnprocessableEntity, func(v seenRequest) bool { return v.message < 1000 })}))
		s.finish(5 * time.Second)
		assert.Len(t, s.deadLetters(), 1000)
	})
}

func TestManyInvalidMessagesWaitForMaxOutageIfNoneSucceeds(t *testing.T) {
	for _, c := range []struct {
		outage   time.Duration
		attempts int
	}{{2 * time.Minute, 5}, {2 * time.Minute, 0}, {0, 5}} {
		simulate(t, 300, manyKeys, func(t *testing.T, s *harness) {
			s.forward("first", s.serve(&service{behavior: refuses(http.StatusUnprocessableEntity, func(v seenRequest) bool { return v.message < 200 })}),
				func(f *flags) { f.Order, f.MaxOutage, f.MaxAttempts = marshal.OrderByPartition, c.outage, c.attempts })
			assert.Greater(t, s.finish(c.outage+5*time.Second), c.outage)
			assert.Len(t, s.deadLetters(), 200)
		})
	}
}

func TestReplayedMessagesThatAreStillInvalidDoNotWait(t *testing.T) {
	simulate(t, 200, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusUnprocessableEntity, func(v seenRequest) bool { return v.message%16 < 4 })}),
			func(f *flags) { f.OnDeadLetter, f.DeadLetterTopic = nil, "dlq" })
		hasDeadLetters := func(n int64) func() bool {
			return func() bool {
				_, end, err := s.broker.Offsets("dlq", 0)
				return err == nil && end == n
			}
		}
		s.await("the dead letters", 10*time.Second, hasDeadLetters(52))
		time.Sleep(marshal.LeaseTTL) // so that the committed offsets are recorded
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := s.admin().Replay(ctx, "billing", marshal.DeadLetterFilter{}, marshal.ReplayOptions{})
		require.NoError(t, err)
		s.await("the replay", 10*time.Second, hasDeadLetters(2*52))
	})
}

func TestADeadInstanceBehindAProxyMakesNoDeadLetters(t *testing.T) {
	simulate(t, 1500, manyKeys, func(t *testing.T, s *harness) {
		// Half of the requests reach the dead instance. The unluckiest message reaches it 10 times in a
		// row, as one message in 1,024 would by chance.
		tries := make([]int, s.produced)
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusBadGateway, func(v seenRequest) bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			tries[v.message]++
			return (v.message+1)%(1<<tries[v.message]) == 0
		})}))
		s.finish(5 * time.Minute)
		assert.Empty(t, s.deadLetters())
		assert.Greater(t, len(s.requests(answered(http.StatusBadGateway))), 1400)
	})
}

func TestAMessageThatAlwaysFailsBecomesADeadLetter(t *testing.T) {
	for status, c := range map[int]struct {
		requests int
		after    time.Duration
	}{http.StatusInternalServerError: {5, 3 * time.Second}, http.StatusBadGateway: {25, 5 * time.Minute}, http.StatusGatewayTimeout: {25, 5 * time.Minute}} {
		simulate(t, 1, manyKeys, func(t *testing.T, s *harness) {
			isBad := func(v seenRequest) bool { return v.message == 0 }
			s.forward("first", s.serve(&service{behavior: refuses(status, isBad)}))
			for len(s.deadLetters()) == 0 && s.now() < 2*c.after+5*time.Second {
				s.produce(1)
				time.Sleep(min(c.after/100, s.now()/50+10*time.Millisecond))
			}
			tries := s.requests(isBad)
			require.Len(t, tries, c.requests, "status %d", status)
			assert.InEpsilon(t, c.after, tries[len(tries)-1].ended-tries[0].arrived, 0.5, "status %d", status)
			assert.Equal(t, []int{0}, s.deadLetterNumbers())
		})
	}
}

func TestMessageThatCrashesServiceBecomesDeadLetter(t *testing.T) {
	const poison = 700
	simulate(t, 3000, manyKeys, func(t *testing.T, s *harness) {
		to := s.serve(&service{restart: time.Second, behavior: func(v seenRequest) behavior {
			if v.message == poison {
				return behavior{after: 500 * time.Millisecond, crash: true}
			}
			return behavior{after: time.Second}
		}})
		s.forward("first", to)
		s.finish(150 * time.Second)
		assert.Equal(t, map[int]string{poison: "this message probably crashes the service: the connection broke 5 times while it was sent alone"}, s.deadLetters())
		assert.Equal(t, 7, to.crashCount())

		for _, alone := range s.requests(func(v seenRequest) bool { return v.message == poison })[2:] {
			assert.Len(t, s.requests(func(v seenRequest) bool { return v.arrived < alone.ended && v.ended > alone.arrived }), 1)
		}
	})
}

func TestAServiceThatCrashesOnEverythingMakesNoDeadLetters(t *testing.T) {
	simulate(t, 2000, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior { return behavior{hangUp: v.arrived < 5*time.Minute} }}))
		time.Sleep(5 * time.Minute)
		assert.Less(t, len(s.requests(all)), 1500)
		s.finish(time.Minute)
		assert.Empty(t, s.deadLetters())
	})
}

func TestMessageSuspectedOfCrashesIsNoLongerSentAloneAfter429(t *testing.T) {
	simulate(t, 3000, manyKeys, func(t *testing.T, s *harness) {
		isRefused := func(v seenRequest) bool { return v.message == 0 }
		s.forward("first", s.serve(&service{behavior: func(v seenRequest) behavior {
			if !isRefused(v) {
				return behavior{after: time.Second}
			}
			return behavior{hangUp: len(s.requests(isRefused)) <= 2, status: http.StatusTooManyRequests, retryAfter: "1"}
		}}), func(f *flags) { f.Concurrency = 64 })
		time.Sleep(15 * time.Second)
		assert.Greater(t, s.rate(10*time.Second), 62.0)
	})
}

func TestAConnectionThatWasClosedWhileIdleIsNoFailure(t *testing.T) {
	simulate(t, 3, 1, func(t *testing.T, s *harness) {
		// To the forwarder, this looks as if the service closed an idle connection just as the request was sent.
		s.forward("first", s.serve(&service{behavior: func(seenRequest) behavior { return behavior{hangUp: len(s.requests(all)) == 2} }}))
		s.finish(5 * time.Second)
		assert.Len(t, s.requests(all), 4)
		assert.NotContains(t, s.logged(), "failed")
	})
}
