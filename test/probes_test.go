package test

import (
	"bytes"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func probeStatus(h http.Handler) int {
	response := httptest.NewRecorder()
	h.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/", nil))
	return response.Code
}

func TestLivenessProbePassesForASlowHandlerAtMaxInFlight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b", "c")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{MaxInFlight: 2, CommitInterval: 20 * time.Millisecond}, "t")
		testenv.FetchUncommitted(t, c, 2)
		eventually(t, "the partition to reach MaxInFlight", func() bool { return errors.Is(c.Healthy(), marshal.ErrStalled) })
		assert.Equal(t, http.StatusOK, probeStatus(m.LivenessHandler()))
	})
}

func TestLivenessProbeIgnoresHandlerErrors(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := runEnv(t, "a").runWorker("a", quickCommits, marshal.RunOptions{}, failFirst(marshal.Permanent(marshal.ErrTerminated)))
		w.awaitProblem("blocked")
		assert.Equal(t, http.StatusOK, probeStatus(w.m.LivenessHandler()))
	})
}

func TestOutageFailsTheReadinessProbeAndHungHandlerFailsLiveness(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		m := b.marshaler("a")
		expect := func(when string, live, ready int) {
			eventually(t, when, func() bool {
				return probeStatus(m.LivenessHandler()) == live && probeStatus(m.ReadinessHandler()) == ready
			})
		}
		expect("a member without partitions", 200, 200)

		outage := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		expect("a Kafka outage", 200, 503)
		outage.Remove()
		expect("the end of the outage", 200, 200)

		testenv.FetchUncommitted(t, b.consumer(m, stallOptions, "t"), 1)
		expect("a hung handler", 503, 200)

		m.Terminate()
		expect("termination", 503, 503)
	})
}

func TestSlogGetsLevelsAndFields(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		_, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithSlog(nil))
		require.ErrorContains(t, err, "WithSlog(nil)")

		file, err := os.Create(filepath.Join(t.TempDir(), "log"))
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, file.Close()) })
		logger := slog.New(slog.NewTextHandler(file, &slog.HandlerOptions{Level: slog.LevelWarn})).With("app", "billing")
		b.consumer(b.marshaler("a", marshal.WithSlog(logger)), marshal.ConsumerOptions{}, "missing")

		var logged []byte
		eventually(t, "a warning", func() bool {
			logged, _ = os.ReadFile(file.Name())
			return bytes.Contains(logged, []byte("topic=missing"))
		})
		assert.Regexp(t, `level=WARN msg="marshal: topic missing does not exist.*" app=billing client=a event=TopicChanged group=`, string(logged))
		assert.NotContains(t, string(logged), "level=INFO")
	})
}

func TestOutageIsNotBlamedOnAnApplicationWithABacklog(t *testing.T) {
	for name, o := range map[string]marshal.ConsumerOptions{
		"default options":   {},
		"StallTimeout":      {StallTimeout: time.Minute},
		"small MaxInFlight": {StallTimeout: time.Minute, MaxInFlight: 1},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 500)
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", unhurried, marshal.WithLogger(log))
			o.WatchInterval = time.Minute
			c := b.consumer(m, o, "t")
			var handled atomic.Int32
			var reading sync.WaitGroup
			defer reading.Wait()
			defer m.Terminate()
			reading.Go(func() {
				for msg := range c.ConsumeChannel() {
					time.Sleep(100 * time.Millisecond)
					_ = msg.Commit() // the claim may have ended
					handled.Add(1)
				}
			})
			eventually(t, "the first message", func() bool { return handled.Load() > 0 })

			outage := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
			time.Sleep(2 * time.Minute)
			require.ErrorIs(t, m.Healthy(), marshal.ErrSuspended)
			assert.NotErrorIs(t, m.Healthy(), marshal.ErrStalled)
			assert.Equal(t, http.StatusOK, probeStatus(m.LivenessHandler()))

			before := handled.Load()
			outage.Remove()
			eventually(t, "delivery to resume", func() bool { return handled.Load() > before })
			for _, condition := range partitionState(m, "t", 0).Conditions {
				assert.Equal(t, marshal.ConditionFailed, condition.Kind, "only the fetches have failed")
			}
			assert.False(t, seen.Has("warning", "not reading"))
		})
	}
}

func TestHandlerThatHangsDuringAnOutageFailsLiveness(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{StallTimeout: 5 * time.Second}, "t")
		<-c.ConsumeChannel()
		outage := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		defer outage.Remove()
		time.Sleep(10 * time.Second)
		require.ErrorIs(t, m.Healthy(), marshal.ErrSuspended)
		assert.Equal(t, http.StatusServiceUnavailable, probeStatus(m.LivenessHandler()))
	})
}
