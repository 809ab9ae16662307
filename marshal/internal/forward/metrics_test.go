package forward

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

var saveScrapes = flag.String("save-scrapes", "", "write the scrapes of each outage to this directory, for promtool")

const alertRules = "../../../contrib/prometheus/alerts.yml"

// scrape is a response of /metrics.
type scrape string

// scraper returns a function that scrapes a forwarder's metrics. The function fails the test if the scrape blocks.
func (s *harness) scraper(w *worker) func() scrape {
	handler := w.MetricsHandler(w.consumer)
	return func() scrape {
		began, response := s.now(), httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		require.Equal(s.t, http.StatusOK, response.Code, response.Body)
		assert.Equal(s.t, began, s.now(), "the scrape should not block")
		return scrape(response.Body.String())
	}
}

// value returns the value of one series of the forwarder named "a". The caller omits the prefix
// "marshal_" and the labels that all series have.
func (s scrape) value(t *testing.T, name string, label ...string) float64 {
	t.Helper()
	labels := strings.Join(append([]string{`client="a",consumer="orders",group="billing"`}, label...), ",")
	_, rest, found := strings.Cut(string(s), "\nmarshal_"+name+"{"+labels+"} ")
	require.True(t, found, "there is no series %s %s", name, label)
	text, _, _ := strings.Cut(rest, "\n")
	value, err := strconv.ParseFloat(text, 64)
	require.NoError(t, err)
	return value
}

func (s scrape) requests(t *testing.T, status string) float64 {
	t.Helper()
	return s.value(t, "forward_requests_total", `status="`+status+`"`)
}

const (
	beforeOutage   = time.Minute
	scrapeInterval = 30 * time.Second
)

// .ci/promtool saves this test's scrapes, checks them with promtool, and evaluates the alert rules on them.
func TestMetricsDuringAnOutage(t *testing.T) {
	for name, outage := range rounds.Cases(t, map[string]struct {
		behavior      behavior
		status, alert string
		length        time.Duration
	}{
		"refused":   {behavior{crash: true}, "no_connection", "MarshalForwardServiceDown", 5 * time.Minute},
		"503":       {behavior{status: 503}, "503", "MarshalForwardServiceDown", 5 * time.Minute},
		"500":       {behavior{status: 500}, "500", "MarshalForwardServiceDown", 5 * time.Minute},
		"hanging":   {behavior{after: time.Hour}, "timeout", "MarshalForwardServiceDown", 5 * time.Minute},
		"broken":    {behavior{hangUp: true}, "broken", "MarshalForwardServiceDown", 5 * time.Minute},
		"401":       {behavior{status: 401}, "401", "MarshalForwardRejected", 5 * time.Minute},
		"long-wait": {behavior{status: 503, retryAfter: "3600"}, "503", "MarshalForwardNoProgress", 8 * time.Minute},
	}, "refused", "401") {
		t.Run(name, func(t *testing.T) {
			simulate(t, 400, 8, func(t *testing.T, s *harness) {
				var down atomic.Bool
				get := s.scraper(s.forward("a", s.serve(&service{restart: time.Hour, behavior: func(seenRequest) behavior {
					if down.Load() {
						return outage.behavior
					}
					return behavior{after: 2 * time.Second}
				}}), func(f *flags) { f.URL.RawQuery = "key=secret" }))
				var scrapes []scrape
				scrapeFor := func(d time.Duration) scrape {
					for range d / scrapeInterval {
						time.Sleep(scrapeInterval)
						scrapes = append(scrapes, get())
					}
					return scrapes[len(scrapes)-1]
				}
				scrapes = append(scrapes, get())
				before := scrapeFor(beforeOutage)
				down.Store(true)
				during := scrapeFor(outage.length)

				assert.Zero(t, before.requests(t, outage.status))
				assert.Greater(t, before.requests(t, "200"), 200.0)
				assert.Positive(t, during.requests(t, outage.status))
				assert.EqualValues(t, len(s.requests(answered(http.StatusOK))), during.requests(t, "200"))
				assert.Zero(t, during.value(t, "dead_letters_total"))
				assert.Equal(t, 400-during.requests(t, "200"), during.value(t, "unfinished_messages"))
				assert.NotContains(t, during, "secret")
				problems, err := promlint.New(strings.NewReader(string(during))).Lint()
				require.NoError(t, err)
				assert.Empty(t, problems)
				if *saveScrapes != "" {
					path := filepath.Join(*saveScrapes, name)
					require.NoError(t, os.WriteFile(path+".prom", []byte(during), 0o600))
					require.NoError(t, os.WriteFile(path+".json", ruleTest(t, scrapes, outage.alert), 0o600))
				}
			})
		})
	}
}

// ruleTest returns a unit test of the alert rules for promtool. It expects that no alert fires before
// the outage. At the end of the outage, the given alert must be the only one of the forwarder's alerts
// that fires.
func ruleTest(t *testing.T, scrapes []scrape, alert string) []byte {
	values := map[string][]string{}
	for i, s := range scrapes {
		for _, m := range regexp.MustCompile(`(?m)^(marshal_.*) (\S+)$`).FindAllStringSubmatch(string(s), -1) {
			if values[m[1]] == nil {
				values[m[1]] = strings.Fields(strings.Repeat("stale ", len(scrapes)))
			}
			values[m[1]][i] = m[2]
		}
	}
	var series []map[string]string
	for name, v := range values {
		series = append(series, map[string]string{"series": name, "values": strings.Join(v, " ")})
	}
	input, err := json.Marshal(series)
	require.NoError(t, err)
	rules, err := filepath.Abs(alertRules)
	require.NoError(t, err)
	return fmt.Appendf(nil, `{"rule_files": [%q], "evaluation_interval": "%v", "tests": [{"interval": "%[2]v", "input_series": %s, "promql_expr_test": [
  {"eval_time": "%v", "expr": "ALERTS{alertstate='firing'}", "exp_samples": []},
  {"eval_time": "%[4]v", "expr": "count(group:marshal_unfinished_messages:scalable > 0)", "exp_samples": [{"labels": "{}", "value": 1}]},
  {"eval_time": "%v", "expr": "group:marshal_unfinished_messages:scalable", "exp_samples": []},
  {"eval_time": "%[5]v", "expr": "count by (alertname) (ALERTS{alertname=~'MarshalForward.*', alertstate='firing'})",
   "exp_samples": [{"labels": "{alertname='%s'}", "value": 1}]}]}]}`, rules, scrapeInterval, input, beforeOutage, time.Duration(len(scrapes)-1)*scrapeInterval, alert)
}

