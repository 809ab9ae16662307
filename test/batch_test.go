package test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// batchWorker starts a member that calls RunBatch on "t". Its drains never time out.
func (b *testEnv) batchWorker(client string, lease time.Duration, bo marshal.BatchOptions, ro marshal.RunOptions, handler marshal.BatchHandler) *runWorker {
	w := &runWorker{t: b.t, done: make(chan struct{}), m: b.marshaler(client, marshal.WithLease(lease, 0))}
	w.Consumer = b.consumer(w.m, endlessDrain, "t")
	ro.RetryBackoffMin, ro.RetryBackoffMax = time.Millisecond, 100*time.Millisecond
	var ctx context.Context
	ctx, w.cancel = context.WithCancel(b.t.Context())
	go func() {
		defer close(w.done)
		w.err = w.RunBatch(ctx, handler, bo, ro)
	}()
	b.t.Cleanup(func() { _ = w.wait() })
	return w
}

func batchOffsets(ms []*marshal.Message) (offsets []int64) {
	for _, m := range ms {
		offsets = append(offsets, m.Offset)
	}
	return offsets
}

// writtenRows collects the offsets of successful batches of one partition.
type writtenRows struct {
	mu      sync.Mutex
	offsets []int64
}

func (r *writtenRows) write(_ context.Context, ms []*marshal.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.offsets = append(r.offsets, batchOffsets(ms)...)
	return nil
}

func (r *writtenRows) sorted() []int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(slices.Values(r.offsets))
}

const ledgerPartitions, ledgerKeys = 4, 25 // Each partition's messages cycle through ledgerKeys keys.

// batchLedger is a sink that takes 20 ms for a batch, and checks the order of each key.
type batchLedger struct {
	handled atomic.Int64

	mu                   sync.Mutex
	counts               [ledgerPartitions][ledgerKeys]int64
	holder               [ledgerPartitions][ledgerKeys]*marshal.Message // the first message of the running batch that has this key
	unexpected, overlaps int
	longest              time.Duration
}

func (l *batchLedger) write(_ context.Context, ms []*marshal.Message) error {
	began := time.Now()
	l.mu.Lock()
	for _, m := range ms {
		p, key := m.Partition, m.Offset%ledgerKeys
		if holder := l.holder[p][key]; holder != nil && holder != ms[0] {
			l.overlaps++
		}
		if m.Offset/ledgerKeys != l.counts[p][key] {
			l.unexpected++
		}
		l.holder[p][key], l.counts[p][key] = ms[0], m.Offset/ledgerKeys+1
	}
	l.mu.Unlock()
	time.Sleep(20 * time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range ms {
		l.holder[m.Partition][m.Offset%ledgerKeys] = nil
	}
	l.longest = max(l.longest, time.Since(began))
	l.handled.Add(int64(len(ms)))
	return nil
}

func TestRunBatchHandoversRepeatNothingAndDoNotWait(t *testing.T) {
	for name, c := range map[string]struct {
		wait   time.Duration
		moves  int
		loaded bool // messages keep arriving during a handover
	}{
		"under load": {wait: 10 * time.Second, moves: int(rounds.Count(10, 3)), loaded: true},
		// The partial batch never fills up, so a handover that waited for a full batch would never end.
		"with a partial batch": {wait: time.Hour, moves: 2},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			var ledger batchLedger
			var produced int64
			produce := func() {
				if produced-ledger.handled.Load() > 2000 {
					return
				}
				for p := range int32(ledgerPartitions) {
					b.produceKeys(p, cycleKeys(ledgerKeys, ledgerKeys)...)
				}
				produced += ledgerPartitions * ledgerKeys
			}
			start := func(client string, wait time.Duration) *runWorker {
				return b.batchWorker(client, marshal.LeaseTTL, marshal.BatchOptions{Size: 333, Wait: wait}, marshal.RunOptions{}, ledger.write)
			}
			work := func(w *runWorker) {
				before := w.Stats().Handled
				eventually(t, "two batches", func() bool { produce(); return w.Stats().Handled > before+333 })
			}
			var longest time.Duration
			handOver := func(began time.Time, to *runWorker, partitions int) {
				eventually(t, "the handover", func() bool {
					if c.loaded {
						produce()
					}
					return len(ownedPartitions(to.Consumer)) == partitions
				})
				longest = max(longest, time.Since(began))
			}

			w := start("first", c.wait)
			for i := range c.moves {
				work(w)
				began := time.Now()
				next := start(fmt.Sprint("w", i), c.wait)
				handOver(began, next, ledgerPartitions/2)
				work(next)
				began = time.Now()
				w.cancel()
				handOver(began, next, ledgerPartitions)
				w.stop()
				w = next
			}
			w.stop()
			last := start("last", time.Millisecond)
			eventually(t, "every message", func() bool { return ledger.handled.Load() >= produced })
			last.stop()

			t.Logf("%d messages; longest handover %v, with joining; longest batch %v", produced, longest, ledger.longest)
			assert.Equal(t, produced, ledger.handled.Load())
			assert.Zero(t, ledger.unexpected, "messages lost, repeated or out of key order")
			assert.Zero(t, ledger.overlaps, "one key in two batches")
		})
	}
}

