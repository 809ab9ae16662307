// Command invoices writes exactly one invoice to the topic "invoices" for each message in "orders".
//
// To try it, start "marshal dev" and one or more copies of this program with different values of -id.
// "marshal peek -topic invoices -partition 0 -offset 0" shows an invoice.
package main

import (
	"context"
	"encoding/json"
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
	flag.Parse()
	if err := run(*id, *broker); err != nil {
		log.Fatal(err)
	}
}

func run(id, broker string) error {
	m, err := marshal.NewMarshaler(id, "invoicing", []string{broker})
	if err != nil {
		return err
	}
	defer m.Terminate()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	return consume(ctx, m)
}

// consume writes an invoice for each order until ctx ends.
func consume(ctx context.Context, m *marshal.Marshaler) error {
	// Without ExactlyOnce, a crash could repeat invoices. With it, their readers need read_committed.
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{ExactlyOnce: true})
	if err != nil {
		return err
	}
	return c.Run(ctx, handle, marshal.RunOptions{Concurrency: 256, DeadLetterTopic: "orders.dlq"})
}

type order struct {
	ID       int64 `json:"id"`
	Quantity int64 `json:"quantity"`
}

type invoice struct {
	Order int64 `json:"order"`
	Cents int64 `json:"cents"`
}

const centsEach = 1250

// handle turns an order into an invoice. It may run again for an order, but only one invoice is committed.
func handle(_ context.Context, msg *marshal.Message) error {
	var o order
	if err := json.Unmarshal(msg.Value, &o); err != nil {
		return marshal.Permanent(err)
	}
	value, err := json.Marshal(invoice{Order: o.ID, Cents: o.Quantity * centsEach})
	if err != nil {
		return err
	}
	log.Printf("invoice %s", value)
	return msg.Emit(marshal.Output{Topic: "invoices", Key: msg.Key, Value: value})
}
