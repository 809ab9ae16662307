package main

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Every client that writes in batches starts one at batchSize messages, or after batchWait.
const (
	batchSize = 1000
	batchWait = 20 * time.Millisecond
)

// batchContents returns the topics on which Consumer.RunBatch is compared with franz-go.
func batchContents() []content {
	return []content{
		{Name: "batch_noop", Size: 100, Codec: "none", Keys: 10_000, N: 2_000_000, Modes: []string{"marshal-run-batch", "franz-group"}},
		{Name: "batch_20ms", Size: 100, Codec: "none", Keys: 10_000, N: 400_000, Delay: 20 * time.Millisecond, Modes: []string{"marshal-run-batch", "franz-writers"}},
	}
}

// franzWriters feeds one batch writer per partition from a franz-go group. Polling runs ahead of the
// writers, and batches are filled across polls, so a writer waits only for the sink.
func franzWriters(ctx context.Context, s *keyedSink) error {
	cl, err := kgo.NewClient(
		kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.AutoCommitMarks(), kgo.AutoCommitInterval(time.Second))
	if err != nil {
		return err
	}
	defer cl.Close()
	var writers sync.WaitGroup
	defer writers.Wait()
	var queues [keyedPartitions]chan []*kgo.Record
	for p := range queues {
		queues[p] = make(chan []*kgo.Record, 8)
		defer close(queues[p])
		writers.Go(func() {
			inBatches(queues[p], func(batch []*kgo.Record) {
				s.write()
				for _, r := range batch {
					s.record(r.Key, r.Partition, r.Offset)
				}
				cl.MarkCommitRecords(batch[len(batch)-1])
			})
		})
	}
	return pollUntilDone(ctx, cl, func(fetches kgo.Fetches) {
		fetches.EachPartition(func(p kgo.FetchTopicPartition) { queues[p.Partition] <- p.Records })
	})
}

// inBatches passes the records of polls to write, in full batches unless no more arrive for batchWait.
func inBatches(polls <-chan []*kgo.Record, write func([]*kgo.Record)) {
	var pending []*kgo.Record
	for {
		var waited <-chan time.Time
		if len(pending) > 0 {
			waited = time.After(batchWait)
		}
		select {
		case records, ok := <-polls:
			if !ok {
				return
			}
			for pending = append(pending, records...); len(pending) >= batchSize; pending = pending[batchSize:] {
				write(pending[:batchSize])
			}
		case <-waited:
			write(pending)
			pending = nil
		}
	}
}
