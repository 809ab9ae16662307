package test

import (
	"context"
	"crypto/rand"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

const outPartitions, emitKeys = 3, 10

// emitEnv has the topics "t", with one partition, and "out".
func emitEnv(t *testing.T, options ...testutil.Option) *testEnv {
	return newEnvWith(t, append(options, testutil.WithTopic("t", 1), testutil.WithTopic("out", outPartitions))...)
}

// forward emits the offset of a message under its key.
func forward(_ context.Context, m *marshal.Message) error {
	return m.Emit(marshal.Output{Topic: "out", Key: m.Key, Value: strconv.AppendInt(nil, m.Offset, 10)})
}

// readOut reads all records of "out" with franz-go.
func (b *testEnv) readOut() (all []*kgo.Record) {
	b.t.Helper()
	var total int64
	for p := range int32(outPartitions) {
		_, end, err := b.Offsets("out", p)
		require.NoError(b.t, err)
		total += end
	}
	client := b.Kgo(kgo.ConsumeTopics("out"), kgo.FetchMaxWait(50*time.Millisecond))
	defer client.Close()
	for ctx := within(b.t, patience); int64(len(all)) < total; {
		fetches := client.PollFetches(ctx)
		require.NoError(b.t, fetches.Err())
		all = append(all, fetches.Records()...)
	}
	return all
}

// requireForwarded checks that "out" has an output for each offset below n, apart from those in except.
// Each output must be in the partition that the Java client would choose, and the first copies must be
// in order for each key. It returns the number of duplicates.
func (b *testEnv) requireForwarded(n int, except ...int) (repeats int) {
	b.t.Helper()
	seen, last := map[int]bool{}, map[string]int{}
	for _, r := range b.readOut() {
		require.EqualValues(b.t, kgo.StickyKeyPartitioner(nil).ForTopic("out").Partition(r, outPartitions), r.Partition)
		offset, err := strconv.Atoi(string(r.Value))
		require.NoError(b.t, err)
		if seen[offset] {
			repeats++
			continue
		}
		require.GreaterOrEqual(b.t, offset, last[string(r.Key)], "key %s", r.Key)
		seen[offset], last[string(r.Key)] = true, offset
	}
	for offset := range n {
		require.Equal(b.t, !slices.Contains(except, offset), seen[offset], "offset %d", offset)
	}
	return repeats
}

// failOut makes writes to "out" fail until the returned fault is removed.
func (b *testEnv) failOut(err *kerr.Error) *kfake.FaultHandle {
	return b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "out", Err: err, Count: -1})
}

func TestEmitOnATestMessageStoresACopyOfTheOutput(t *testing.T) {
	for _, m := range []*marshal.Message{{}, marshal.NewTestMessage(sarama.ConsumerMessage{}, 1)} {
		assert.Empty(t, m.Emitted())
		key, header := []byte("k"), &sarama.RecordHeader{Key: []byte("h"), Value: []byte("v")}
		require.NoError(t, m.Emit(marshal.Output{Topic: "a", Key: key, Headers: []*sarama.RecordHeader{header}}))
		require.NoError(t, m.Clone().Emit(marshal.Output{Topic: "b", Value: []byte{}}))
		key[0], header.Value[0], m.Emitted()[0].Key[0] = 'x', 'x', 'x'
		assert.ErrorContains(t, m.Emit(marshal.Output{Topic: "a"}, marshal.Output{}), "output 1 of Emit: topic name")
		assert.ErrorContains(t, m.Emit(marshal.Output{Topic: "a", Headers: []*sarama.RecordHeader{nil}}), "header is nil")
		assert.Equal(t, []marshal.Output{
			{Topic: "a", Key: []byte("k"), Headers: []*sarama.RecordHeader{{Key: []byte("h"), Value: []byte("v")}}},
			{Topic: "b", Value: []byte{}},
		}, m.Emitted())
	}
}

func TestEmitFailsOutsideAHandler(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := emitEnv(t)
		b.produceKeys(0, "a")
		read, err := b.reader(marshal.ReaderConfig{}).FetchMessage(within(t, patience))
		require.NoError(t, err)
		m := b.marshaler("other")
		c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "t")
		fetched := testenv.FetchUncommitted(t, c, 1)[0]
		m.Terminate()
		for _, m := range []*marshal.Message{nil, read, fetched} {
			assert.ErrorContains(t, m.Emit(marshal.Output{Topic: "out"}), "only in a handler")
			assert.Empty(t, m.Emitted())
		}

		w := b.runWorker("a", quickCommits, marshal.RunOptions{}, nil)
		call := w.expect(0)[0]
		require.NoError(t, forward(call.ctx, call.Message))
		assert.Len(t, call.Emitted(), 1)
		call.result <- nil
		w.awaitPosition(1)
		assert.ErrorContains(t, forward(call.ctx, call.Message), "after the handler had returned")
		assert.Zero(t, b.requireForwarded(1))
	})
}

func TestEmitKeepsKeyOrderThroughLeaderChanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const rounds, each = 6, 500
		b := emitEnv(t, testutil.WithBrokers(3))
		w := b.runWorker("a", quickCommits, marshal.RunOptions{}, forward)
		for round := range int32(rounds) {
			b.produceKeys(0, cycleKeys(each, emitKeys)...)
			for p := range int32(outPartitions) {
				require.NoError(t, b.Kfake().MoveTopicPartition("out", p, (round+p)%3))
			}
			w.awaitHandled(int64(round+1) * each)
		}
		w.awaitPosition(rounds * each)
		b.requireForwarded(rounds * each)
		s := w.Stats()
		assert.Equal(t, []int64{rounds * each, 0, 0}, []int64{s.Emitted, s.PendingOutputs, s.Retried})
	})
}

