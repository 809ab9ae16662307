package marshal_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// Run commits a message when its handler returns nil, and retries it otherwise.
func ExampleConsumer_Run() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	ctx, stop := context.WithCancel(context.Background()) // usually signal.NotifyContext
	defer stop()
	err := c.Run(ctx, func(ctx context.Context, msg *marshal.Message) error {
		fmt.Printf("%s, attempt %d\n", msg.Value, marshal.Attempt(ctx))
		if string(msg.Value) == "two" && marshal.Attempt(ctx) == 1 {
			return errors.New("the database is busy")
		}
		if string(msg.Value) == "three" {
			stop()
		}
		return nil
	}, marshal.RunOptions{Order: marshal.OrderByPartition})
	if err != nil {
		log.Print(err)
	}
	// Output:
	// one, attempt 1
	// two, attempt 1
	// two, attempt 2
	// three, attempt 1
}

// A permanent error makes a dead letter, and any other is retried. Set DeadLetterTopic instead of
// OnDeadLetter to write such messages to Kafka.
func ExampleConsumer_Run_deadLetters() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	err := c.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
		if string(msg.Value) == "two" {
			return marshal.Permanent(errors.New("malformed order"))
		}
		return nil
	}, marshal.RunOptions{
		OnDeadLetter: func(_ context.Context, msg *marshal.Message, cause error) error {
			fmt.Printf("offset %d: %v\n", msg.Offset, cause)
			stop()
			return nil
		},
	})
	if err != nil {
		log.Print(err)
	}
	// Output: offset 1: malformed order
}

// KeepPartitions reserves the partitions for the next process with the same client ID, so a restart
// moves nothing and repeats nothing. Use it only if client IDs survive a restart: otherwise the
// partitions stay unread for RestartGrace.
func ExampleConsumer_Run_restart() {
	broker := brokerWithOrders()
	defer broker.Close()
	for process := range 2 {
		m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
		ctx, sigterm := context.WithCancel(context.Background())
		err := c.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
			sigterm() // a running handler still finishes
			fmt.Printf("process %d: %s\n", process, msg.Value)
			return nil
		}, marshal.RunOptions{Concurrency: 1, KeepPartitions: true})
		if err != nil {
			log.Print(err)
		}
		m.Terminate()
	}
	// Output:
	// process 0: one
	// process 1: two
}

// A handler is a plain function, so its tests need no broker.
func ExampleNewTestMessage() {
	var highest int64 // a store keeps one for each group and partition
	handle := func(_ context.Context, msg *marshal.Message) error {
		if msg.Token() < highest {
			return errors.New("fenced")
		}
		highest = msg.Token()
		return nil
	}

	order := sarama.ConsumerMessage{Topic: "orders", Value: []byte("one")}
	fmt.Println(handle(context.Background(), marshal.NewTestMessage(order, 8)))
	fmt.Println(handle(context.Background(), marshal.NewTestMessage(order, 7)))
	// Output:
	// <nil>
	// fenced
}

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

// remind handles each message ten minutes after its timestamp.
func remind(_ context.Context, msg *marshal.Message) error {
	if wait := time.Until(msg.Timestamp.Add(10 * time.Minute)); wait > 0 {
		return marshal.Postpone(wait)
	}
	fmt.Printf("reminding %s\n", msg.Key)
	return nil
}

// The handler computes the delay from the message, so it is also right after a restart or a handover.
func ExamplePostpone() {
	for _, age := range []time.Duration{4 * time.Minute, 11 * time.Minute} {
		msg := marshal.NewTestMessage(sarama.ConsumerMessage{Key: []byte("ann"), Timestamp: time.Now().Add(-age)}, 1)
		if wait, ok := marshal.IsPostponed(remind(context.Background(), msg)); ok {
			fmt.Println("due in", wait.Round(time.Minute))
		}
	}
	// Output:
	// due in 6m0s
	// reminding ann
}

// A handler that emits is an ordinary function, so a test needs no broker.
func ExampleMessage_Emit() {
	handle := func(_ context.Context, msg *marshal.Message) error {
		return msg.Emit(marshal.Output{Topic: "invoices", Key: msg.Key, Value: bytes.ToUpper(msg.Value)})
	}

	msg := marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "orders", Key: []byte("ann"), Value: []byte("tea")}, 1)
	if err := handle(context.Background(), msg); err != nil {
		log.Fatal(err)
	}
	for _, out := range msg.Emitted() {
		fmt.Printf("%s: %s=%s\n", out.Topic, out.Key, out.Value)
	}
	// Output:
	// invoices: ann=TEA
}

// newProducer returns a producer that connects and compresses like the workers that use shared. The caller
// must close it.
func newProducer(brokers []string, shared *sarama.Config) (sarama.SyncProducer, error) {
	config := *shared // a copy, so that Marshal's stays as it is

	// Emit's default. If you set RunOptions.Partitioner, use the same one here.
	config.Producer.Partitioner = sarama.NewMurmur2Partitioner

	// Wait for all in-sync replicas, and let no retry repeat or reorder a message.
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Net.MaxOpenRequests = 1

	config.Producer.Return.Successes = true
	config.Producer.Return.Errors = true
	return sarama.NewSyncProducer(brokers, &config)
}

func TestSaramaProducerPartitionsKeysLikeEmit(t *testing.T) {
	const keys = 200
	broker := testutil.NewCluster(t, testutil.WithTopic("own", 7), testutil.WithTopic("emitted", 7))
	shared := broker.Config("app")
	shared.Producer.Compression = sarama.CompressionZSTD
	producer, err := newProducer(broker.Addrs(), shared)
	require.NoError(t, err)
	defer producer.Close()
	assert.False(t, shared.Producer.Idempotent, "the shared configuration was changed")

	want := map[string]int32{}
	for i := range keys {
		key := fmt.Sprint("key-", i)
		want[key], _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: "own", Key: sarama.StringEncoder(key)})
		require.NoError(t, err)
	}

	m, err := marshal.NewMarshaler("a", "g", broker.Addrs(), marshal.WithSaramaConfig(shared))
	require.NoError(t, err)
	defer m.Terminate()
	consumer, err := m.NewConsumer([]string{"own", "emitted"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	got := map[string]int32{}
	require.NoError(t, consumer.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
		if msg.Topic == "own" {
			return msg.Emit(marshal.Output{Topic: "emitted", Key: msg.Key})
		}
		if got[string(msg.Key)] = msg.Partition; len(got) == keys {
			cancel()
		}
		return nil
	}, marshal.RunOptions{Concurrency: 1}))
	assert.Equal(t, want, got)
}
