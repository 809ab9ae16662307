package test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that calls which share their requests do not harm each other.

func TestCommitOffsetsNeverMovesKafkasOffsetBackAfterAnOutage(t *testing.T) {
	for _, tc := range []struct {
		effect testutil.Effect
		outage time.Duration
	}{
		{testutil.Cut, 24 * time.Second}, // it ends amid the second round of timeouts
		{testutil.Freeze, 24 * time.Second},
		{testutil.Freeze, 75 * time.Second}, // longer than a request may take
	} {
		simulateSubtest(t, fmt.Sprint(tc.effect, " ", tc.outage), func(t *testing.T) {
			const partitions, period = 30, 7 * time.Second
			b := newEnvWith(t, testutil.WithTopic("t", partitions))
			m := b.marshaler("a")
			commits := b.WatchCommits("t")
			var callers sync.WaitGroup
			var over atomic.Bool
			for p := range partitions {
				callers.Go(func() {
					time.Sleep(time.Duration(p) * period / partitions) // so that calls time out one by one
					for offset := int64(1); !over.Load(); offset++ {
						if m.CommitOffsets("t", p, offset) == nil {
							time.Sleep(period)
						}
					}
					assert.NoError(t, m.CommitOffsets("t", p, 1000))
				})
			}
			time.Sleep(period)
			outage := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit, kmsg.OffsetFetch}, Do: tc.effect})
			time.Sleep(tc.outage)
			outage.Remove()
			over.Store(true)
			callers.Wait()
			require.Len(t, commits(), partitions)
			for p, offsets := range commits() {
				assert.IsNonDecreasing(t, offsets, "partition %d", p)
			}
		})
	}
}

func TestLookupsOfDeletedTopicsDoNotHoldUpOtherCalls(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const deleted, healthy, roundTrip = 150, 50, 100 * time.Millisecond
		b := newEnv(t, "t")
		m := b.marshaler("a", marshal.WithSaramaConfig(b.NewLink(testenv.Gigabit, roundTrip).Config("a")))
		var callers sync.WaitGroup
		for i := range deleted {
			require.NoError(t, b.CreateTopic(fmt.Sprint("old", i), 1, nil))
			callers.Go(func() { assert.Equal(t, 1, m.Partitions(fmt.Sprint("old", i))) })
		}
		callers.Wait()
		for i := range deleted {
			require.NoError(t, b.DeleteTopic(fmt.Sprint("old", i)))
		}
		began := time.Now()
		for i := range deleted {
			callers.Go(func() {
				_, err := m.GetPartitionOffsets(fmt.Sprint("old", i), 0)
				assert.ErrorIs(t, err, sarama.ErrUnknownTopicOrPartition)
			})
		}
		for range healthy {
			callers.Go(func() {
				_, err := m.GetPartitionOffsets("t", 0)
				assert.NoError(t, err)
			})
		}
		callers.Wait()
		assert.Less(t, time.Since(began), 20*roundTrip)
	})
}
