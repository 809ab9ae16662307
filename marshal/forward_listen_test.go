package main

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// get requests a path at the forwarder's -listen address.
func get(t *testing.T, address, path string) (status int, body string) {
	t.Helper()
	client := &http.Client{Timeout: patience, Transport: &http.Transport{DialContext: memnet.Of(t).DialContext, DisableKeepAlives: true}}
	response, err := client.Get("http://" + address + path)
	require.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response.StatusCode, string(text)
}

func TestForwardServesMetricsAlsoDuringTheDrain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f, answer := newFleet(t), make(chan struct{})
		var requests atomic.Int64
		w := f.forward(func(http.ResponseWriter, *http.Request) {
			if requests.Add(1) == 120 {
				<-answer
			}
		}, "-listen", "127.0.0.1:0", "-concurrency", "1")
		defer close(answer)
		f.waitFor("the last request", func() bool { return requests.Load() == 120 })

		w.signal()
		status, metrics := get(t, regexp.MustCompile(`address="([^"]+)"`).FindStringSubmatch(w.log())[1], "/metrics")
		assert.Equal(t, http.StatusOK, status)
		assert.Regexp(t, `\nmarshal_forward_requests_total{client=".+",consumer="orders",group="orders",status="200"} 119\n`, metrics)
		assert.Regexp(t, `\nmarshal_forward_requests_in_flight{.*} 1\n`, metrics)
		assert.Regexp(t, `\nmarshal_handled_messages_total{.*} 119\n`, metrics)
		assert.NotContains(t, metrics, "secret")
	})
}

func TestForwardAnswers503WhileItConnects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const address = "127.0.0.1:8080"
		w := startForwarder(t, "-brokers", testenv.RefusingAddr(t), "-group", "g", "-topic", "orders", "-url", "http://"+testenv.RefusingAddr(t),
			"-listen", address)
		require.Eventually(t, func() bool { return strings.Contains(w.log(), "forwarding messages") }, patience, time.Millisecond)
		for _, path := range []string{"/live", "/ready", "/metrics"} {
			status, body := get(t, address, path)
			assert.Equal(t, http.StatusServiceUnavailable, status, path)
			assert.Contains(t, body, "connecting to Kafka", path)
		}
		assert.Zero(t, w.stop())
	})
}