func TestHandoverWaitsForEmittedOutputsAndRepeatsNone(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := emitEnv(t)
		b.produceKeys(0, cycleKeys(100, emitKeys)...)
		failing := b.failOut(kerr.NotEnoughReplicas)
		old := b.runWorker("a", endlessDrain, marshal.RunOptions{}, forward)
		old.awaitHandled(100)
		next := b.runWorker("b", quickCommits, marshal.RunOptions{}, forward)
		eventually(t, "both members", func() bool { return memberCount(old.m) == 2 })
		writes := failing.Hits()
		old.cancel()
		eventually(t, "retries during the drain", func() bool { return failing.Hits() >= writes+3*outPartitions })
		failing.Remove()
		b.produceKeys(0, cycleKeys(100, emitKeys)...)
		next.awaitPosition(200)
		assert.Zero(t, b.requireForwarded(200))
		assert.EqualValues(t, 100, next.Stats().Handled)
	})
}

func TestUnacknowledgedOutputsAreWrittenAfterACrash(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := emitEnv(t)
		b.produceKeys(0, cycleKeys(100, emitKeys)...)
		failing := b.failOut(kerr.NotEnoughReplicas)
		old := b.runWorker("a", quickCommits, marshal.RunOptions{}, forward)
		old.awaitProblem("an output could not be written") // By now, a heartbeat would have recorded any wrongly advanced offset.
		assert.EqualValues(t, 100, old.Stats().PendingOutputs)
		b.Crash(old.m)
		failing.Remove()
		b.runWorker("b", quickCommits, marshal.RunOptions{}, forward).awaitPosition(100)
		b.requireForwarded(100)
	})
}

func TestARefusedOutputIsExplainedAndCanBeSkipped(t *testing.T) {
	large := make([]byte, 2<<20)
	_, _ = rand.Read(large)
	for name, test := range map[string]struct {
		output marshal.Output
		advice string
	}{
		"missing topic":      {marshal.Output{Topic: "missing"}, "create it"},
		"missing ACL":        {marshal.Output{Topic: "forbidden"}, "grant the Write ACL"},
		"coordination topic": {marshal.Output{Topic: marshal.MarshalTopic}, "coordination topic; correct the handler"},
		"too large":          {marshal.Output{Topic: "out", Key: []byte("1"), Value: large}, "raise max.message.bytes"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := emitEnv(t, testutil.WithTopic("forbidden", 1))
			b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "forbidden", Err: kerr.TopicAuthorizationFailed, Count: -1})
			b.produceKeys(0, cycleKeys(30, emitKeys)...)
			options := marshal.RunOptions{MaxAttempts: 1, RetryBackoffMin: time.Minute}
			w := b.runWorker("a", quickCommits, options, func(ctx context.Context, m *marshal.Message) error {
				if m.Offset == 11 {
					return m.Emit(test.output)
				}
				return forward(ctx, m)
			})
			err := w.awaitProblem(test.advice)
			assert.ErrorIs(t, err, marshal.ErrHandlerFailed)
			assert.ErrorContains(t, err, "offset 11")
			assert.True(t, w.logs.WaitFor("warning", test.advice))
			problem := awaitProblems(t, b.admin(), "blocked").Problems[0]
			assert.Regexp(t, "outputs of offset 11 .*"+test.advice+".*topic "+test.output.Topic, problem.Text)
			eventually(t, "the other keys' outputs", func() bool { return w.Stats().Emitted == 28 })
			w.awaitPosition(11)

			b.onCall().skip(11)
			w.awaitPosition(30)
			healthy(t, w)
			assert.Zero(t, b.requireForwarded(30, 11))
		})
	}
}

func TestEmitResumesOnceWritePermissionIsGranted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := emitEnv(t)
		b.produceKeys(0, cycleKeys(100, emitKeys)...)
		forbidden := b.failOut(kerr.TopicAuthorizationFailed)
		w := b.runWorker("a", quickCommits, marshal.RunOptions{}, forward)
		assert.ErrorIs(t, w.awaitProblem("grant Write on topic out"), marshal.ErrAuthorization)
		forbidden.Remove()
		w.awaitPosition(100)
		healthy(t, w)
		assert.Zero(t, b.requireForwarded(100))
	})
}

func TestRunBatchEmitsOnlyForTheCallsThatSucceed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := emitEnv(t)
		b.produceKeys(0, cycleKeys(200, emitKeys)...)
		var failedWhole, failedOne atomic.Bool
		w := b.batchWorker("a", 10*time.Second, marshal.BatchOptions{}, marshal.RunOptions{}, func(ctx context.Context, ms []*marshal.Message) error {
			failed := marshal.BatchErrors{}
			for _, m := range ms {
				if assert.NoError(t, forward(ctx, m)) && m.Offset == 42 && failedWhole.Load() && !failedOne.Swap(true) {
					failed[m] = errDeclined
				}
			}
			if !failedWhole.Swap(true) {
				return errDeclined
			}
			return failed
		})
		w.awaitPosition(200)
		assert.Zero(t, b.requireForwarded(200))
	})
}
