package workers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/kafka-marshal/marshal"
)

// These values of Reading make a worker emit one output for each message, for the tests of exactly-once
// processing. Such a worker writes no delivery log, because the tests check its outputs.
//
// The output goes to the topic <topic>-out. It has the message's key, and the value
// "<partition> <offset> <value>". Poison is the key whose messages always fail.
const (
	runEmit      Reading = "run-emit"
	runBatchEmit Reading = "run-batch-emit"
)

const (
	emitConcurrency = 64
	emitFailsOneIn  = 64 // one in this many first attempts fails after it has emitted
)

func (m *Member) runEmitters() error {
	handle := func(ctx context.Context, msgs []*marshal.Message) error {
		for _, msg := range msgs {
			key := emitKey(msg)
			value := fmt.Appendf(nil, "%d %d %s", msg.Partition, msg.Offset, msg.Value)
			if err := msg.Emit(marshal.Output{Topic: msg.Topic + "-out", Key: key, Value: value}); err != nil {
				return err
			}
			if string(key) == m.Poison {
				return errInjected
			}
		}
		m.delivered.Add(int64(len(msgs)))
		m.work()
		if marshal.Attempt(ctx) == 1 && rand.N(emitFailsOneIn) == 0 {
			return errInjected
		}
		return nil
	}
	options := marshal.RunOptions{Concurrency: emitConcurrency, Key: emitKey}
	var err error
	if m.Read == runBatchEmit {
		err = m.Consumer.RunBatch(context.Background(), handle, marshal.BatchOptions{Size: batchSize, Wait: batchWait}, options)
	} else {
		err = m.Consumer.Run(context.Background(), func(ctx context.Context, msg *marshal.Message) error {
			return handle(ctx, []*marshal.Message{msg})
		}, options)
	}
	if errors.Is(err, marshal.ErrTerminated) {
		return nil
	}
	return err
}

// emitKey returns the key of a message, and makes one up if it has none.
func emitKey(msg *marshal.Message) []byte {
	if len(msg.Key) > 0 {
		return msg.Key
	}
	return fmt.Appendf(nil, "%d/%d", msg.Partition, keyOf(msg))
}
