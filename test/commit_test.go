package test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Flush and CommitMessages wait until the offsets have been read back from the coordination topic, so
// they do not succeed while a write is still in flight. After a crash, the next owner starts at the
// offset of the last successful call.
func TestFlushSucceedsOnlyOnceTheOffsetIsDurable(t *testing.T) {
	for name, f := range map[string]testutil.Fault{
		"the write vanishes":          {Keys: testutil.Writes, Do: testutil.Drop},
		"the write is refused":        {Keys: testutil.Writes, Do: testutil.Cut},
		"nothing is read":             {Keys: testutil.Reads, Do: testutil.Cut},
		"the response is lost":        {Keys: []kmsg.Key{kmsg.Produce, kmsg.Fetch}, Do: testutil.LoseAnswers},
		"only Kafka's offset is late": {Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Drop},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 20)
			m := b.marshaler("a", marshal.WithLease(10*time.Second, 0))
			c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
			var got []*marshal.Message
			for range 20 {
				msg, err := c.FetchMessage(within(t, patience))
				require.NoError(t, err)
				got = append(got, msg)
			}
			require.NoError(t, c.Flush(within(t, patience)))
			f.Client = "a"
			active := b.Faults().Add(f)
			for _, msg := range got[:10] {
				require.NoError(t, msg.Commit())
			}
			require.NoError(t, active.Wait(within(t, patience), 1), "a background commit must have hit the fault")
			if slices.Equal(f.Keys, []kmsg.Key{kmsg.OffsetCommit}) {
				eventually(t, "the offset in the coordination topic", func() bool { return partitionState(m, "t", 0).Next == 10 })
			}
			err := c.Flush(within(t, 300*time.Millisecond))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			want := "offsets are not confirmed in the coordination topic"
			if slices.Equal(f.Keys, []kmsg.Key{kmsg.OffsetCommit}) {
				want = "offsets are not committed to Kafka"
				assert.NoError(t, c.CommitMessages(within(t, patience), got[9]), "CommitMessages does not wait for Kafka's offset")
			} else {
				assert.ErrorIs(t, c.CommitMessages(within(t, 100*time.Millisecond), got[9]), context.DeadlineExceeded)
			}
			require.ErrorContains(t, err, want)
			active.Remove()
			require.NoError(t, c.Flush(within(t, patience)), "the write must be retried")
			require.EqualValues(t, 10, partitionState(m, "t", 0).Next)
			require.EqualValues(t, 10, b.CommittedSum("t", 1))
			b.Crash(m)
			reader := b.marshaler("b")
			assert.EqualValues(t, 10, partitionState(reader, "t", 0).Next, "the next member must see the flushed offset")
			b.Faults().Clear()
		})
	}
}

// The owner crashes after a Flush has failed. A commit that no Flush confirmed may be lost, and its
// message is redelivered.
func TestSuccessorOfKilledOwnerStartsAtLastFlushedOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 20)
		m := b.marshaler("a", marshal.WithLease(600*time.Millisecond, 0))
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		for range 12 {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
		}
		require.NoError(t, c.Flush(within(t, patience)))
		late, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		require.NoError(t, late.Commit())
		require.Error(t, c.Flush(within(t, 100*time.Millisecond)))
		b.Crash(m)
		msg, err := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 12, msg.Offset)
		require.NoError(t, msg.Commit())
		b.Faults().Clear()
	})
}

// twoPartitionsInFlight returns a consumer that has delivered offsets 0 to 9 of t/0 and t/1, and those
// messages by partition.
func twoPartitionsInFlight(t *testing.T) (*testEnv, *marshal.Consumer, [2][]*marshal.Message) {
	b := newEnv(t, "t")
	b.ProduceNumbered("t", 2, 0, 10)
	c := b.consumer(b.marshaler("a", marshal.WithLease(marshal.LeaseTTL, 0)), marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "t")
	var ms [2][]*marshal.Message
	for _, m := range testenv.FetchUncommitted(t, c, 20) {
		ms[m.Partition] = append(ms[m.Partition], m)
	}
	return b, c, ms
}

