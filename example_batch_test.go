package marshal_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

// The database rejects a whole statement for one bad row, so RunBatch splits the batch to find that row.
// A handler that knows which rows failed reports them with BatchErrors instead.
func ExampleConsumer_RunBatch() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	ctx, stop := context.WithCancel(context.Background()) // usually signal.NotifyContext
	defer stop()
	insert := func(ctx context.Context, ms []*marshal.Message) error {
		var rows []string
		for _, msg := range ms {
			if string(msg.Value) == "three" {
				return marshal.Permanent(errors.New("a row violates a constraint"))
			}
			rows = append(rows, string(msg.Value))
		}
		fmt.Println("inserted", rows)
		return nil
	}
	err := c.RunBatch(ctx, insert, marshal.BatchOptions{Size: 3, Wait: time.Minute}, marshal.RunOptions{
		Order: marshal.OrderByPartition,
		OnDeadLetter: func(_ context.Context, msg *marshal.Message, cause error) error {
			fmt.Printf("dead letter %s: %v\n", msg.Value, cause)
			stop()
			return nil
		},
	})
	if err != nil {
		log.Print(err)
	}
	// Output:
	// inserted [one]
	// inserted [two]
	// dead letter three: a row violates a constraint
}

// Err is nil when no message has failed, so middleware can wrap the handler's result like any other.
func ExampleBatchErrors_Err() {
	store := func(_ context.Context, ms []*marshal.Message) error {
		failed := marshal.BatchErrors{}
		for _, msg := range ms {
			if len(msg.Value) == 0 {
				failed[msg] = marshal.Permanent(errors.New("the order is empty"))
			}
		}
		return failed.Err()
	}
	withContext := func(ctx context.Context, ms []*marshal.Message) error {
		if err := store(ctx, ms); err != nil {
			return fmt.Errorf("storing orders: %w", err)
		}
		return nil
	}

	good := marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "orders", Offset: 0, Value: []byte("tea")}, 1)
	bad := marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "orders", Offset: 1}, 1)
	fmt.Println(withContext(context.Background(), []*marshal.Message{good}))
	fmt.Println(withContext(context.Background(), []*marshal.Message{good, bad}))
	// Output:
	// <nil>
	// storing orders: 1 message of the batch failed: orders/0 offset 1: the order is empty
}