func TestRunBatchDeadLettersOnlyTheBadRowAndReplaysIt(t *testing.T) {
	const n, bad = 1000, 637
	for _, keys := range []int{n, 100, 1} {
		simulateSubtest(t, fmt.Sprint(keys, " keys"), func(t *testing.T) {
			b := runEnv(t, cycleKeys(n, keys)...)
			require.NoError(t, b.CreateTopic("dead", 1, nil))
			var rows writtenRows
			var calls atomic.Int64
			options := marshal.RunOptions{MaxAttempts: 3, DeadLetterTopic: "dead"}
			w := b.batchWorker("a", marshal.LeaseTTL, marshal.BatchOptions{Size: n, Wait: time.Hour}, options, func(ctx context.Context, ms []*marshal.Message) error {
				calls.Add(1)
				if !marshal.IsReplay(ctx) && slices.Contains(batchOffsets(ms), bad) {
					return errDeclined
				}
				return rows.write(ctx, ms)
			})
			w.awaitPosition(n)
			t.Log("calls:", calls.Load())
			assert.LessOrEqual(t, calls.Load(), int64(25))
			assert.Equal(t, slices.Delete(upTo(n), bad, bad+1), rows.sorted())

			_, letters, err := b.Offsets("dead", 0)
			require.NoError(t, err)
			assert.EqualValues(t, 1, letters)
			require.NoError(t, w.Flush(within(t, patience)))
			result, err := b.admin().Replay(within(t, patience), testGroup, marshal.DeadLetterFilter{DeadLetterTopic: "dead"}, marshal.ReplayOptions{})
			require.NoError(t, err)
			assert.Equal(t, 1, result.Handled)
			assert.Equal(t, upTo(n), rows.sorted())
		})
	}
}

func TestRunBatchMakesOneBatchPerWaitPeriodUnderLightTraffic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, n, wait = 12, 600, time.Second
		b := newEnvWith(t, testutil.WithTopic("t", partitions))
		var sent [n]atomic.Int64
		var sizes []int
		var longest time.Duration
		w := b.batchWorker("a", marshal.LeaseTTL, marshal.BatchOptions{Size: 1000, Wait: wait}, marshal.RunOptions{Concurrency: 1}, func(_ context.Context, ms []*marshal.Message) error {
			sizes = append(sizes, len(ms))
			for _, m := range ms {
				longest = max(longest, time.Duration(time.Now().UnixNano()-sent[m.Offset*partitions+int64(m.Partition)].Load()))
			}
			return nil
		})
		eventually(t, "all partitions", func() bool { return len(ownedPartitions(w.Consumer)) == partitions })
		began := time.Now()
		for i := range n {
			time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / 200)))
			sent[i].Store(time.Now().UnixNano())
			b.produceKeys(int32(i%partitions), strconv.Itoa(i))
		}
		w.awaitHandled(n)
		took := time.Since(began)
		w.stop()
		t.Logf("batch sizes %v; longest wait %v", sizes, longest)
		assert.LessOrEqual(t, len(sizes), 1+int(took/wait), "one batch per Wait")
	})
}

func TestSkipDuringABatchFailsNoOtherMessage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b", "a", "b", "a", "c")
		running := make(chan []int64, 1)
		skipped, resume := context.WithCancel(t.Context())
		defer resume()
		var rows writtenRows
		var calls atomic.Int64
		options := marshal.RunOptions{MaxAttempts: 1, OnDeadLetter: func(context.Context, *marshal.Message, error) error { return nil }}
		w := b.batchWorker("a", marshal.LeaseTTL, marshal.BatchOptions{Size: 6, Wait: 500 * time.Millisecond}, options, func(ctx context.Context, ms []*marshal.Message) error {
			if calls.Add(1) == 1 {
				running <- batchOffsets(ms)
				<-skipped.Done()
				<-ctx.Done() // offset 2 hangs
				return ctx.Err()
			}
			return rows.write(ctx, ms)
		})
		require.ElementsMatch(t, upTo(6), awaitValue(t, running, "the batch"))
		b.onCall().skip(2)
		resume()
		w.awaitPosition(6)
		assert.Equal(t, []int64{0, 1, 3, 4, 5}, rows.sorted())
		assert.Zero(t, w.Stats().DeadLettered)
	})
}

