// Command invoice is the worker that writes the recovery fixtures. It consumes the topic "orders" with
// ExactlyOnce and MaxCrashes, and the value of a message says what the handler does with it.
//
//	invoice BROKER CLIENT
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/kafka-marshal/marshal"
)

func main() {
	m, err := marshal.NewMarshaler(os.Args[2], "billing", []string{os.Args[1]}, marshal.WithLease(5*time.Second, 0))
	if err != nil {
		log.Fatal(err)
	}
	consumer, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{ExactlyOnce: true, CommitInterval: 200 * time.Millisecond})
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(consumer.Run(context.Background(), handle, marshal.RunOptions{MaxCrashes: 2, DeadLetterTopic: "orders.dlq"}))
}

func handle(ctx context.Context, m *marshal.Message) error {
	switch string(m.Value) {
	case "crash":
		os.Exit(3)
	case "retry":
		return errors.New("the customer is locked")
	case "reject":
		if !marshal.IsReplay(ctx) {
			return marshal.Permanent(errors.New("invalid order"))
		}
	}
	return m.Emit(marshal.Output{Topic: "invoices", Value: fmt.Appendf(nil, "%d/%d", m.Partition, m.Offset)})
}
