package marshalprom_test

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kafka-marshal/marshal"
	marshalprom "github.com/kafka-marshal/marshal/contrib/prometheus"
)

var consumer *marshal.Consumer

// serveMetrics adds a consumer's metrics to the default registry, and serves that on mux.
func serveMetrics(mux *http.ServeMux, c *marshal.Consumer) {
	prometheus.MustRegister(marshalprom.NewCollector(c))
	mux.Handle("/metrics", promhttp.Handler())
}

func ExampleNewCollector() {
	serveMetrics(http.DefaultServeMux, consumer)
}
