package test

import (
	"bytes"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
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
		fetchUncommitted(t, c, 2)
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

		fetchUncommitted(t, b.consumer(m, stallOptions, "t"), 1)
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
