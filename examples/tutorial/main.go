// Command tutorial is the worker that docs/tutorial.md builds. testdata has its earlier versions.
package main

import (
	"context"
	"flag"
	"log"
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
	id := flag.String("id", "", "client ID, unique within the group (required)")
	brokers := flag.String("brokers", "localhost:9092", "bootstrap brokers, separated by commas")
	listen := flag.String("listen", "localhost:0", "address of the probes; port 0 picks a free one")
	flag.Parse()
	if err := run(*id, strings.Split(*brokers, ","), *listen); err != nil {
		log.Fatal(err)
	}
}

func run(id string, brokers []string, listen string) error {
	m, err := marshal.NewMarshaler(id, "packing", brokers)
	if err != nil {
		return err
	}
	defer m.Terminate() // leaves the group

	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
		StallTimeout: time.Minute,      // a handler that hangs for this long fails the liveness probe
	})
	if err != nil {
		return err
	}

	listener, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	probes := http.NewServeMux()
	probes.Handle("/live", m.LivenessHandler())
	probes.Handle("/ready", m.ReadinessHandler())
	server := &http.Server{Handler: probes, ReadHeaderTimeout: 5 * time.Second}
	defer server.Close()
	go server.Serve(listener)
	log.Printf("probes at http://%s/live and /ready", listener.Addr())

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	return c.Run(ctx, handle, marshal.RunOptions{
		Concurrency:     256,
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		MaxCrashes:      3,
		DeadLetterTopic: "orders.dlq",
	})
}
