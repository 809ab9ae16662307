package main

import (
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/kafka-marshal/marshal"
)

// serveProbes answers the probes until ctx ends. They do not depend on the service, because restarting the
// forwarder would not repair that.
func (w *forwardWorker) serveProbes(ctx context.Context, listener net.Listener, member *marshal.Marshaler) {
	mux := http.NewServeMux()
	mux.Handle("/live", member.LivenessHandler())
	mux.Handle("/ready", member.ReadinessHandler())
	server := &http.Server{Handler: mux, ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	w.log.WithField("address", listener.Addr().String()).Info("serving the probes /live and /ready")
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		w.log.WithError(err).Error("cannot serve the probes")
	}
}