func TestMetricsUsedByAlertsExistFromTheStart(t *testing.T) {
	rules, err := os.ReadFile(alertRules)
	require.NoError(t, err)
	simulate(t, 0, 1, func(t *testing.T, s *harness) {
		first := s.scraper(s.forward("a", s.serve(&service{behavior: takes(0)})))()
		for _, name := range regexp.MustCompile(`marshal_\w+`).FindAllString(string(rules), -1) {
			assert.Contains(t, first, "\n"+name+"{")
		}
		for _, selector := range regexp.MustCompile(`status[=!~]+"(.*?)"`).FindAllStringSubmatch(string(rules), -1) {
			for status := range strings.SplitSeq(selector[1], "|") {
				assert.Regexp(t, `status="`+status+`"} 0\n`, string(first))
			}
		}
		assert.Contains(t, first, "\ngo_goroutines ")
	})
}

func TestMetricsShowRequestsInFlightTheirDurationsAndTheLimits(t *testing.T) {
	simulate(t, 20, 20, func(t *testing.T, s *harness) {
		w := s.forward("a", s.serve(&service{behavior: takes(3 * time.Second)}), func(f *flags) { f.RateLimit = 1000 })
		get := s.scraper(w)
		s.await("the first requests", time.Minute, func() bool { return len(s.requests(inFlight)) == 8 })
		busy := get()
		assert.EqualValues(t, 8, busy.value(t, "forward_requests_in_flight"))
		assert.EqualValues(t, 8, busy.value(t, "forward_concurrency_limit"))
		assert.EqualValues(t, 1000, busy.value(t, "forward_rate_limit"))

		s.finish(time.Minute)
		w.stop()
		done := get()
		assert.Zero(t, done.value(t, "forward_requests_in_flight"))
		assert.Greater(t, done.value(t, "forward_concurrency_limit"), 8.0)
		assert.Zero(t, done.value(t, "forward_request_duration_seconds_bucket", `le="2.5"`))
		assert.EqualValues(t, 20, done.value(t, "forward_request_duration_seconds_bucket", `le="5"`))
	})
}

func TestMetricsShowRateLimitLoweredByRefusals(t *testing.T) {
	simulate(t, 20, 20, func(t *testing.T, s *harness) {
		get := s.scraper(s.forward("a", s.serve(&service{behavior: func(seenRequest) behavior { return behavior{status: 503} }})))
		assert.Zero(t, get().value(t, "forward_rate_limit"))
		time.Sleep(20 * time.Second)
		assert.EqualValues(t, 1, get().value(t, "forward_rate_limit"))
	})
}

func TestARateLimitIsShownOnlyWhileItHoldsRequestsBack(t *testing.T) {
	simulate(t, 0, manyKeys, func(t *testing.T, s *harness) {
		refusedOnce := func(v seenRequest) bool {
			return v.message%5 == 0 && len(s.requests(func(o seenRequest) bool { return o.message == v.message })) == 1
		}
		w := s.forward("first", s.serve(&service{behavior: refuses(http.StatusTooManyRequests, refusedOnce)}))
		for range 100 {
			s.produce(1)
			time.Sleep(100 * time.Millisecond)
			assert.Zero(t, w.RateLimit())
		}
	})
}

func TestMetricsReportSuspendedDeliveryWhileKafkaIsDown(t *testing.T) {
	simulate(t, 100, 4, func(t *testing.T, s *harness) {
		w := s.forward("a", s.serve(&service{behavior: takes(time.Second)}))
		get := s.scraper(w)
		s.await("a request", time.Minute, func() bool { return len(s.requests(all)) > 0 })
		defer s.disconnectFromKafka(w)()
		time.Sleep(2 * marshal.LeaseTTL)
		assert.EqualValues(t, 1, get().value(t, "problem", `kind="suspended"`))
	})
}

func TestStatusLabelHasBoundedCardinality(t *testing.T) {
	labels := map[string]bool{}
	for code := range 1000 { // net/http accepts any three digits
		labels[statusOf(code).String()] = true
	}
	assert.Less(t, len(labels), 80)
	for code, want := range map[int]string{0: "other", 6: "other", 199: "1xx", 200: "200", 299: "2xx", 418: "418", 499: "4xx", 599: "5xx", 600: "other"} {
		assert.Equal(t, want, statusOf(code).String())
	}
}

func TestDurationBucketsEndAboveTheTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration]float64{time.Microsecond: .001, 30 * time.Second: 60, 59 * time.Minute: 3600, 2 * time.Hour: 3600} {
		bounds := durationBuckets(timeout)
		assert.Equal(t, want, bounds[len(bounds)-1], timeout)
	}
}

func TestRequestMetricsDoNotAllocate(t *testing.T) {
	m := newRequestMetrics(time.Second)
	assert.Zero(t, testing.AllocsPerRun(1000, func() {
		m.start()
		m.end(statusOf(http.StatusTeapot), time.Millisecond)
	}))
}
