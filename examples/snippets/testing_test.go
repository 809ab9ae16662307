package snippets

import (
	"bytes"
	"context"
	"errors"
	"log"
	"testing"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// The unit tests that docs/testing.md quotes or names, with the handlers that they test.

// requireValue stands for your handler.
func requireValue(_ context.Context, msg *marshal.Message) error {
	if len(msg.Value) == 0 {
		return marshal.Permanent(errors.New("the order is empty"))
	}
	return nil
}

func TestAnEmptyOrderIsADeadLetter(t *testing.T) {
	const token = 1 // the fencing token; any positive number will do
	good := marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "orders", Value: []byte("tea")}, token)
	if err := requireValue(t.Context(), good); err != nil {
		t.Errorf("a good order: got error %v", err)
	}
	empty := marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "orders"}, token)
	if err := requireValue(t.Context(), empty); !marshal.IsPermanent(err) {
		t.Errorf("an empty order: got %v, want a permanent error", err)
	}
}

// requireValues stands for your batch handler.
func requireValues(_ context.Context, batch []*marshal.Message) error {
	failed := marshal.BatchErrors{}
	for _, msg := range batch {
		if len(msg.Value) == 0 {
			failed[msg] = marshal.Permanent(errors.New("the order is empty"))
		}
	}
	return failed.Err()
}

func TestOnlyTheEmptyOrderOfABatchFails(t *testing.T) {
	good := marshal.NewTestMessage(sarama.ConsumerMessage{Offset: 0, Value: []byte("tea")}, 1)
	empty := marshal.NewTestMessage(sarama.ConsumerMessage{Offset: 1}, 1)
	if err := requireValues(t.Context(), []*marshal.Message{good}); err != nil {
		t.Errorf("a good batch: got error %v", err)
	}

	err := requireValues(t.Context(), []*marshal.Message{good, empty})
	failed, ok := errors.AsType[marshal.BatchErrors](err)
	if !ok {
		t.Fatalf("got %v, want BatchErrors", err)
	}
	if failed[good] != nil || !marshal.IsPermanent(failed[empty]) {
		t.Errorf("got %v, want a permanent error for only the empty order", failed)
	}
}

// shout stands for your handler that writes to Kafka.
func shout(_ context.Context, msg *marshal.Message) error {
	return msg.Emit(marshal.Output{Topic: "labels", Key: msg.Key, Value: bytes.ToUpper(msg.Value)})
}

func TestAnOrderEmitsALabel(t *testing.T) {
	msg := marshal.NewTestMessage(sarama.ConsumerMessage{Key: []byte("order-7"), Value: []byte("tea")}, 1)
	if err := shout(t.Context(), msg); err != nil {
		t.Fatal(err)
	}
	outputs := msg.Emitted()
	if len(outputs) != 1 || outputs[0].Topic != "labels" || string(outputs[0].Value) != "TEA" {
		t.Errorf("got outputs %+v, want TEA in the topic labels", outputs)
	}
}

func TestAHandledOrderIsCommitted(t *testing.T) {
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1)) // stops when the test ends
	if _, err := broker.Produce("orders", 0, testutil.Text("tea")); err != nil {
		t.Fatal(err)
	}
	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs())
	if err != nil {
		t.Fatal(err)
	}
	defer m.Terminate()
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	handle := func(context.Context, *marshal.Message) error {
		stop() // Run returns once this call has finished and its message is committed
		return nil
	}
	if err := c.Run(ctx, handle, marshal.RunOptions{}); err != nil {
		t.Fatal(err)
	}
	if offset, _, err := broker.Committed("billing", "orders", 0); err != nil || offset != 1 {
		t.Errorf("got committed offset %d and error %v, want offset 1", offset, err)
	}
}

// saveOrders stands for your loop. It commits each message after it has saved it.
func saveOrders(ctx context.Context, c *marshal.Consumer, save func(*marshal.Message) error) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case msg, open := <-c.ConsumeChannel():
			if !open {
				return nil // another goroutine has called Terminate
			}
			if err := save(msg); err != nil {
				if msg.Context().Err() != nil {
					continue // the claim has ended, as in a handover or a seek, and that has cancelled the work
				}
				return err // the message is not committed, so the next owner gets it again
			}
			if err := c.Commit(msg); err != nil {
				log.Print(err) // the partition has moved, and its new owner gets the message again
			}
		}
	}
}

func TestOnlyASavedOrderIsCommitted(t *testing.T) {
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1))
	if _, err := broker.Produce("orders", 0, testutil.Text("tea"), testutil.Text("coffee")); err != nil {
		t.Fatal(err)
	}
	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs())
	if err != nil {
		t.Fatal(err)
	}
	defer m.Terminate()
	// By default, Terminate would wait 5 s for the message that the test leaves uncommitted.
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{DrainTimeout: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	errDown := errors.New("the database is down")
	save := func(msg *marshal.Message) error {
		if string(msg.Value) == "coffee" {
			return errDown
		}
		return nil
	}
	if err := saveOrders(ctx, c, save); !errors.Is(err, errDown) {
		t.Fatalf("got %v, want the error of the save", err)
	}

	if err := c.Flush(ctx); err != nil {
		t.Fatal(err)
	}
	// The committed offset is the next one to read, so 1 means that only the tea is committed.
	if offset, _, err := broker.Committed("billing", "orders", 0); err != nil || offset != 1 {
		t.Errorf("got committed offset %d and error %v, want offset 1", offset, err)
	}
}