func committedOffsetsOfBoth(c *marshal.Consumer) (at [2]int64) {
	at[0], _ = c.Position("t", 0)
	at[1], _ = c.Position("t", 1)
	return at
}

func commitAsBatch(ms ...*marshal.Message) error {
	var b marshal.Batch
	for _, m := range ms {
		b.Messages = append(b.Messages, *m)
	}
	return b.Commit()
}

func TestCommitFinishesExactlyItsMessages(t *testing.T) {
	for _, call := range []string{"Batch.Commit", "CommitMessages"} {
		simulateSubtest(t, call, func(t *testing.T) {
			_, c, ms := twoPartitionsInFlight(t)
			commit := commitAsBatch
			if call == "CommitMessages" {
				commit = func(ms ...*marshal.Message) error { return c.CommitMessages(within(t, patience), ms...) }
			}
			foreign := &marshal.Message{ConsumerMessage: ms[0][1].ConsumerMessage}
			assert.ErrorIs(t, commit(ms[0][0], foreign, ms[1][0]), marshal.ErrNotHandedOut)
			assert.Equal(t, [2]int64{0, 0}, committedOffsetsOfBoth(c), "a refused call changes nothing")

			assert.NoError(t, commit(append([]*marshal.Message{ms[0][0]}, ms[1]...)...))
			assert.Equal(t, [2]int64{1, 10}, committedOffsetsOfBoth(c), "two partitions in one call")

			changed := ms[0][1]
			changed.Topic, changed.Partition, changed.Offset = "other", 1, 2
			assert.NoError(t, commit(changed.Clone()))
			assert.Equal(t, [2]int64{2, 10}, committedOffsetsOfBoth(c), "exported fields do not matter")

			ms[0][2].Offset++
			assert.NoError(t, ms[0][2].Commit())
			assert.Equal(t, [2]int64{3, 10}, committedOffsetsOfBoth(c))
		})
	}
}

func TestLostClaimFailsAWholeBatchCommitButOnlyPartOfCommitMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, c, ms := twoPartitionsInFlight(t)
		ctx := within(t, patience)
		require.NoError(t, c.Seek(ctx, "t", 1, 0))
		<-ms[1][0].Context().Done()
		testenv.FetchUncommitted(t, c, 10)
		assert.ErrorIs(t, commitAsBatch(ms[0][0], ms[1][0]), marshal.ErrClaimLost)
		assert.Equal(t, [2]int64{0, 0}, committedOffsetsOfBoth(c), "a Batch is refused as a whole")
		assert.ErrorIs(t, c.CommitMessages(ctx, ms[1][0], ms[0][0]), marshal.ErrClaimLost)
		assert.Equal(t, [2]int64{1, 0}, committedOffsetsOfBoth(c), "a handover of t/1 must not stall t/0")
	})
}

func TestConcurrentBatchCommitsInOppositeOrdersDoNotDeadlock(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, c, ms := twoPartitionsInFlight(t)
		var wg sync.WaitGroup
		for first := range 2 {
			wg.Go(func() {
				for i := range 5000 {
					assert.NoError(t, commitAsBatch(ms[first][i%10], ms[1-first][i%10]))
				}
			})
		}
		wg.Wait()
		assert.Equal(t, [2]int64{10, 10}, committedOffsetsOfBoth(c))
	})
}

func TestCommitMessagesAcceptsAMessageFromAnotherMarshaler(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, c, ms := twoPartitionsInFlight(t)
		other := b.consumer(b.marshaler("b", unhurried), marshal.ConsumerOptions{}, "u")
		require.NoError(t, other.CommitMessages(within(t, patience), ms[0][0]))
		assert.EqualValues(t, 1, c.Marshaler().GetPartitionClaim("t", 0).LastOffset)
	})
}
