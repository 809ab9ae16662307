package forward

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// The harness fails these tests if a request starts out of order, or for a partition that must not be delivered.

// afterCrashes runs a test twice, while messages are waiting to be sent again after crashes of the
// service. After one crash, they are sent a few at a time. After two, some must be sent alone.
func afterCrashes(t *testing.T, keys int, latency time.Duration, change func(*flags), test func(t *testing.T, s *harness, to *service, first *worker)) {
	for name, crashes := range map[string]int{"one crash": 1, "two crashes": 2} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 4*keys, keys, func(t *testing.T, s *harness) {
				to := s.serve(&service{behavior: takes(latency)})
				first := s.forward("first", to, func(f *flags) { f.Concurrency, f.StartFull = keys, true }, change)
				for range crashes {
					s.await("requests", time.Minute, func() bool { return len(s.requests(inFlight)) >= min(keys, 32) })
					to.crash()
					time.Sleep(time.Millisecond)
				}
				s.await("the service to get requests again", time.Minute, func() bool { return len(s.requests(inFlight)) > 0 })
				test(t, s, to, first)
			})
		})
	}
}

// assertEachKeyEndsOnItsLastMessage checks the order in which the service finished its requests.
func assertEachKeyEndsOnItsLastMessage(t *testing.T, s *harness) {
	last := map[int]seenRequest{}
	for _, v := range s.requests(all) {
		if key := v.message % s.keys; v.ended > last[key].ended {
			last[key] = v
		}
	}
	for key, v := range last {
		assert.Equal(t, s.produced-s.keys+key, v.message, "key %d", key)
	}
}

func TestNoRequestStartsOnceTheLeaseHasExpired(t *testing.T) {
	for _, latency := range rounds.First(1, []time.Duration{200 * time.Millisecond, 2 * time.Second}) {
		afterCrashes(t, 256, latency, func(*flags) {}, func(t *testing.T, s *harness, _ *service, first *worker) {
			defer s.disconnectFromKafka(first)()
			s.produce(s.keys) // so that the next owner has work, however many messages the first owner finishes
			s.forward("second", s.serve(&service{behavior: takes(latency)}))
			s.finish(2 * time.Minute)
			time.Sleep(2 * marshal.LeaseTTL)
			assertEachKeyEndsOnItsLastMessage(t, s)
			assert.Empty(t, s.deadLetters())
		})
	}
}

func TestAHandoverWaitsOnlyForRequestsInFlight(t *testing.T) {
	const latency = 900 * time.Millisecond
	afterCrashes(t, 32, latency, func(f *flags) { f.Config.Timeout = 3 * time.Second }, func(t *testing.T, s *harness, _ *service, first *worker) {
		_, err := s.admin().Drain(t.Context(), "billing", first.name, marshal.ControlOptions{})
		require.NoError(t, err)
		drained := s.now()
		s.forbid(10*time.Millisecond, "its forwarder is drained", first.sends)
		second := s.forward("second", s.serve(&service{behavior: takes(latency)}))
		s.finish(time.Minute)

		for _, v := range s.requests(func(v seenRequest) bool { return first.sends(&v) && v.ended > drained }) {
			assert.Equal(t, http.StatusOK, v.status, "the request for message %d should not have been interrupted", v.message)
		}
		assert.Less(t, s.requests(func(v seenRequest) bool { return second.sends(&v) })[0].arrived-drained, 3*time.Second)
		assert.Len(t, s.requests(answered(http.StatusOK)), s.produced)
		assertEachKeyEndsOnItsLastMessage(t, s)
	})
}

func TestAShutdownWaitsOnlyForRequestsInFlight(t *testing.T) {
	const latency = 5 * time.Second
	afterCrashes(t, 64, latency, func(*flags) {}, func(t *testing.T, s *harness, _ *service, first *worker) {
		began := s.now()
		first.stop()
		assert.LessOrEqual(t, s.now()-began, latency+time.Second)
	})
}

func TestPauseStopsWaitingRequestsOfOnlyItsPartition(t *testing.T) {
	afterCrashes(t, 256, time.Second, func(*flags) {}, func(t *testing.T, s *harness, _ *service, _ *worker) {
		_, err := s.admin().Pause(t.Context(), "billing", "orders", 0, marshal.ControlOptions{})
		require.NoError(t, err)
		lift := s.forbid(10*time.Millisecond, "its partition is paused", func(v *seenRequest) bool { return v.partition == 0 })
		s.await("the other partitions", 2*time.Minute, func() bool {
			return len(s.requests(func(v seenRequest) bool { return v.partition != 0 && v.status == http.StatusOK })) == s.produced*3/4
		})
		lift()
		_, err = s.admin().Resume(t.Context(), "billing", "orders", 0, marshal.ControlOptions{})
		require.NoError(t, err)
		s.finish(time.Minute)
	})
}

func TestNoRequestIsSentIfTheLeaseExpiresWhileItConnects(t *testing.T) {
	simulate(t, 8, 8, func(t *testing.T, s *harness) {
		to := s.serve(&service{behavior: func(seenRequest) behavior { return behavior{hangUp: true} }, connectTime: 9 * time.Second})
		w := s.forward("first", to)
		s.await("the first requests", time.Minute, func() bool { return len(s.requests(all)) > 0 })
		time.Sleep(5 * time.Second) // the next requests are sent before the lease expires, and those after them connect too late
		defer s.disconnectFromKafka(w)()
		time.Sleep(time.Minute)
		assert.Len(t, s.requests(all), 16)
	})
}
