package marshal_test

import (
	"context"
	"fmt"
	"log"
	"sync"

	"github.com/kafka-marshal/marshal"
)

// This worker counts the messages of each partition in memory. It loads the count when it gets a
// partition, and saves it before the next owner starts. That is exact for clean handovers. To survive
// crashes too, the handler must also save the count together with the offset.
func ExampleClaimHooks() {
	broker := brokerWithOrders()
	defer broker.Close()

	var mu sync.Mutex
	saved := map[int32]int{0: 100} // stands for a database
	counts := map[int32]int{}
	hooks := &marshal.ClaimHooks{
		OnAssigned: func(_ context.Context, c *marshal.Claim) error {
			mu.Lock()
			defer mu.Unlock()
			counts[c.Partition] = saved[c.Partition]
			fmt.Println("loaded", counts[c.Partition])
			return nil
		},
		OnRevoked: func(_ context.Context, c *marshal.Claim) error {
			mu.Lock()
			defer mu.Unlock()
			saved[c.Partition] = counts[c.Partition] // a database would also check c.Token()
			delete(counts, c.Partition)
			fmt.Println("saved", saved[c.Partition])
			return nil
		},
		OnLost: func(c *marshal.Claim) {
			mu.Lock()
			defer mu.Unlock()
			delete(counts, c.Partition)
		},
	}
	m, consumer := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{Hooks: hooks})
	defer m.Terminate()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	err := consumer.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
		mu.Lock()
		defer mu.Unlock()
		if counts[msg.Partition]++; counts[msg.Partition] == 103 {
			stop()
		}
		return nil
	}, marshal.RunOptions{})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// loaded 100
	// saved 103
}

// invoiceBook stands for a database that numbers the invoices of each partition without gaps.
type invoiceBook struct {
	mu      sync.Mutex
	numbers map[int32]map[int64]int // by partition and offset
}

// number returns the invoice number of a message. Only the first call for an offset takes a new one. A
// database would do this in one transaction, and also check m.Token().
func (b *invoiceBook) number(m *marshal.Message) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.numbers[m.Partition] == nil {
		b.numbers[m.Partition] = map[int64]int{}
	}
	numbers := b.numbers[m.Partition]
	if numbers[m.Offset] == 0 {
		next := len(numbers) + 1
		numbers[m.Offset] = next
	}
	return numbers[m.Offset]
}

// This worker has state of its own and also emits. The two do not commit together, so OnAssigned must not
// skip to a stored offset. The store keeps each message's result instead. A message that is redelivered
// after a crash then changes nothing, and emits the same output.
func ExampleClaimHooks_exactlyOnce() {
	broker := brokerWithOrders()
	defer broker.Close()
	if err := broker.CreateTopic("invoices", 1, nil); err != nil {
		log.Fatal(err)
	}

	// An earlier owner stored two results, and crashed before their outputs were committed.
	book := &invoiceBook{numbers: map[int32]map[int64]int{0: {0: 1, 1: 2}}}

	m, consumer := consumeOrders(broker, "worker-2", marshal.ConsumerOptions{ExactlyOnce: true})
	defer m.Terminate()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	err := consumer.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
		invoice := fmt.Sprint("invoice ", book.number(msg))
		fmt.Println("offset", msg.Offset, "emits", invoice)
		if msg.Offset == 2 {
			stop()
		}
		return msg.Emit(marshal.Output{Topic: "invoices", Key: msg.Key, Value: []byte(invoice)})
	}, marshal.RunOptions{Order: marshal.OrderByPartition})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// offset 0 emits invoice 1
	// offset 1 emits invoice 2
	// offset 2 emits invoice 3
}
