// Command channel prints its share of the topic "orders". It reads ConsumeChannel, commits each message,
// and logs the state of the group on a timer.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kafka-marshal/marshal"
)

func main() {
	id := flag.String("id", "worker-1", "client ID, unique within the group")
	broker := flag.String("broker", "localhost:9092", "bootstrap broker")
	interval := flag.Duration("state-interval", 10*time.Second, "how often to log the state of the group; 0 means never")
	flag.Parse()
	m, err := marshal.NewMarshaler(*id, "billing", []string{*broker})
	if err != nil {
		log.Fatal(err)
	}
	go func() { // not in the loop of consume, so that it also prints while process hangs
		for range time.Tick(*interval) {
			m.PrintState()
		}
	}()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	if err := consume(ctx, m, process); err != nil {
		log.Fatal(err)
	}
}

// consume processes and commits each message until ctx ends or process fails. It then leaves the group.
func consume(ctx context.Context, m *marshal.Marshaler, process func(*marshal.Message) error) error {
	defer m.Terminate() // waits for the handover, which is not over when the channel closes

	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { c.Terminate(true) }) // closes the channel and starts the handover

	for msg := range c.ConsumeChannel() {
		if err := process(msg); err != nil {
			if msg.Context().Err() != nil {
				continue // the claim has ended, as in a handover or a seek, and that has cancelled the work
			}
			m.PrintState()
			return err // the message is not committed, so the next owner gets it again
		}
		if err := c.Commit(msg); err != nil {
			log.Print(err) // the partition has moved, and its new owner gets the message again
		}
	}
	return nil
}

// process does the work. An error stops this worker, and the next owner of the partition tries again. So
// return one only if another attempt can succeed. Save a bad message somewhere else, and return nil.
func process(msg *marshal.Message) error {
	if _, err := fmt.Printf("partition %d offset %d: %s\n", msg.Partition, msg.Offset, msg.Value); err != nil {
		return fmt.Errorf("partition %d offset %d: %w", msg.Partition, msg.Offset, err)
	}
	return nil
}
