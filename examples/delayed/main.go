// Command delayed handles each message of the topic "orders" a fixed time after its timestamp.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kafka-marshal/marshal"
)

// consumeDelayed handles each message of "orders" once it is as old as delay.
func consumeDelayed(ctx context.Context, m *marshal.Marshaler, delay time.Duration, handle marshal.Handler) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	return c.Run(ctx, withDelay(delay, handle), marshal.RunOptions{
		Timeout:         30 * time.Second, // for one call; the delay does not count
		MaxOutage:       time.Hour,
		DeadLetterTopic: "orders.dlq",
	})
}

// withDelay postpones each message until delay has passed since its timestamp, and then calls next.
func withDelay(delay time.Duration, next marshal.Handler) marshal.Handler {
	return func(ctx context.Context, msg *marshal.Message) error {
		if wait := time.Until(msg.Timestamp.Add(delay)); wait > 0 {
			return marshal.Postpone(wait)
		}
		return next(ctx, msg)
	}
}

func main() {
	id := flag.String("id", "worker-1", "client ID, unique within the group")
	broker := flag.String("broker", "localhost:9092", "bootstrap broker")
	delay := flag.Duration("delay", 5*time.Second, "how old a message must be")
	flag.Parse()
	m, err := marshal.NewMarshaler(*id, "reminders", []string{*broker})
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	err = consumeDelayed(ctx, m, *delay, func(_ context.Context, msg *marshal.Message) error {
		log.Printf("%s is %v old", msg.Value, time.Since(msg.Timestamp)) // do your work here
		return nil
	})
	m.Terminate() // leaves the group; not deferred, because log.Fatal skips deferred calls
	if err != nil {
		log.Fatal(err)
	}
}
