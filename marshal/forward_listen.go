package main

import (
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
)

// monitor answers the requests to the forwarder's -listen address.
//
// Until the forwarder has joined its group, it answers everything with 503. A startup probe waits for that. And
// Prometheus reports a forwarder that cannot reach Kafka as down, instead of as a target with nothing to alert on.
type monitor struct {
	routes atomic.Pointer[http.ServeMux]
}

// joined starts answering for a member. The probes do not depend on the service, because restarting the forwarder
// would not repair that.
func (m *monitor) joined(member *marshal.Marshaler, metrics http.Handler) {
	mux := http.NewServeMux()
	mux.Handle("/live", member.LivenessHandler())
	mux.Handle("/ready", member.ReadinessHandler())
	mux.Handle("/metrics", metrics)
	m.routes.Store(mux)
}

func (m *monitor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if mux := m.routes.Load(); mux != nil {
		mux.ServeHTTP(w, r)
		return
	}
	w.Header().Set("Cache-Control", "no-store")
	http.Error(w, "the forwarder is connecting to Kafka and joining its group", http.StatusServiceUnavailable)
}

// serve answers requests in the background until stop is called.
func (m *monitor) serve(listener net.Listener, log *logrus.Logger) (stop func()) {
	server := &http.Server{Handler: m, ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.WithError(err).Error("cannot serve the probes and the metrics")
		}
	}()
	return func() {
		server.Close()
		<-stopped
	}
}
