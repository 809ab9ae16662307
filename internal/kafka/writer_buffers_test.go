package kafka

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// transactionalQueue makes the sender transactional, and returns a queue for a topic that accepts the
// largest batches.
func transactionalQueue(s *sender) *produceQueue {
	s.transactional = true
	return &produceQueue{sender: s, rules: &topicRules{batches: batchLimit{safe: maxBatchBytes}}, sequence: newSequence()}
}

func TestEncodingRecordsAsTheyAreQueuedProducesTheSameBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // synctest stops the clock, so the timestamps are equal
		s := new(sender)
		for _, limit := range []int{0, 10_000, maxEarlyBytes, 10_000, 0} {
			if limit == 10_000 {
				s = new(sender) // starts with empty buffers, so that the size limit is reached within a batch
			}
			s.buffers.early = limit
			q := transactionalQueue(s)
			for i := range 3000 {
				q.add(&Record{Key: []byte{byte(i)}, Value: bytes.Repeat([]byte{byte(limit + i)}, i%1000), Timestamp: Timestamp(i % 3)})
			}
			early := 0
			for _, b := range q.batches {
				early += len(b.partial.bytes)
			}
			require.LessOrEqual(t, early, 2*limit)
			require.Equal(t, limit > 0, early > 0)
			for !q.finished() {
				b := q.head(maxRequestBytes)
				require.True(t, bytes.Equal(encodeBatch(b.records, time.Now()), b.encoded), "limit %d", limit)
				sealBatch(b.encoded, producer{1, 2}, 3, true)
				q.settle(b, result{})
			}
			require.EqualValues(t, 3000, q.sequence.next)
		}
	})
}

func TestOneBusyPartitionDoesNotEnlargeAllWriterBuffers(t *testing.T) {
	const partitions = 200
	s, random := new(sender), rand.New(rand.NewPCG(1, 0))
	small, large := &Record{Value: make([]byte, 100)}, &Record{Value: make([]byte, 400<<10)}
	for transaction := range 100 {
		s.buffers.early = maxEarlyBytes
		queues, busy := make([]*produceQueue, partitions), random.IntN(partitions)
		for i := range queues {
			if queues[i] = transactionalQueue(s); i == busy {
				queues[i].add(large)
			} else {
				queues[i].add(small)
			}
		}
		memory := 0
		for _, q := range queues { // they all fit in one request
			memory += cap(q.head(maxRequestBytes).encoded)
		}
		require.Less(t, memory, maxEarlyBytes, "transaction %d", transaction)
		for _, q := range queues {
			q.settle(q.batches[0], result{})
		}
	}
}
