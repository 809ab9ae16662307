package kafka

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// merged returns the context of an application's call, with a time limit.
func (k faultyCluster) merged(t *testing.T, limit time.Duration) context.Context {
	ctx, release := k.client.HoldMerged(within(t, limit))
	t.Cleanup(release)
	return ctx
}

// count returns a counter of the requests of one kind.
func (k faultyCluster) count(key kmsg.Key) *atomic.Int32 {
	n := new(atomic.Int32)
	control(k.Cluster, key, func(kmsg.Request) kmsg.Response {
		n.Add(1)
		return nil
	})
	return n
}

func TestMergedCallsGetTheirOwnResults(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		k.wire.delay(t, kmsg.OffsetFetch, 0, 100*time.Millisecond)
		for p := range int32(minSessionPartitions) {
			require.NoError(t, k.client.CommitOffsets(t.Context(), "g", []Committed{{Topic: "t", Partition: p, Offset: int64(p)}}))
		}
		requests := k.count(kmsg.OffsetFetch)
		var callers sync.WaitGroup
		for i := range int32(200) {
			callers.Go(func() {
				p, group := i/2%minSessionPartitions, []string{"g", "other"}[i%2]
				got := []Committed{{Topic: "t", Partition: p}}
				assert.NoError(t, k.client.FetchOffsets(k.merged(t, time.Second), group, got))
				assert.Equal(t, map[string]int64{"g": int64(p), "other": -1}[group], got[0].Offset)
			})
		}
		callers.Wait()
		assert.EqualValues(t, 2*(parallelCalls+1), requests.Load())
		synctest.Wait()
		assert.Empty(t, k.client.merged.fetches.queues)
	})
}

func TestMergedCallSeesWhatHappenedBeforeItBegan(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		k.wire.delay(t, kmsg.Metadata, 0, 100*time.Millisecond)
		var callers sync.WaitGroup
		defer callers.Wait()
		for range 2 * parallelCalls {
			callers.Go(func() { _, _ = k.client.Topics(k.merged(t, time.Second), "new") })
		}
		time.Sleep(50 * time.Millisecond)
		require.NoError(t, k.CreateTopic("new", 1, nil))
		topics, err := k.client.Topics(k.merged(t, time.Second), "new")
		require.NoError(t, err)
		assert.NoError(t, topics["new"].Err)
	})
}

func TestMergedCallsDoNotWaitForAnotherLeader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 2)
		require.NoError(t, k.MoveTopicPartition("t", 1, 1))
		_, err := k.client.Topics(t.Context(), "t")
		require.NoError(t, err)
		k.ControlKey(int16(kmsg.ListOffsets), func(kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			return nil, nil, k.CurrentNode() == 1 // it never responds
		})
		var callers sync.WaitGroup
		for i := range int32(100) {
			callers.Go(func() {
				began := time.Now()
				err := k.client.Offsets(k.merged(t, 5*time.Second), []OffsetQuery{{Topic: "t", Partition: i % 2, At: sarama.OffsetNewest}})[0].Err
				if i%2 == 0 {
					assert.NoError(t, err)
					assert.Less(t, time.Since(began), time.Second)
					return
				}
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				assert.ErrorContains(t, err, k.ListenAddrs()[1], "a call that only waited names the cause too")
			})
		}
		callers.Wait()
	})
}

func TestMergedCallsDoNotWaitForAPartitionThatHasMovedToASilentBroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 2)
		require.NoError(t, k.MoveTopicPartition("t", 1, 0))
		_, err := k.client.Topics(t.Context(), "t")
		require.NoError(t, err)
		require.NoError(t, k.MoveTopicPartition("t", 1, 1))
		k.wire.delay(t, kmsg.ListOffsets, 0, 100*time.Millisecond)
		k.ControlKey(int16(kmsg.ListOffsets), func(kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			return nil, nil, k.CurrentNode() == 1
		})
		var callers sync.WaitGroup
		for _, partition := range append(make([]int32, 2*parallelCalls), 1) {
			callers.Go(func() {
				err := k.client.Offsets(k.merged(t, 5*time.Second), []OffsetQuery{{Topic: "t", Partition: partition, At: sarama.OffsetNewest}})[0].Err
				assert.Equal(t, partition == 1, err != nil, "%v", err)
			})
			synctest.Wait()
		}
		callers.Wait()
	})
}

func TestMergedCommitIsNotSentAfterItsCallerHasGivenUp(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		k.wire.delay(t, kmsg.OffsetCommit, 0, time.Second)
		commit := func(partition int32, limit time.Duration) error {
			return k.client.CommitOffsets(k.merged(t, limit), "g", []Committed{{Topic: "t", Partition: partition, Offset: 7}})
		}
		var callers sync.WaitGroup
		require.NoError(t, commit(0, time.Minute)) // it finds the coordinator
		k.client.pool(k.ListenAddrs()[0]).dialAhead(parallelCalls)
		synctest.Wait()
		for range parallelCalls {
			callers.Go(func() { assert.NoError(t, commit(0, time.Minute)) })
		}
		synctest.Wait()
		callers.Go(func() { assert.ErrorIs(t, commit(1, 500*time.Millisecond), context.DeadlineExceeded) })
		callers.Go(func() { assert.ErrorIs(t, commit(2, 1500*time.Millisecond), context.DeadlineExceeded) })
		callers.Go(func() {
			assert.NoError(t, commit(3, time.Minute), "the end of another caller must not cancel the request")
		})
		callers.Wait()
		got := []Committed{{Topic: "t", Partition: 1}, {Topic: "t", Partition: 3}}
		require.NoError(t, k.client.FetchOffsets(t.Context(), "g", got))
		assert.Equal(t, []int64{-1, 7}, []int64{got[0].Offset, got[1].Offset})
	})
}

