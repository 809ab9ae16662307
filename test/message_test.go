package test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests cover the messages and batches that an application receives.

func TestMessageCloneSharesNoMemoryAndCommitsTheOriginal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		_, err := b.Produce("t", 0, testutil.Message{Key: []byte("key"), Value: []byte("value"), Headers: []kmsg.Header{{Key: "h", Value: []byte("x")}}})
		require.NoError(t, err)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		clone := msg.Clone()
		assert.Equal(t, msg, clone)
		msg.Key[0], msg.Value[0], msg.Headers[0].Key[0], msg.Headers[0].Value[0] = '-', '-', '-', '-'
		msg.Headers[0] = nil
		assert.Equal(t, "key", string(clone.Key))
		assert.Equal(t, "value", string(clone.Value))
		assert.Equal(t, "h", string(clone.Headers[0].Key))
		assert.Equal(t, "x", string(clone.Headers[0].Value))
		require.NoError(t, c.CommitMessages(within(t, patience), clone))
		at, _ := c.Position("t", 0)
		assert.EqualValues(t, 1, at)

		empty := (&marshal.Message{}).Clone()
		assert.Nil(t, empty.Key, "nil stays nil")
		assert.Nil(t, empty.Value)
		assert.Nil(t, empty.Headers)
	})
}

func TestBatchAccessorsMatchItsMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 10)
		b.ProduceNumbered("u", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t", "u")
		seen := map[string]bool{}
		for batch, err := range c.Batches(within(t, patience)) {
			require.NoError(t, err)
			for i := range batch.Messages {
				m := &batch.Messages[i]
				assert.Equal(t, m.Topic, batch.Topic())
				assert.Equal(t, m.Partition, batch.Partition())
				assert.Equal(t, m.Token(), batch.Token())
				assert.Same(t, m.Context(), batch.Context())
			}
			require.NoError(t, batch.Messages[3].Commit(), "one message can be committed before its batch")
			require.NoError(t, batch.Commit())
			at, _ := c.Position(batch.Topic(), batch.Partition())
			assert.EqualValues(t, 10, at)
			if seen[partitionName(&batch.Messages[0])] = true; len(seen) == 8 {
				break
			}
		}
		var mine marshal.Batch
		assert.ErrorIs(t, mine.Commit(), marshal.ErrNotHandedOut)
		mine.Messages = make([]marshal.Message, 2)
		assert.ErrorIs(t, mine.Commit(), marshal.ErrNotHandedOut)
		assert.Zero(t, mine.Token())
	})
}

func partitionName(m *marshal.Message) string { return m.Topic + "/" + string(rune('0'+m.Partition)) }

func TestReadMessageCommitsDurablyBeforeReturning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		for want := range int64(3) {
			msg, err := c.ReadMessage(within(t, patience))
			require.NoError(t, err)
			require.Equal(t, want, msg.Offset)
			require.Equal(t, want+1, m.GetPartitionClaim("t", 0).LastOffset, "the commit must have been read back from the coordination topic")
		}
		b.Crash(m)
		assert.Error(t, m.Close(within(t, 100*time.Millisecond)))
		msg, err := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 3, msg.Offset, "delivery must be at most once")
	})
}

func TestReadMessageReturnsTheMessageWithACommitError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a", marshal.WithLease(10*time.Second, 0)), marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		first, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		second, err := c.ReadMessage(within(t, patience))
		require.ErrorIs(t, err, marshal.ErrCommitPending, "the first message is still uncommitted")
		assert.EqualValues(t, 1, second.Offset)
		require.NoError(t, first.Commit())
		require.NoError(t, c.Flush(within(t, patience)))
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		third, err := c.ReadMessage(within(t, 100*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.EqualValues(t, 2, third.Offset)
		f.Remove()
		require.NoError(t, c.Flush(within(t, patience)), "the unconfirmed commit must be retried")
		at, _ := c.Position("t", 0)
		assert.EqualValues(t, 3, at)
	})
}

func TestCommitAfterTerminateWithoutReleaseReturnsErrTerminated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, msg.Context().Err())
		require.True(t, c.Terminate(false))
		assert.ErrorIs(t, msg.Commit(), marshal.ErrTerminated)
		assert.ErrorIs(t, c.CommitMessages(within(t, patience), msg), marshal.ErrTerminated)
		<-msg.Context().Done()
	})
}

func TestMessagesArriveUnchangedAndControlRecordsAreHidden(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		_, err := b.Produce("t", 0,
			testutil.Message{}, testutil.Message{Key: []byte("k")}, testutil.Message{Value: []byte{}},
			testutil.Message{Key: []byte{}, Value: []byte("v"), Headers: []kmsg.Header{{Key: "h", Value: []byte("x")}, {Key: "nil"}}})
		require.NoError(t, err)
		b.transact("t", 0, true, "committed")
		b.transact("t", 0, false, "aborted")
		_, err = b.Produce("t", 0, testutil.Text("last"))
		require.NoError(t, err)
		for _, isolation := range []sarama.IsolationLevel{sarama.ReadCommitted, sarama.ReadUncommitted} {
			m, err := marshal.NewMarshaler("a", fmt.Sprint("group", isolation), b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			c := b.consumer(m, marshal.ConsumerOptions{IsolationLevel: isolation}, "t")
			var got []*marshal.Message
			for msg := range c.ConsumeChannel() {
				require.NotNil(t, msg)
				got = append(got, msg)
				require.NoError(t, msg.Commit())
				if string(msg.Value) == "last" {
					break
				}
			}
			var values []string
			for _, msg := range got[4:] {
				values = append(values, string(msg.Value))
			}
			if isolation == sarama.ReadCommitted {
				assert.Equal(t, []string{"committed", "last"}, values)
			} else {
				assert.Equal(t, []string{"committed", "aborted", "last"}, values)
			}
			assert.Nil(t, got[0].Key)
			assert.Nil(t, got[0].Value)
			assert.Nil(t, got[1].Value, "a tombstone")
			assert.NotNil(t, got[2].Value)
			assert.Empty(t, got[2].Value)
			assert.NotNil(t, got[3].Key)
			assert.Equal(t, []*sarama.RecordHeader{{Key: []byte("h"), Value: []byte("x")}, {Key: []byte("nil")}}, got[3].Headers)
			eventually(t, "zero lag after the last message", func() bool { return c.Lag() == 0 })
			m.Terminate()
		}
	})
}

func TestIsReplayIsTrueForAContextFromWithReplay(t *testing.T) {
	assert.False(t, marshal.IsReplay(t.Context()))
	assert.True(t, marshal.IsReplay(marshal.WithAttempt(marshal.WithReplay(t.Context()), 2)))
}
