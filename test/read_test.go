package test

import (
	"slices"
	"sync"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestConcurrentReadMessageCallsReturnEachMessageOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const readers, each = 64, 100
		b := newEnv(t)
		b.CreateFilled("t", readers*each)
		m := b.marshaler("a", marshal.WithLease(marshal.LeaseTTL, 0))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		ctx := within(t, 4*patience)
		got := make([]int64, readers*each)
		var wg sync.WaitGroup
		for reader := range readers {
			wg.Go(func() {
				for i := range each {
					msg, err := c.ReadMessage(ctx)
					if !assert.NoError(t, err) {
						return
					}
					assert.Greater(t, m.GetPartitionClaim("t", 0).LastOffset, msg.Offset, "the commit must be durable before the message is returned")
					got[reader*each+i] = msg.Offset
				}
			})
		}
		wg.Wait()
		slices.Sort(got)
		assert.True(t, slices.Equal(upTo(readers*each), got), "each offset must be read once")
	})
}

func TestBatchesCombineSmallRecordBatches(t *testing.T) {
	for name, tt := range map[string]struct {
		batches, records, size, maxInFlight int
		want                                []int
	}{
		"single records":     {500, 1, 10, 0, []int{500}},
		"up to 1024":         {5, 300, 10, 0, []int{1024, 476}},
		"up to MaxInFlight":  {10, 3, 10, 20, []int{20, 10}},
		"up to a byte limit": {5, 1, 100 << 10, 0, []int{2, 2, 1}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			for range tt.batches {
				_, err := b.Produce("t", 0, slices.Repeat([]testutil.Message{{Value: make([]byte, tt.size)}}, tt.records)...)
				require.NoError(t, err)
			}
			total := int64(tt.batches * tt.records)
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxInFlight: tt.maxInFlight}, "t")
			eventually(t, "all messages to be buffered", func() bool { return c.Stats().Messages == total })
			var sizes []int
			var next int64
			for batch, err := range c.Batches(within(t, patience)) {
				require.NoError(t, err)
				sizes = append(sizes, len(batch.Messages))
				for _, m := range batch.Messages {
					require.Equal(t, next, m.Offset)
					next++
				}
				require.NoError(t, batch.Commit())
				if next == total {
					break
				}
			}
			assert.Equal(t, tt.want, sizes)
			assert.Zero(t, c.Lag())
		})
	}
}

func TestAccessorsOfEmptyBatchesAndNilMessagesDoNotPanic(t *testing.T) {
	require.NotPanics(t, func() {
		for _, b := range []*marshal.Batch{nil, {}} {
			assert.Empty(t, b.Topic())
			assert.EqualValues(t, -1, b.Partition())
			assert.Zero(t, b.Token())
			assert.NoError(t, b.Context().Err())
		}
		var m *marshal.Message
		assert.Zero(t, m.Token())
		assert.NoError(t, m.Context().Err())
		assert.Nil(t, m.Clone())
		m = &marshal.Message{Headers: []*sarama.RecordHeader{nil}}
		assert.Equal(t, m, m.Clone())
	})
}
