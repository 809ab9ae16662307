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
	id := flag.String("id", "a", "client ID, unique within the group")
	flag.Parse()
	if err := run(*id); err != nil {
		log.Fatal(err)
	}
}

func run(id string) error {
	m, err := marshal.NewMarshaler(id, "packing", []string{"localhost:9092"})
	if err != nil {
		return err
	}
	defer m.Terminate() // leaves the group

	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return c.Run(ctx, handle, marshal.RunOptions{})
}
