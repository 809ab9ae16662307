package snippets

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kafka-marshal/marshal"
)

// work passes each message of the topic "orders" to handle until ctx ends.
func work(ctx context.Context, clientID string, brokers []string, handle marshal.Handler) error {
	m, err := marshal.NewMarshaler(clientID, "billing", brokers)
	if err != nil {
		return err
	}
	defer m.Terminate() // leaves the group

	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		return err
	}
	return c.Run(ctx, handle, marshal.RunOptions{}) // nil commits a message; an error retries it
}

// runOrders calls handle for each message of "orders" until ctx ends.
func runOrders(ctx context.Context, m *marshal.Marshaler, handle marshal.Handler) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // how long a handover waits for running handlers
	})
	if err != nil {
		return err
	}
	return c.Run(ctx, handle, marshal.RunOptions{
		Concurrency:     256,              // the most handlers that run at once
		Timeout:         30 * time.Second, // for one call; keep it below DrainTimeout
		MaxOutage:       time.Hour,        // retry gently while nearly all messages fail
		MaxCrashes:      3,                // a message that kills the process is a dead letter
		DeadLetterTopic: "orders.dlq",     // create this topic first, with retention.ms=-1
	})
}

// readOrders processes one message at a time, until ctx ends or process fails.
func readOrders(ctx context.Context, m *marshal.Marshaler, process func(*marshal.Message) error) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		return err
	}
	defer c.Terminate(true) // hands the partitions over

	for msg, err := range c.Messages(ctx) {
		if err != nil {
			log.Print(err) // one partition cannot be read; the others continue
			continue
		}
		if err := process(msg); err != nil {
			if msg.Context().Err() != nil {
				continue // the claim has ended, as in a handover or a seek, and that has cancelled the work
			}
			return err // the message is not committed, so the next owner gets it again
		}
		if err := msg.Commit(); err != nil {
			log.Print(err) // the partition has moved, and its new owner gets the message again
		}
	}
	return nil
}

// withTimeout returns a process function for these loops. Its work ends with the message's claim, or after 30 s.
func withTimeout(work func(context.Context, *marshal.Message) error) func(*marshal.Message) error {
	return func(msg *marshal.Message) error {
		ctx, cancel := context.WithTimeout(msg.Context(), 30*time.Second)
		defer cancel()
		return work(ctx, msg)
	}
}

// logPanics returns a process function that logs its message's offset if process panics. The panic goes on.
func logPanics(process func(*marshal.Message) error) func(*marshal.Message) error {
	return func(msg *marshal.Message) error {
		defer func() {
			if r := recover(); r != nil {
				log.Printf("panic at -topic %s -partition %d -offset %d", msg.Topic, msg.Partition, msg.Offset)
				panic(r)
			}
		}()
		return process(msg)
	}
}

// fetchOrders processes one message at a time, until ctx ends or process fails.
func fetchOrders(ctx context.Context, m *marshal.Marshaler, process func(*marshal.Message) error) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{CommitInterval: time.Second})
	if err != nil {
		return err
	}
	defer c.Terminate(true) // writes the last commits, and hands the partitions over

	for {
		msg, err := c.FetchMessage(ctx)
		if _, ok := errors.AsType[*marshal.PartitionError](err); ok {
			log.Print(err) // one partition cannot be read; the others continue
			continue
		}
		if err != nil {
			return nil // ctx has ended, or another goroutine has called Terminate
		}
		if err := process(msg); err != nil {
			if msg.Context().Err() != nil {
				continue // the claim has ended, as in a handover or a seek, and that has cancelled the work
			}
			return err // the message is not committed, so the next owner gets it again
		}
		if err := msg.Commit(); err != nil { // does not wait for Kafka
			log.Print(err) // the partition has moved, and its new owner gets the message again
		}
	}
}

// readInPool processes messages on several goroutines, until ctx ends or process fails.
func readInPool(ctx context.Context, m *marshal.Marshaler, readers int, process func(*marshal.Message) error) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		return err
	}
	defer c.Terminate(true) // hands the partitions over, after the readers have returned

	messages := c.ConsumeChannel()
	pool, ctx := errgroup.WithContext(ctx) // from golang.org/x/sync/errgroup
	for range readers {
		pool.Go(func() error {
			for {
				select {
				case <-ctx.Done():
					return nil
				case msg, open := <-messages:
					if !open {
						return nil // another goroutine has called Terminate
					}
					if err := process(msg); err != nil {
						if msg.Context().Err() != nil {
							continue // the claim has ended, as in a handover or a seek, and that has cancelled the work
						}
						return err // stops the other readers; the next owner gets the message again
					}
					if err := c.Commit(msg); err != nil {
						log.Print(err) // the partition has moved, and its new owner gets the message again
					}
				}
			}
		})
	}
	return pool.Wait()
}

// printPartition writes the values of one partition to w, from its first message until ctx ends.
func printPartition(ctx context.Context, w io.Writer, brokers []string, topic string, partition int) error {
	r, err := marshal.NewReaderContext(ctx, marshal.ReaderConfig{Brokers: brokers, Topic: topic, Partition: partition})
	if err != nil {
		return err
	}
	defer r.Close()

	for msg, err := range r.Messages(ctx) {
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(w, "%d: %q\n", msg.Offset, msg.Value); err != nil {
			return err
		}
	}
	return nil
}