func TestCrashDuringABatchRepeatsOnlyThatBatch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, cycleKeys(30, 30)...)
		hung := make(chan []int64, 1)
		var rows writtenRows
		w := b.batchWorker("a", testTTL, marshal.BatchOptions{Size: 10, Wait: time.Hour}, marshal.RunOptions{}, func(ctx context.Context, ms []*marshal.Message) error {
			if offsets := batchOffsets(ms); slices.Contains(offsets, 15) {
				hung <- offsets
				<-t.Context().Done()
				return errDeclined
			}
			return rows.write(ctx, ms)
		})
		unfinished := awaitValue(t, hung, "the batch with offset 15")
		w.awaitHandled(20)
		require.NoError(t, w.Flush(within(t, patience)))
		b.Crash(w.m)
		defer b.Faults().Clear()

		next := b.batchWorker("b", testTTL, marshal.BatchOptions{Wait: time.Millisecond}, marshal.RunOptions{}, rows.write)
		next.awaitPosition(30)
		assert.EqualValues(t, len(unfinished), next.Stats().Handled)
		assert.Equal(t, upTo(30), rows.sorted())
	})
}

func TestRunBatchRejectsInvalidArguments(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a", unhurried), marshal.ConsumerOptions{}, "t")
		h := func(context.Context, []*marshal.Message) error { return nil }
		assert.ErrorContains(t, c.RunBatch(t.Context(), nil, marshal.BatchOptions{}, marshal.RunOptions{}), "RunBatch requires a handler")
		assert.ErrorContains(t, c.RunBatch(t.Context(), h, marshal.BatchOptions{}, marshal.RunOptions{Concurrency: -1}), "Concurrency is -1")
		err := c.RunBatch(t.Context(), h, marshal.BatchOptions{Size: -1, Bytes: -2, Wait: -time.Second}, marshal.RunOptions{MaxAttempts: -3})
		for _, problem := range []string{"BatchOptions.Size is -1", "BatchOptions.Bytes is -2", "BatchOptions.Wait is -1s", "MaxAttempts is -3"} {
			assert.ErrorContains(t, err, problem)
		}
		assert.Error(t, marshal.BatchOptions{Size: 1_000_001}.Validate())
		assert.Error(t, marshal.BatchOptions{Wait: 25 * time.Hour}.Validate())
		assert.NoError(t, marshal.BatchOptions{}.Validate())
	})
}

func TestRunBatchMixesPartitionsAndEachMessageKeepsItsFencingToken(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		for _, topic := range []string{"t", "u"} {
			_, err := b.Produce(topic, 0, testutil.Message{Value: []byte(topic)})
			require.NoError(t, err)
		}
		c := b.consumer(b.marshaler("a", unhurried), marshal.ConsumerOptions{}, "t", "u")
		ctx, stop := context.WithTimeout(t.Context(), patience)
		defer stop()
		var deadLetter *marshal.Message
		require.NoError(t, c.RunBatch(ctx, func(_ context.Context, ms []*marshal.Message) error {
			tokens, want := map[string]int64{}, map[string]int64{}
			for _, m := range ms {
				tokens[m.Topic] = m.Token()
			}
			for _, p := range c.Stats().Partitions {
				want[p.Topic] = p.Token
			}
			assert.Equal(t, want, tokens)
			ms[1].Topic, ms[1].Value[0] = "changed", '-'
			return fmt.Errorf("insert: %w", marshal.BatchErrors{ms[1]: marshal.Permanent(errors.New("bad row"))})
		}, marshal.BatchOptions{Size: 2, Wait: time.Hour}, marshal.RunOptions{OnDeadLetter: func(_ context.Context, m *marshal.Message, cause error) error {
			assert.EqualError(t, cause, "bad row")
			deadLetter = m
			stop()
			return nil
		}}))
		require.NotNil(t, deadLetter)
		assert.Equal(t, deadLetter.Topic, string(deadLetter.Value))
		assert.Positive(t, deadLetter.Token())
		assert.EqualValues(t, 1, c.Stats().Handled)
	})
}

func TestBatchErrorsTextIsShortAndDeterministic(t *testing.T) {
	failed := marshal.BatchErrors{new(marshal.Message): nil}
	assert.EqualError(t, failed, "no message of the batch failed")
	for i := range 1000 {
		failed[marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "t", Partition: 2, Offset: int64(7 + i/10)}, 1)] = fmt.Errorf("row %d%s", i, strings.Repeat("x", 5000))
	}
	assert.EqualError(t, failed, "1000 messages of the batch failed, the first at t/2 offset 7: row 0"+strings.Repeat("x", 495))
	assert.EqualError(t, marshal.BatchErrors{nil: errors.New("bad row")}, "1 message of the batch failed: /0 offset 0: bad row")
}

func TestBatchErrorsErrIsNilUnlessAMessageFailed(t *testing.T) {
	good, bad := new(marshal.Message), new(marshal.Message)
	for _, none := range []marshal.BatchErrors{nil, {}, {good: nil}, {good: nil, bad: nil}} {
		assert.True(t, none.Err() == nil, "%#v", none)
	}
	failed := marshal.BatchErrors{good: nil, bad: errors.New("bad row")}
	assert.Equal(t, failed, failed.Err())
}
