// Command migration replaces a sarama ConsumerGroup worker. It keeps the group ID, so it resumes at
// the group's committed offsets, and it keeps sarama's model of one goroutine per partition.
//
//	migration -id worker-1 -cutover 2026-03-01T09:00:00Z
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/kafka-marshal/marshal"
)

func main() {
	id := flag.String("id", "", "client ID, unique within the group (required)")
	broker := flag.String("broker", "localhost:9092", "bootstrap broker")
	var cutover time.Time
	flag.TextVar(&cutover, "cutover", cutover, "a `time` just before the old workers stop (required)")
	flag.Parse()
	if *id == "" || cutover.IsZero() {
		flag.Usage()
		os.Exit(2)
	}
	if err := run(*id, *broker, cutover); err != nil {
		log.Fatal(err)
	}
}

func run(id, broker string, cutover time.Time) error {
	m, err := marshal.NewMarshaler(id, "billing", []string{broker})
	if err != nil {
		return err
	}
	defer m.Terminate()

	// StartOffset applies to partitions that the old group never committed. StartEarliest would
	// read them from the start, and StartLatest would skip whatever was produced during the switch.
	options := marshal.ConsumerOptions{StartOffset: marshal.StartAt(cutover)}
	c, err := m.NewConsumer([]string{"orders"}, options)
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	var handlers sync.WaitGroup
	for claim, err := range c.Claims(ctx) {
		if err != nil {
			log.Print(err)
			continue
		}
		handlers.Go(func() { consumeClaim(ctx, claim) })
	}
	handlers.Wait()
	return nil
}

// consumeClaim replaces ConsumerGroupHandler.ConsumeClaim. It returns when the partition moves.
func consumeClaim(ctx context.Context, claim *marshal.Claim) {
	for msg, err := range claim.Messages(ctx) {
		if err != nil {
			log.Print(err)
			continue
		}
		log.Printf("partition %d offset %d: %s", msg.Partition, msg.Offset, msg.Value)
		// Unlike MarkMessage, Commit covers only this message, so call it for every one.
		if err := msg.Commit(); err != nil {
			log.Print(err)
		}
	}
}
