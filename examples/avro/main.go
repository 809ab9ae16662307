// Command avro decodes the Avro messages of the topic "orders" with the schemas of a schema registry.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/kafka-marshal/marshal"
)

func main() {
	id := flag.String("id", "worker-1", "client ID, unique within the group")
	broker := flag.String("broker", "localhost:9092", "bootstrap broker")
	registry := flag.String("registry", "http://localhost:8081", "URL of the schema registry")
	flag.Parse()
	if err := run(*id, *broker, *registry); err != nil {
		log.Fatal(err)
	}
}

func run(id, broker, registryURL string) error {
	m, err := marshal.NewMarshaler(id, "billing", []string{broker})
	if err != nil {
		return err
	}
	defer m.Terminate()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	return consume(ctx, m, registryURL, func(_ context.Context, o order) error {
		log.Printf("saving order %d", o.ID) // write to your database here
		return nil
	})
}
