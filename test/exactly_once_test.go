package test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

var (
	once      = marshal.ConsumerOptions{ExactlyOnce: true}
	endTxn    = []kmsg.Key{kmsg.EndTxn}
	sentinels atomic.Int64
)

// onceEnv is like runEnv, with the output topic "out".
func onceEnv(t *testing.T, keys ...string) *testEnv {
	b := newEnvWith(t, testutil.WithTopic("t", 1), testutil.WithTopic("out", 1))
	if len(keys) > 0 {
		b.produceKeys(0, keys...)
	}
	return b
}

// emitOffset emits the message's offset under its key.
func emitOffset(_ context.Context, m *marshal.Message) error {
	return m.Emit(marshal.Output{Topic: "out", Key: m.Key, Value: strconv.AppendInt(nil, m.Offset, 10)})
}

// emitUnlessBad is emitOffset, except that messages with the key "bad" fail after they have emitted.
func emitUnlessBad(ctx context.Context, m *marshal.Message) error {
	if err := emitOffset(ctx, m); err != nil || string(m.Key) != "bad" {
		return err
	}
	return errDeclined
}

// committedRecords returns what franz-go reads with read_committed from a topic of one partition. It
// waits for the transactions that are open.
func (b *testEnv) committedRecords(topic string) (records []*kgo.Record) {
	b.t.Helper()
	sentinel := fmt.Sprint("sentinel ", sentinels.Add(1))
	_, err := b.Produce(topic, 0, testutil.Message{Key: []byte("sentinel"), Value: []byte(sentinel)})
	require.NoError(b.t, err)
	client := b.Kgo(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(50*time.Millisecond))
	defer client.Close()
	for {
		fetches := client.PollFetches(within(b.t, 2*patience))
		require.NoError(b.t, fetches.Err())
		for _, r := range fetches.Records() {
			if string(r.Value) == sentinel {
				return records
			} else if string(r.Key) != "sentinel" {
				records = append(records, r)
			}
		}
	}
}

// committedOutputs returns the committed outputs of emitOffset.
func (b *testEnv) committedOutputs() (offsets []int64) {
	b.t.Helper()
	for _, r := range b.committedRecords("out") {
		offset, err := strconv.ParseInt(string(r.Value), 10, 64)
		require.NoError(b.t, err)
		offsets = append(offsets, offset)
	}
	return offsets
}

// awaitCheckpoint waits until transactions have committed t/0 exactly up to offset end, and the worker
// has received the last EndTxn response. A fault that is added afterwards cannot affect that response.
func (b *testEnv) awaitCheckpoint(end int64) {
	b.t.Helper()
	eventually(b.t, fmt.Sprint("a checkpoint up to ", end), func() bool {
		offset, metadata, _ := b.Committed(txn.Group(testGroup), "t", 0)
		c, err := txn.Parse(offset, metadata)
		return err == nil && c.End() == end
	})
	synctest.Wait() // the broker shows the checkpoint before it sends the response
}

// kill simulates a worker's crash: it disconnects the worker permanently and closes it.
func (b *testEnv) kill(w *runWorker) {
	b.Crash(w.m)
	_ = w.m.Close(within(b.t, 10*time.Millisecond))
}

// dieWithRanges starts a worker that commits the outputs of offsets 1 and 2, but not of 0, and then kills it.
func (b *testEnv) dieWithRanges() {
	b.t.Helper()
	b.produceKeys(0, "bad", "a", "b")
	w := b.runWorker("dying", once, marshal.RunOptions{}, emitUnlessBad)
	eventually(b.t, "two outputs", func() bool { return len(b.committedOutputs()) == 2 })
	b.WaitCommitted("t", 0, 0)
	b.kill(w)
}

func TestExactlyOnceCommitsOutputsAndUpdatesKafkaOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t, "a", "filtered", "a")
		b.transact("t", 0, false, "aborted") // offsets 3 and 4
		b.produceKeys(0, "a", "filtered")
		b.transact("t", 0, false, "aborted")
		w := b.runWorker("a", once, marshal.RunOptions{}, func(ctx context.Context, m *marshal.Message) error {
			if string(m.Key) == "filtered" {
				return nil
			} else if err := emitOffset(ctx, m); err != nil || marshal.Attempt(ctx) > 1 {
				return err
			}
			return errDeclined
		})
		b.WaitCommitted("t", 0, 9)
		assert.Equal(t, []int64{0, 2, 5}, b.committedOutputs())
		healthy(t, w)
	})
}

