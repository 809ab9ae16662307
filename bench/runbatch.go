package main

import (
	"context"
	"sync"

	"github.com/kafka-marshal/marshal"
)

// marshalRunBatch does the same work for each message as its peer: franz-group without a delay, and
// franz-writers with one.
func marshalRunBatch(ctx context.Context, s *keyedSink) error {
	m, c, err := open()
	if err != nil {
		return err
	}
	defer m.Terminate()
	var mu sync.Mutex
	handler := func(_ context.Context, ms []*marshal.Message) error {
		mu.Lock()
		defer mu.Unlock()
		for _, m := range ms {
			if !s.sink.add(m.Value, m.Partition, m.Offset) {
				s.stop()
			}
		}
		return nil
	}
	if *delay > 0 {
		handler = func(_ context.Context, ms []*marshal.Message) error {
			s.write()
			for _, m := range ms {
				s.record(m.Key, m.Partition, m.Offset)
			}
			return nil
		}
	}
	return c.RunBatch(ctx, handler, marshal.BatchOptions{Size: batchSize, Wait: batchWait}, marshal.RunOptions{})
}
