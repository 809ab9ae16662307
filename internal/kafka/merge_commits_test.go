package kafka

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func (k faultyCluster) commitMerged(t *testing.T, limit time.Duration, partition int32, offset int64) error {
	cs := []Committed{{Topic: "t", Partition: partition, Offset: offset}}
	if err := k.client.CommitOffsets(k.merged(t, limit), "g", cs); err != nil {
		return err
	}
	return cs[0].Err
}

func (k faultyCluster) committed(t *testing.T, partition int32) int64 {
	cs := []Committed{{Topic: "t", Partition: partition}}
	require.NoError(t, k.client.FetchOffsets(t.Context(), "g", cs))
	return cs[0].Offset
}

// newCommitCluster returns a cluster whose client knows the coordinator and has a connection for each parallel call.
func newCommitCluster(t *testing.T) faultyCluster {
	k := newFaultyCluster(t, 1)
	require.NoError(t, k.commitMerged(t, time.Second, 0, 0))
	k.client.pool(k.ListenAddrs()[0]).dialAhead(parallelCalls)
	synctest.Wait()
	return k
}

// refuseCommitsWhile makes the coordinator say that it is loading.
func (k faultyCluster) refuseCommitsWhile(loading *atomic.Bool) {
	control(k.Cluster, kmsg.OffsetCommit, func(req kmsg.Request) kmsg.Response {
		if !loading.Load() {
			return nil
		}
		resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
		for _, topic := range req.(*kmsg.OffsetCommitRequest).Topics {
			refused := kmsg.OffsetCommitResponseTopic{Topic: topic.Topic}
			for _, p := range topic.Partitions {
				refused.Partitions = append(refused.Partitions,
					kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: int16(sarama.ErrOffsetsLoadInProgress)})
			}
			resp.Topics = append(resp.Topics, refused)
		}
		return resp
	})
}

func TestSharedCommitIsRepeatedWithoutTheCallsThatHaveGivenUp(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCommitCluster(t)
		var loading atomic.Bool
		loading.Store(true)
		k.refuseCommitsWhile(&loading)
		var callers sync.WaitGroup
		for p := range int32(parallelCalls) {
			callers.Go(func() { assert.Error(t, k.commitMerged(t, time.Second, p, 1)) })
		}
		synctest.Wait()
		const early, patient = parallelCalls, parallelCalls + 1
		callers.Go(func() { assert.NoError(t, k.commitMerged(t, time.Minute, patient, 1)) })
		assert.ErrorIs(t, k.commitMerged(t, 2*time.Second, early, 1), context.DeadlineExceeded)
		loading.Store(false)
		// A consumer's commits are not merged, so they do not wait for the shared request.
		require.NoError(t, k.client.CommitOffsets(t.Context(), "g", []Committed{{Topic: "t", Partition: early, Offset: 2}}))
		callers.Wait()
		assert.Equal(t, []int64{2, 1}, []int64{k.committed(t, early), k.committed(t, patient)})
	})
}

func TestRepeatedCommitDoesNotOverwriteALaterCall(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCommitCluster(t)
		var loading atomic.Bool
		loading.Store(true)
		k.refuseCommitsWhile(&loading)
		var callers sync.WaitGroup
		callers.Go(func() { assert.NoError(t, k.commitMerged(t, time.Minute, 0, 1)) })
		synctest.Wait()
		loading.Store(false)
		require.NoError(t, k.commitMerged(t, time.Minute, 0, 2))
		callers.Wait()
		assert.EqualValues(t, 2, k.committed(t, 0))
	})
}

func TestSharedCommitSendsThePartitionsLastOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCommitCluster(t)
		const latency = 100 * time.Millisecond
		k.wire.delay(t, kmsg.OffsetCommit, 0, latency)
		var callers sync.WaitGroup
		began := time.Now()
		for offset := int64(100); offset > 0; offset-- { // a seek can lower the offset
			callers.Go(func() { assert.NoError(t, k.commitMerged(t, time.Second, 0, offset)) })
			synctest.Wait()
		}
		callers.Wait()
		assert.Equal(t, 2*latency, time.Since(began))
		assert.EqualValues(t, 1, k.committed(t, 0))
		synctest.Wait()
		assert.Empty(t, k.client.merged.commits.queues)
	})
}

func TestCommitsOfDifferentPartitionsDoNotWaitForEachOther(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCommitCluster(t)
		const latency = 100 * time.Millisecond
		k.wire.delay(t, kmsg.OffsetCommit, 0, latency)
		var callers sync.WaitGroup
		began := time.Now()
		for p := range int32(parallelCalls) {
			callers.Go(func() { assert.NoError(t, k.commitMerged(t, time.Second, p, 1)) })
		}
		callers.Wait()
		assert.Equal(t, latency, time.Since(began))
	})
}