func TestExactlyOnceNeedsRunAndRecentBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t, "a")
		c := b.consumer(b.marshaler("a"), once, "t")
		_, err := c.FetchMessage(within(t, patience))
		assert.ErrorIs(t, err, marshal.ErrRunConflict)
		for _, err := range c.Claims(within(t, patience)) {
			assert.ErrorIs(t, err, marshal.ErrRunConflict)
		}

		ancient := newEnvWith(t, testutil.WithTopic("t", 1), testutil.WithKafkaVersion("2.7"))
		_, err = ancient.marshaler("a").NewConsumer([]string{"t"}, once)
		assert.ErrorContains(t, err, "marshal: ConsumerOptions.ExactlyOnce: ")

		old := newEnvWith(t, testutil.WithTopic("t", 1), testutil.WithKafkaVersion("3.7"))
		assert.True(t, old.runWorker("a", once, marshal.RunOptions{}, emitOffset).logs.WaitFor("warning", "KAFKA-17507"))
	})
}

func TestExactlyOnceHoldsForRunAndRunBatchOnOneMarshaler(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t, cycleKeys(100, 7)...)
		b.CreateFilled("u", 100)
		w := b.runWorker("a", once, marshal.RunOptions{}, emitOffset)
		c := b.consumer(w.m, once, "u")
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() {
			assert.NoError(t, c.RunBatch(t.Context(), func(ctx context.Context, batch []*marshal.Message) error {
				for _, m := range batch {
					assert.NoError(t, emitOffset(ctx, m))
				}
				return nil
			}, marshal.BatchOptions{}, marshal.RunOptions{}))
		})
		b.WaitCommitted("t", 0, 100)
		b.WaitCommitted("u", 0, 100)
		assert.ElementsMatch(t, slices.Repeat(upTo(100), 2), b.committedOutputs())
	})
}

func TestExactlyOnceHoldsThroughAFailingKeyAHandoverAndAKill(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, stages, perStage = 2, 4, 2500 // the integration test has 100,000 messages
		b := newEnvWith(t, testutil.WithTopic("t", partitions), testutil.WithTopic("out", 1))
		keys := cycleKeys(perStage, 250)
		for i := 3; i < perStage; i += 250 {
			keys[i] = "bad"
		}
		produce := func() {
			for p := range int32(partitions) {
				b.produceKeys(p, keys...)
			}
		}
		handler := func(_ context.Context, m *marshal.Message) error {
			if string(m.Key) == "bad" {
				return errDeclined
			}
			return m.Emit(marshal.Output{Topic: "out", Key: fmt.Appendf(nil, "%d/%s", m.Partition, m.Key), Value: strconv.AppendInt(nil, m.Offset, 10)})
		}
		produce()
		first := b.runWorker("a", once, marshal.RunOptions{}, handler)
		eventually(t, "the first commit", func() bool { return first.Stats().Handled > 0 })
		produce()
		second := b.runWorker("b", once, marshal.RunOptions{}, handler)
		waitForBalance(t, partitions, first.m, second.m)

		unanswered := b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.LoseAnswers})
		produce()
		require.NoError(t, unanswered.Wait(within(t, patience), 1))
		b.kill(first)
		produce()
		for p := range int32(partitions) {
			eventually(t, "everything but the failing key", func() bool {
				offset, metadata, _ := b.Committed(txn.Group(testGroup), "t", p)
				c, _ := txn.Parse(offset, metadata)
				finished := c.Next
				for _, r := range c.Ranges {
					finished += r.To - r.From
				}
				return finished == stages*(perStage-perStage/250)
			})
		}
		records, last := b.committedRecords("out"), map[string]int{}
		assert.Equal(t, partitions*stages*(perStage-perStage/250), len(records))
		for _, r := range records {
			offset, err := strconv.Atoi(string(r.Value))
			require.NoError(t, err)
			if before, seen := last[string(r.Key)]; seen && offset != before+250 || !seen && offset >= 250 {
				t.Fatalf("key %s has offset %d after %d", r.Key, offset, before)
			}
			last[string(r.Key)] = offset
		}
	})
}

func TestExactlyOnceFencesAWorkerThatDiedInATransaction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t)
		first := b.runWorker("a", once, marshal.RunOptions{}, emitOffset)
		b.awaitCheckpoint(0)
		fenced := b.watchFences(first)
		dropped := b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.Drop})
		b.produceKeys(0, "a")
		require.NoError(t, dropped.Wait(within(t, patience), 1))
		b.kill(first)
		b.runWorker("b", once, marshal.RunOptions{}, emitOffset).awaitPosition(1)
		assert.Positive(t, fenced.Hits())
		assert.Equal(t, []int64{0}, b.committedOutputs())
	})
}

