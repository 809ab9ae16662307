package marshal_test

import (
	"context"
	"fmt"
	"log"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

// This worker counts the messages of each partition in memory. It loads the count when it gets a
// partition, and saves it before the next owner starts. That is exact for clean handovers. To survive
// crashes too, the handler must also save the count and record which messages it covers, as
// examples/postgres/counter does. The highest offset is not enough: a replayed dead letter has a lower one.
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

// messageID identifies a message. It stays the same when the message is redelivered or replayed.
type messageID struct {
	topic     string
	partition int32
	offset    int64
	timestamp int64 // in Unix milliseconds; it tells messages at a reused offset apart
}

// invoiceBook stands for a database that numbers invoices without gaps.
type invoiceBook struct {
	mu      sync.Mutex
	numbers map[messageID]int
}

// handle emits a message's invoice. A redelivered or replayed message gets the number that it had before.
func (b *invoiceBook) handle(ctx context.Context, m *marshal.Message) error {
	number, err := b.number(ctx, m)
	if err != nil {
		return err
	}
	return m.Emit(marshal.Output{Topic: "invoices", Key: m.Key, Value: fmt.Append(nil, "invoice ", number)})
}

// number returns the number that is saved for a message, or else takes the next one and saves it. A
// database would do this in one transaction, and reject an m.Token() below the highest one of
// this group and partition.
func (b *invoiceBook) number(_ context.Context, m *marshal.Message) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	id := messageID{m.Topic, m.Partition, m.Offset, m.Timestamp.UnixMilli()}
	number, saved := b.numbers[id]
	if !saved {
		number = len(b.numbers) + 1
		b.numbers[id] = number
	}
	return number, nil
}

func TestAnOrderAtAReusedOffsetGetsItsOwnInvoiceNumber(t *testing.T) {
	book := &invoiceBook{numbers: map[messageID]int{}}
	for i, written := range []time.Time{time.UnixMilli(1000), time.UnixMilli(1001), {}} { // the last has no timestamp
		for range 2 { // the second delivery keeps its number
			msg := marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "orders", Timestamp: written}, 1)
			if number, err := book.number(t.Context(), msg); err != nil || number != i+1 {
				t.Errorf("the order of %v: got number %d and error %v, want number %d", written, number, err, i+1)
			}
		}
	}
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

	m, consumer := consumeOrders(broker, "worker-2", marshal.ConsumerOptions{ExactlyOnce: true})
	defer m.Terminate()
	id := func(offset int64) messageID {
		msg, err := m.Admin().Peek(context.Background(), "orders", 0, offset)
		if err != nil {
			log.Fatal(err)
		}
		return messageID{msg.Topic, msg.Partition, msg.Offset, msg.Timestamp.UnixMilli()}
	}

	// An earlier owner stored the results of offsets 0 and 2, and crashed before their outputs were committed.
	book := &invoiceBook{numbers: map[messageID]int{id(0): 1, id(2): 2}}

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	err := consumer.Run(ctx, func(ctx context.Context, msg *marshal.Message) error {
		if msg.Offset == 2 {
			defer stop() // the last message of this example
		}
		return book.handle(ctx, msg)
	}, marshal.RunOptions{Order: marshal.OrderByPartition})
	if err != nil {
		log.Fatal(err)
	}
	for offset := range int64(3) {
		fmt.Println("offset", offset, "has invoice", book.numbers[id(offset)])
	}
	fmt.Println(consumer.Stats().Emitted, "outputs")
	// Output:
	// offset 0 has invoice 1
	// offset 1 has invoice 3
	// offset 2 has invoice 2
	// 3 outputs
}

// fence is what a highest fencing token is kept for. Tokens compare only within one group.
type fence struct {
	group, topic string
	partition    int32
}

// ledger stands for a group's connection to a database.
type ledger struct {
	group   string
	highest map[fence]int64
}

// assigned is an OnAssigned hook. It fences the partition's earlier owners.
func (l *ledger) assigned(_ context.Context, c *marshal.Claim) error {
	key := fence{l.group, c.Topic, c.Partition}
	if c.Token() < l.highest[key] {
		return fmt.Errorf("token %d is stale", c.Token())
	}
	l.highest[key] = c.Token()
	return nil
}

func TestAssignedFencesEarlierOwnersOfItsGroup(t *testing.T) {
	l := &ledger{group: "billing", highest: map[fence]int64{{"billing-v2", "orders", 3}: 900}}
	claim := marshal.NewTestClaim("orders", 3, 100, 7) // partition 3, offset 100, token 7
	if err := l.assigned(t.Context(), claim); err != nil {
		t.Fatal(err)
	}
	if l.assigned(t.Context(), marshal.NewTestClaim("orders", 3, 100, 6)) == nil {
		t.Error("the hook accepted an older token")
	}
}

// A test calls a hook directly, with a claim that needs no broker.
func ExampleNewTestClaim() {
	ctx := context.Background()
	l := &ledger{group: "billing", highest: map[fence]int64{}}
	hooks := marshal.ClaimHooks{OnAssigned: l.assigned}

	claim := marshal.NewTestClaim("orders", 3, 100, 7)
	fmt.Println("new owner:", hooks.OnAssigned(ctx, claim))
	fmt.Println("former owner:", hooks.OnAssigned(ctx, marshal.NewTestClaim("orders", 3, 100, 6)))

	// Release ends the claim, and with it any work that a hook has tied to its context.
	fmt.Println("release:", claim.Release(ctx, -1))
	<-claim.Draining()
	fmt.Println(context.Cause(claim.Context()))
	// Output:
	// new owner: <nil>
	// former owner: token 6 is stale
	// release: <nil>
	// marshal: claim lost: released
}
