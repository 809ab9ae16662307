package marshal

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/run"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/run/transaction"
)

// Output is a record for [Message.Emit].
type Output struct {
	// Topic must exist, because Marshal does not create it. The worker needs the Write ACL on it.
	Topic string
	// Key selects the partition, as in Java's producer, unless [RunOptions.Partitioner] is set. Outputs
	// with a nil key are spread over the partitions, so they have no order, even if they come from one message. A
	// nil Value is a tombstone.
	Key, Value []byte
	Headers    []*sarama.RecordHeader
	// Timestamp is the record's time, to the millisecond and not before 1970. Retention counts from it, and a
	// topic with message.timestamp.type=LogAppendTime replaces it. The zero value means the time of sending.
	//
	// A broker also uses it to tell how long a producer has been idle. A time older than its
	// producer.id.expiration.ms, a day by default, can make it forget the producer. Without
	// [ConsumerOptions.ExactlyOnce], an output that is sent again after a lost response can then be written twice.
	// Before Kafka 3.4, the setting is transactional.id.expiration.ms, seven days by default. To backfill old
	// events safely, use ExactlyOnce, put the event time in a header, or raise that setting.
	Timestamp time.Time
}

// Emit adds outputs to a message of [Consumer.Run] or [Consumer.RunBatch]. It keeps a copy, does no I/O
// and is safe for concurrent use. A [Handler], a [BatchHandler] or OnDeadLetter may call it.
//
// The outputs are written once the call has succeeded for this message. After a failure they are
// dropped, and the next attempt starts with none. Returning nil lets the next message of the key start,
// but the message is committed only when Kafka has acknowledged its outputs (acks=all). Until then they
// count towards MaxBufferedBytes, and a handover or shutdown waits for them for up to DrainTimeout.
// It does not wait for outputs that Kafka has refused; their messages are redelivered.
// The outputs of a call that is still running do not count yet, and have no limit.
//
// In each output partition, the outputs of one input key are in the order of their messages and of the
// Emit calls. Writes are idempotent, so a lost response does not repeat an output. A message that is
// redelivered, as after a crash, repeats its outputs unless [ConsumerOptions.ExactlyOnce] is set.
//
// A failed write is retried without calling the handler again. It never makes the message a dead
// letter, and holds back only the outputs of its input key. If it lasts, as with a missing topic or ACL
// or an output that is too large, it shows in Healthy, the log and [Admin.Why]. Remove the cause, or use
// [Admin.Skip] to drop the message's unwritten outputs.
//
// Emit returns an error, and adds nothing, if a topic name is invalid, a header is nil, a timestamp is
// before 1970, the call has returned, or the message was read in another way. A copy or Clone of the
// message shares its outputs.
// In a unit test, Emit works on a [NewTestMessage] or a Message literal; see [Message.Emitted].
func (m *Message) Emit(outputs ...Output) error {
	call, index := m.emitter()
	if call == nil {
		return errors.New("marshal: Emit works only in a handler of Run or RunBatch")
	}
	converted := make([]output.Output, 0, 2) // on the stack
	for i := range outputs {
		converted = append(converted, output.Output(outputs[i]))
	}
	return call.Emit(index, converted, checkTopicName)
}

// Emitted returns a copy of what [Message.Emit] has added. Use it to test a handler without a broker.
// Under Run it covers the current attempt, and returns nil once the handler has returned.
func (m *Message) Emitted() (outputs []Output) {
	if call, index := m.emitter(); call != nil {
		for _, o := range call.Emitted(index) {
			outputs = append(outputs, Output(o))
		}
	}
	return outputs
}

var (
	// readerCall marks the messages of a Reader, which would otherwise look like literals.
	readerCall = new(run.Call)
	// literalCalls guards the call of a Message literal, which is made on first use.
	literalCalls sync.Mutex
)

// emitter returns the call that keeps the outputs of m, or nil, and the index of m in that call.
func (m *Message) emitter() (call *run.Call, index int) {
	switch {
	case m == nil:
		return nil, 0
	case m.from != nil:
		return m.call, int(noCommit - m.offset)
	}
	literalCalls.Lock()
	defer literalCalls.Unlock()
	switch m.call {
	case readerCall:
		return nil, 0
	case nil:
		m.call = run.NewCall()
	}
	return m.call, 0
}

// joinCall makes m the message with the given index in a call.
func joinCall(m *Message, call *run.Call, index int) {
	m.call, m.offset = call, noCommit-int64(index)
}

// The rest of this file connects ConsumerOptions.ExactlyOnce to package transaction, which commits the transactions.

// useTransactions checks the brokers, and adds a new consumer to its Marshaler's transactions.
func (c *Consumer) useTransactions(ctx context.Context) error {
	m, client := c.m, c.m.cluster.client
	warning, err := client.CheckTransactions(ctx)
	if warning != nil {
		c.reporter().Log(logrus.WarnLevel, "ConsumerOptions.ExactlyOnce: "+warning.Error())
	}
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	switch {
	case m.Terminated(): // checked under the lock, so that Close misses no goroutine
		return ErrTerminated
	case err != nil:
		return fmt.Errorf("marshal: ConsumerOptions.ExactlyOnce: %w", err)
	case m.transactions == nil:
		m.transactions = transaction.New(transaction.Config{
			Group: m.groupID, Member: (*memberGroup)(m), Client: client,
			NewProducer: func(id string) transaction.Producer { return client.NewTransactor(id) },
		})
		m.background(m.transactions.Run)
	}
	c.transactions = m.transactions.NewSource(c.reporter(), c.topicSet.Subscribes)
	c.dispatcher.replaced, c.dispatcher.reserved = true, true
	return nil
}

// Await implements transaction.Member.
func (g *memberGroup) Await(ctx context.Context, done func(transaction.View) (bool, error)) error {
	m := (*Marshaler)(g)
	return m.flushUntil(ctx, func() (bool, error) {
		if m.member == nil || !m.group.Live() {
			return false, errJoining
		}
		return done(transaction.View{Log: m.group.Log(), Instance: m.instance, Seq: m.member.Seq()})
	})
}