func TestExactlyOnceKeepsFinishedRangesAcrossALeaderElection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic("t", 1), testutil.WithTopic("out", 1))
		b.dieWithRanges()
		require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, 1-b.Kfake().LeaderFor("t", 0)))
		unanswered := b.Faults().Add(testutil.Fault{Client: "b", Keys: []kmsg.Key{kmsg.OffsetForLeaderEpoch}, Do: testutil.Cut})
		w := b.runWorker("b", once, marshal.RunOptions{}, emitOffset)
		w.awaitProblem("checkpoint of t/0")
		assert.Zero(t, w.Stats().Handled)
		unanswered.Remove()
		w.awaitPosition(3)
		assert.ElementsMatch(t, upTo(3), b.committedOutputs())
	})
}

func TestExactlyOnceRepeatsOutputsOnlyAfterASeekOrOffsetReset(t *testing.T) {
	seek := func(b *testEnv) { require.NoError(b.t, b.marshaler("tool").Seek(within(b.t, patience), "t", 0, 0)) }
	reset := func(b *testEnv) { b.SetOffset("t", 0, 0) }
	forget := func(b *testEnv) { require.NoError(b.t, b.RecreateTopic(marshal.MarshalTopic, lease.Shards, nil)) }
	evict := func(b *testEnv) {
		m := b.marshaler("bystander")
		eventually(b.t, "the eviction", func() bool { return memberCount(m) == 1 })
		m.Terminate()
	}
	for name, test := range map[string]struct {
		steps   []func(*testEnv)
		repeats bool
	}{
		"none":                            {nil, false},
		"none, and the history is lost":   {[]func(*testEnv){forget}, false},
		"to the same offset":              {[]func(*testEnv){seek}, true},
		"a reset by Kafka's tools":        {[]func(*testEnv){evict, reset}, true},
		"a reset without a history":       {[]func(*testEnv){forget, reset}, true},
		"a Seek, and the history is lost": {[]func(*testEnv){evict, func(b *testEnv) { seek(b); forget(b) }}, true},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := onceEnv(t)
			b.dieWithRanges()
			for _, step := range test.steps {
				step(b)
			}
			b.runWorker("b", once, marshal.RunOptions{}, emitOffset).awaitPosition(3)
			want := upTo(3)
			if test.repeats {
				want = append(want, 1, 2)
			}
			assert.ElementsMatch(t, want, b.committedOutputs())
		})
	}
}

func TestExactlyOnceSeekRepeatsOnlyThatPartitionOfAWholeTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 2), testutil.WithTopic("out", 1))
		options := marshal.ConsumerOptions{ExactlyOnce: true, ClaimEntireTopic: true}
		b.produceKeys(1, "a")
		w := b.runWorker("a", options, marshal.RunOptions{}, emitOffset)
		b.WaitCommitted("t", 1, 1)
		unanswered := b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.LoseAnswers})
		b.produceKeys(0, "a", "a", "a")
		require.NoError(t, unanswered.Wait(within(t, patience), 1))
		b.kill(w)
		require.NoError(t, b.marshaler("tool").Seek(within(t, patience), "t", 1, 0))
		b.runWorker("b", options, marshal.RunOptions{}, emitOffset)
		b.WaitCommitted("t", 0, 3)
		eventually(t, "the repeated output", func() bool { return len(b.committedOutputs()) >= 5 })
		assert.ElementsMatch(t, []int64{0, 0, 0, 1, 2}, b.committedOutputs())
	})
}

func TestExactlyOnceNamesARefusedOutputAndSkipFreesItsKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t, "a", "b", "a", "b")
		w := b.runWorker("a", once, marshal.RunOptions{}, func(ctx context.Context, m *marshal.Message) error {
			if err := emitOffset(ctx, m); err != nil || m.Offset > 0 {
				return err
			}
			return m.Emit(marshal.Output{Topic: "missing"})
		})
		assert.ErrorContains(t, w.awaitProblem("missing"), "offset 0")
		b.awaitCheckpoint(4)
		admin := b.admin()
		eventually(t, "Why to name the message", func() bool {
			d, err := admin.Why(within(t, patience), testGroup, "t", 0)
			return err == nil && strings.Contains(fmt.Sprint(d), "-offset 0")
		})
		_, err := admin.Skip(within(t, patience), testGroup, "t", 0, 0, marshal.ControlOptions{})
		require.NoError(t, err)
		w.awaitPosition(4)
		assert.Equal(t, []int64{1, 3, 2}, b.committedOutputs())
		healthy(t, w)
	})
}

