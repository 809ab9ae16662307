package forward

import (
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/collector"
)

// MetricsHandler returns the handler of /metrics, for the consumer that is passed to Run. It answers from memory,
// also after Run has returned.
func (f *Forwarder) MetricsHandler(consumer *marshal.Consumer) http.Handler {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		collector.New(consumer, collector.DefaultMaxPartitions),
	)
	prometheus.WrapRegistererWith(collector.Labels(consumer), registry).MustRegister(
		&f.requests.ended, f.requests.durations, f.requests.inFlight,
		gauge("marshal_forward_concurrency_limit", "Present limit on requests in flight.",
			func() float64 { return float64(f.ConcurrencyLimit()) }),
		gauge("marshal_forward_rate_limit", "Limit on requests per second while it holds some back, or the group's -rate if that is lower; 0 for none.",
			f.RateLimit),
	)
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
}

// requestMetrics records the requests, without a lock or an allocation.
type requestMetrics struct {
	ended     statusCounter
	durations prometheus.Histogram
	inFlight  prometheus.Gauge
}

func newRequestMetrics(timeout time.Duration) *requestMetrics {
	return &requestMetrics{
		ended: statusCounter{desc: prometheus.NewDesc("marshal_forward_requests_total",
			"Requests that have ended, by HTTP status code, or no_connection, broken, timeout or cancelled.", []string{"status"}, nil)},
		durations: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "marshal_forward_request_duration_seconds", Help: "Duration of the requests, including connecting and reading the response.",
			Buckets: durationBuckets(timeout),
		}),
		inFlight: prometheus.NewGauge(prometheus.GaugeOpts{Name: "marshal_forward_requests_in_flight", Help: "Requests that have not ended."}),
	}
}

func (m *requestMetrics) start() { m.inFlight.Inc() }

func (m *requestMetrics) end(s status, took time.Duration) {
	m.ended.counts[s].Add(1)
	m.durations.Observe(took.Seconds())
	m.inFlight.Dec()
}

// durationBuckets returns bounds in seconds, up to the first above the timeout, which a request that times out
// slightly exceeds. They come from one list, so that the buckets of forwarders with different timeouts match.
func durationBuckets(timeout time.Duration) []float64 {
	bounds := []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600}
	if last := slices.IndexFunc(bounds, func(b float64) bool { return b > timeout.Seconds() }); last >= 0 {
		return bounds[:last+1]
	}
	return bounds
}

// statusCounter counts by status. Unlike a CounterVec, it looks no label up when it counts.
type statusCounter struct {
	desc   *prometheus.Desc
	counts [statusLimit]atomic.Int64
}

// Describe implements prometheus.Collector.
func (c *statusCounter) Describe(out chan<- *prometheus.Desc) { out <- c.desc }

// Collect implements prometheus.Collector.
func (c *statusCounter) Collect(out chan<- prometheus.Metric) {
	for s := range statusLimit {
		if n := c.counts[s].Load(); n > 0 || slices.Contains(usualStatuses, s) {
			out <- prometheus.MustNewConstMetric(c.desc, prometheus.CounterValue, float64(n), s.String())
		}
	}
}
