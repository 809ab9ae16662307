package main

import (
	"context"
	"log"

	"github.com/kafka-marshal/marshal"
)

func handle(_ context.Context, msg *marshal.Message) error {
	log.Printf("partition %d offset %d: %s", msg.Partition, msg.Offset, msg.Value)
	return nil
}