func TestCloseEndsMergedCalls(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		k.wire.delay(t, kmsg.Metadata, 0, time.Hour)
		var callers sync.WaitGroup
		for range 20 {
			callers.Go(func() {
				_, err := k.client.Topics(k.merged(t, time.Minute), "t")
				assert.ErrorIs(t, err, ErrClosed)
			})
		}
		time.Sleep(time.Second)
		require.NoError(t, k.client.Close())
		callers.Wait()
	})
}

func TestAppendGoesAheadOfWaitingRequests(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		const latency = 100 * time.Millisecond
		k.wire.intercept(func(net.Conn, int16, []byte) bool {
			clock.Sleep(t.Context(), latency)
			return false
		})
		var callers sync.WaitGroup
		defer callers.Wait()
		for range 200 {
			callers.Go(func() { _, _ = k.client.TopicNames(t.Context()) })
		}
		time.Sleep(latency / 2)
		began := time.Now()
		require.NoError(t, calls[kmsg.Produce](t.Context(), k.client))
		assert.LessOrEqual(t, time.Since(began), 2*latency)
	})
}

func TestCommitStaysBelowKafkasLimitForABatch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions = 700
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(partitions, "t"))
		c := dial(t, nil, k.ListenAddrs()...)
		control(k, kmsg.OffsetCommit, func(req kmsg.Request) kmsg.Response {
			assert.Less(t, len(req.AppendTo(nil)), maxCommitBytes)
			return nil
		})
		commits, stored := make([]Committed, partitions), make([]Committed, partitions)
		for p := range int32(partitions) {
			commits[p] = Committed{Topic: "t", Partition: p, Offset: 1, Metadata: fmt.Sprint(p, strings.Repeat("m", 3000))}
			stored[p] = Committed{Topic: "t", Partition: p}
		}
		require.NoError(t, c.CommitOffsets(t.Context(), "g", commits))
		require.NoError(t, c.FetchOffsets(t.Context(), "g", stored))
		assert.Equal(t, commits, stored)
	})
}

// manyTopics creates topics, and has the client cache them.
func (k faultyCluster) manyTopics(t *testing.T, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("many-", i))
		require.NoError(t, k.CreateTopic(names[i], 1, nil))
	}
	_, err := k.client.Topics(t.Context(), names...)
	require.NoError(t, err)
	return names
}

func TestMergedLookupDoesNotWaitForTheLeaderOfADeletedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		deleted := k.manyTopics(t, 2*parallelCalls)
		for _, name := range deleted {
			require.NoError(t, k.DeleteTopic(name))
		}
		k.wire.delay(t, kmsg.Fetch, 0, time.Hour)
		var callers sync.WaitGroup
		for _, name := range deleted {
			callers.Go(func() {
				_, err := k.client.Topics(k.merged(t, time.Second), name)
				assert.ErrorIs(t, err, context.DeadlineExceeded, "an unconfirmed deletion must not be believed")
			})
		}
		synctest.Wait()
		_, err := k.client.Topics(k.merged(t, time.Millisecond), "t")
		assert.NoError(t, err)
		callers.Wait()
	})
}

func TestLeaderConfirmsManyDeletionsWithOneRequest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		names := k.manyTopics(t, 4*minSessionPartitions)
		for i := 0; i < len(names); i += 2 {
			require.NoError(t, k.DeleteTopic(names[i]))
		}
		control(k.Cluster, kmsg.Metadata, func(req kmsg.Request) kmsg.Response { // it knows none of the topics
			resp := req.ResponseKind().(*kmsg.MetadataResponse)
			for _, asked := range req.(*kmsg.MetadataRequest).Topics {
				resp.Topics = append(resp.Topics, kmsg.MetadataResponseTopic{Topic: asked.Topic, ErrorCode: int16(sarama.ErrUnknownTopicOrPartition)})
			}
			return resp
		})
		const latency = 100 * time.Millisecond
		k.wire.delay(t, kmsg.Fetch, 0, latency)
		var callers sync.WaitGroup
		for i, name := range names {
			callers.Go(func() {
				topics, err := k.client.Topics(k.merged(t, 5*latency), name)
				assert.NoError(t, err)
				if i%2 == 0 {
					assert.ErrorIs(t, topics[name].Err, ErrUnknownTopic)
				} else {
					assert.Len(t, topics[name].Partitions, 1, "the leader still serves %s", name)
				}
			})
			synctest.Wait()
		}
		callers.Wait()
	})
}
