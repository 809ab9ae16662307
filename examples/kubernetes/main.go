// Command kubernetes is a worker with liveness and readiness probes, JSON logs through log/slog,
// and a graceful shutdown. deployment.yaml or statefulset.yaml deploys it. For metrics, see
// docs/monitoring.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/kafka-marshal/marshal"
)

func main() {
	brokers := flag.String("brokers", "localhost:9092", "comma-separated bootstrap brokers")
	listen := flag.String("listen", ":8080", "address of the probes")
	keep := flag.Bool("keep-partitions", false, "reserve the partitions for a restart under the same pod name; only for a StatefulSet")
	reclaim := flag.Bool("fast-reclaim", false, "after a crash, resume without waiting for the lease; only for a Deployment, and with a fixed -listen")
	flag.Parse()
	slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stderr, nil)))
	if err := run(strings.Split(*brokers, ","), *listen, *keep, *reclaim); err != nil {
		slog.Error("worker failed", "error", err)
		os.Exit(1)
	}
}

func run(brokers []string, listen string, keepPartitions, fastReclaim bool) error {
	if fastReclaim {
		if err := checkFastReclaim(listen, keepPartitions); err != nil {
			return err
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	// The port is also the lock that makes FastReclaim safe: only one process in the pod can listen
	// on it, even if that process is frozen. So open it before Dial, close it after Terminate, and
	// never set SO_REUSEPORT. The deferred call also keeps the garbage collector from closing it.
	listener, err := net.Listen("tcp", listen)
	if errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, syscall.Errno(10048)) { // the second is Windows' code
		return fmt.Errorf("not joining the group, because another worker may be running in this pod: %w", err)
	} else if err != nil {
		return err
	}
	defer listener.Close()

	// The host name is the pod name. A container that restarts keeps it. A Deployment's next pod
	// gets a new one, and a StatefulSet's next pod gets the same.
	pod, err := os.Hostname()
	if err != nil {
		return err
	}
	cluster, err := marshal.DialContext(ctx, pod, brokers, marshal.WithSlog(slog.Default()))
	if err != nil {
		return err
	}
	defer cluster.Terminate()
	m, err := cluster.NewMarshalerContext(ctx, pod, "billing")
	if err != nil {
		return err
	}
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout; terminationGracePeriodSeconds allows for it
		StallTimeout: time.Minute,      // a handler that ignores its Timeout fails the liveness probe
		FastReclaim:  fastReclaim,
	})
	if err != nil {
		return err
	}

	server := &http.Server{Handler: probes(m), ReadHeaderTimeout: 5 * time.Second}
	go func() { // until the listener is closed
		if err := server.Serve(keepOpen{listener}); !errors.Is(err, net.ErrClosed) {
			slog.Error("HTTP server failed", "error", err)
		}
	}()
	slog.Info("listening", "address", listener.Addr().String())

	return c.Run(ctx, handle, marshal.RunOptions{
		Concurrency:     256,
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		MaxCrashes:      3,
		DeadLetterTopic: "orders.dlq",
		// Reserved partitions stay unread until a pod of this name returns, or for RestartGrace. A
		// Deployment's next pod has another name, so its pods hand their partitions over.
		KeepPartitions: keepPartitions,
	})
}

// checkFastReclaim refuses the flags with which the port cannot keep out a second process that has
// the same client ID.
func checkFastReclaim(listen string, keepPartitions bool) error {
	address, err := net.ResolveTCPAddr("tcp", listen)
	switch {
	case err != nil:
		return fmt.Errorf("-listen: %w", err)
	case address.Port == 0:
		return fmt.Errorf("-fast-reclaim needs a fixed port as its lock, but -listen %q picks a free one", listen)
	case keepPartitions:
		return errors.New("-fast-reclaim and -keep-partitions cannot be combined: two pods of a StatefulSet can run under one name")
	}
	return nil
}

// keepOpen ignores Close, which http.Server calls when it stops serving.
type keepOpen struct{ net.Listener }

func (keepOpen) Close() error { return nil }

// probes returns the handler of the liveness and readiness probes.
func probes(m *marshal.Marshaler) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("/live", m.LivenessHandler())
	mux.Handle("/ready", m.ReadinessHandler())
	return mux
}

func handle(ctx context.Context, msg *marshal.Message) error {
	slog.InfoContext(ctx, "processed", "partition", msg.Partition, "offset", msg.Offset)
	return nil
}
