// Command jsonworker decodes the JSON messages of the topic "orders", and saves them.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kafka-marshal/marshal"
)

type order struct {
	ID       int64 `json:"id"`
	Quantity int64 `json:"quantity"`
}

// newHandler returns a handler that decodes an order and passes it to save.
func newHandler(save func(context.Context, order) error) marshal.Handler {
	return func(ctx context.Context, msg *marshal.Message) error {
		var o order
		if err := json.Unmarshal(msg.Value, &o); err != nil {
			return marshal.Permanent(fmt.Errorf("invalid JSON: %w", err)) // no retry can fix it
		}
		if o.Quantity < 1 { // a missing field decodes as zero
			return marshal.Permanent(fmt.Errorf("order %d has no items", o.ID))
		}
		return save(ctx, o) // an error is retried until the store works again
	}
}

// consume handles the topic "orders" until ctx ends.
func consume(ctx context.Context, m *marshal.Marshaler, save func(context.Context, order) error) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	return c.Run(ctx, newHandler(save), marshal.RunOptions{
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		DeadLetterTopic: "orders.dlq",
	})
}

func main() {
	id := flag.String("id", "worker-1", "client ID, unique within the group")
	broker := flag.String("broker", "localhost:9092", "bootstrap broker")
	flag.Parse()
	m, err := marshal.NewMarshaler(*id, "billing", []string{*broker})
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	err = consume(ctx, m, func(_ context.Context, o order) error {
		log.Printf("saving order %d", o.ID) // write to your database here
		return nil
	})
	m.Terminate() // leaves the group; not deferred, because log.Fatal skips deferred calls
	if err != nil {
		log.Fatal(err)
	}
}
