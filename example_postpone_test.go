package marshal_test

import (
	"context"
	"fmt"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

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
