package main

import (
	"testing"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

func newMessage(value string) *marshal.Message {
	const token = 1 // the fencing token; any positive number will do
	return marshal.NewTestMessage(sarama.ConsumerMessage{Value: []byte(value)}, token)
}

func TestFiveItemsFitInABox(t *testing.T) {
	if err := handle(t.Context(), newMessage(`{"id":4,"quantity":5}`)); err != nil {
		t.Errorf("got error %v", err)
	}
}

func TestInvalidJSONIsNotRetried(t *testing.T) {
	if err := handle(t.Context(), newMessage(`{`)); !marshal.IsPermanent(err) {
		t.Errorf("got %v, want a permanent error", err)
	}
}
