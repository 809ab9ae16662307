package test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunBatchLimitsTheMemoryOfUnwritableOutputsOnManyPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, each = 50, 40
		b := newEnvWith(t, testutil.WithTopic("t", partitions))
		for p := range int32(partitions) {
			b.produceSized(p, 10, cycleKeys(each, 5)...)
		}
		c := b.consumer(b.marshaler("a", unhurried), marshal.ConsumerOptions{MaxBufferedBytes: memoryBudget}, "t")
		value := make([]byte, 20<<10)
		var called sync.Map
		var running sync.WaitGroup
		running.Go(func() {
			assert.NoError(t, c.RunBatch(t.Context(), func(_ context.Context, ms []*marshal.Message) (err error) {
				for _, m := range ms {
					called.Store(m.Partition, true)
					err = errors.Join(err, m.Emit(marshal.Output{Topic: "out", Key: m.Key, Value: value}))
				}
				return err
			}, marshal.BatchOptions{Size: each}, marshal.RunOptions{Concurrency: 1}))
		})
		t.Cleanup(running.Wait)
		eventually(t, "a call for each partition", func() bool {
			n := 0
			for range called.Range {
				n++
			}
			return n == partitions
		})
		held := 0
		for _, p := range c.Stats().Partitions {
			held += p.BufferedBytes
		}
		assert.Less(t, held, 3*memoryBudget)
		require.NoError(t, b.CreateTopic("out", 1, nil))
		eventually(t, "all outputs", func() bool { return c.Stats().Emitted == partitions*each })
	})
}
