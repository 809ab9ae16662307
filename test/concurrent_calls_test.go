package test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that calls which share their requests do not harm each other.

func TestCommitOffsetsNeverMovesKafkasOffsetBackAfterAnOutage(t *testing.T) {
	for _, effect := range []testutil.Effect{testutil.Cut, testutil.Freeze} {
		simulateSubtest(t, effect.String(), func(t *testing.T) {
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
			outage := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit, kmsg.OffsetFetch}, Do: effect})
			time.Sleep(24 * time.Second) // it ends amid the second round of timeouts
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