func TestExactlyOnceSkipKeepsTheKeyBlockedUntilTheTransactionEnds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t)
		w, admin := b.runWorker("a", once, marshal.RunOptions{}, emitOffset), b.admin()
		b.awaitCheckpoint(0)
		held := b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.Freeze})
		b.produceKeys(0, "a")
		require.NoError(t, held.Wait(within(t, patience), 1))
		b.produceKeys(0, "a", "a")
		// Offset 0 is in the transaction. Offset 1 stays buffered only until the transaction times out,
		// so it is skipped first.
		for _, offset := range []int64{1, 0} {
			_, err := admin.Skip(within(t, patience), testGroup, "t", 0, offset, marshal.ControlOptions{})
			require.NoError(t, err)
		}
		held.Remove()
		w.awaitPosition(3)
		assert.Contains(t, [][]int64{{0, 2}, {2}}, b.committedOutputs(), "the transaction may have timed out")
	})
}

func TestExactlyOnceWritesADeadLetterInTheTransactionAndReplaysIt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t)
		require.NoError(t, b.CreateTopic("dead", 1, nil))
		var fixed atomic.Bool
		w := b.runWorker("a", once, marshal.RunOptions{MaxAttempts: 1, DeadLetterTopic: "dead"}, func(ctx context.Context, m *marshal.Message) error {
			if fixed.Load() {
				return emitOffset(ctx, m)
			}
			return emitUnlessBad(ctx, m)
		})
		b.awaitCheckpoint(0)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.Cut, Count: 1})
		b.produceKeys(0, "bad", "a")
		w.awaitPosition(2)
		assert.Len(t, b.committedRecords("dead"), 1)
		assert.Equal(t, []int64{1}, b.committedOutputs())

		fixed.Store(true)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.CutAnswers, Count: 1})
		_, err := b.admin().ReplayMessage(within(t, patience), testGroup, "t", 0, 0, marshal.ReplayOptions{})
		require.NoError(t, err)
		assert.Equal(t, []int64{1, 0}, b.committedOutputs())
	})
}

func TestTurningExactlyOnceOnAndOffLosesAndRepeatsNoOutput(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t)
		var w *runWorker
		for i, options := range []marshal.ConsumerOptions{{}, once, {}, once} {
			options.DrainTimeout = patience // a drain that times out may repeat outputs
			next := b.runWorker(fmt.Sprint("worker", i), options, marshal.RunOptions{}, emitOffset)
			if options.ExactlyOnce {
				assert.ErrorContains(t, next.awaitProblem("reads t without ExactlyOnce"), fmt.Sprint("member worker", i-1))
				eventually(t, "a notice in State", func() bool { return len(w.m.State().Notices) == 1 })
			}
			if b.produceKeys(0, "a", "a"); w != nil {
				w.stop()
			}
			w = next
			b.produceKeys(0, "a", "a")
			w.awaitPosition(int64(4 * (i + 1)))
			healthy(t, w)
		}
		assert.Equal(t, upTo(16), b.committedOutputs())
	})
}

func TestOutputsWaitingForATransactionCountTowardsMaxBufferedBytes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := onceEnv(t)
		var calls atomic.Int64
		w := b.runWorker("a", marshal.ConsumerOptions{ExactlyOnce: true, MaxBufferedBytes: 1 << 20}, marshal.RunOptions{Concurrency: 1},
			func(_ context.Context, m *marshal.Message) error {
				calls.Add(1)
				return m.Emit(marshal.Output{Topic: "out", Value: make([]byte, 100<<10)})
			})
		b.awaitCheckpoint(0)
		held := b.Faults().Add(testutil.Fault{Client: "a", Keys: endTxn, Do: testutil.Freeze})
		b.produceKeys(0, cycleKeys(60, 60)...)
		require.NoError(t, held.Wait(within(t, patience), 1))
		testenv.WaitTicks(t, 20, 10*time.Millisecond)
		assert.LessOrEqual(t, calls.Load(), int64(15))
		held.Remove()
		w.awaitPosition(60)
		assert.Len(t, b.committedRecords("out"), 60)
	})
}
