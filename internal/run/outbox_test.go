package run

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/sentinel"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// emitHost is a batchHost whose test acts as the sink, which is the component that writes outputs to
// Kafka. The test takes entries, each a handled message with its outputs, and decides how their writes
// end.
type emitHost struct {
	*batchHost
	members       sync.Map // maps each *message to its member, which is its place in a call
	outbox        atomic.Pointer[output.Outbox]
	woken, urgent atomic.Bool
}

type member struct {
	call  *Call
	index int
}

type emitSetup struct {
	batchSetup
	batches, transactions bool
}

// startEmitting calls the handler for each message, through Run or RunBatch.
func startEmitting(t *testing.T, s emitSetup, handler func(*emitHost, context.Context, *message) error) *emitHost {
	h := new(emitHost)
	s.Join = func(m *message, call *Call, index int) { h.members.Store(m, member{call, index}) }
	s.Wait, s.quiet, s.CoordinationTopic = time.Millisecond, true, "__marshal"
	if s.transactions {
		s.Transactions = h
	}
	s.prepare = func(b *batchHost) {
		h.batchHost, b.runner.newSink = b, func(*kafka.Client, kafka.History) output.Sink { return h }
		if !s.batches {
			b.runner.batches = nil
			b.runner.config.Handler = func(ctx context.Context, m *message) error { return handler(h, ctx, m) }
		}
	}
	startBatches(t, s.batchSetup, func(ctx context.Context, ms []*message) error {
		failed := failures{}
		for _, m := range ms {
			if err := handler(h, ctx, m); err != nil {
				failed[m] = err
			}
		}
		if len(failed) > 0 {
			return failed
		}
		return nil
	})
	return h
}

// inBothModes runs a test with Run and with RunBatch.
func inBothModes(t *testing.T, test func(*testing.T, emitSetup)) {
	for name, batches := range map[string]bool{"Run": false, "RunBatch": true} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, emitSetup{batches: batches}) }) })
	}
}

func (h *emitHost) Serve(ctx context.Context, from output.Outbox) {
	h.outbox.Store(&from)
	<-ctx.Done()
}

func (h *emitHost) Wake(isUrgent bool) {
	if h.woken.Store(true); isUrgent {
		h.urgent.Store(true)
	}
}

func (h *emitHost) emit(m *message, topic, value string) error {
	of, _ := h.members.Load(m)
	return of.(member).call.Emit(of.(member).index, []output.Output{{Topic: topic, Value: []byte(value)}}, anyTopic)
}

func emitOffset(h *emitHost, _ context.Context, m *message) error {
	return h.emit(m, "out", strconv.FormatInt(m.Offset, 10))
}

// take returns the entries whose outputs wait to be written, sorted by offset. Like the real writer of
// outputs, it checks the queue only if the runner has woken it.
func (h *emitHost) take() []*output.Entry {
	if synctest.Sleep(10 * time.Millisecond); !h.woken.Swap(false) {
		return nil
	}
	entries := (*h.outbox.Load()).Unpack((*h.outbox.Load()).Take(1<<30, nil))
	slices.SortStableFunc(entries, func(a, b *output.Entry) int { return int(a.Offset - b.Offset) })
	return entries
}

// expect takes the entries whose outputs wait to be written, and checks that they have exactly these offsets.
func (h *emitHost) expect(offsets ...int64) []*output.Entry {
	h.t.Helper()
	entries := h.take()
	var got []int64
	for _, e := range entries {
		got = append(got, e.Offset)
	}
	require.Equal(h.t, offsets, got)
	return entries
}

func (h *emitHost) settle(outcome output.Outcome, err error, entries ...*output.Entry) {
	for _, e := range entries {
		e.Outcome, e.Err = outcome, err
	}
	if len(entries) > 0 {
		(*h.outbox.Load()).Settle(entries)
	}
	synctest.Wait()
}

func (h *emitHost) finish(entries ...*output.Entry) { h.settle(output.Finished, nil, entries...) }

func (h *emitHost) finished(offset int64) bool { return h.claims[0].Buffer.FinishedNow()(offset) }

func (h *emitHost) inTransit() int { return h.runner.InFlight(&h.claims[0].Partition).InTransit }

func (h *emitHost) troubles() []Trouble[message] {
	return h.runner.Troubles(h.runner.config.Clock.Mono())
}

func values(entries []*output.Entry) (all []string) {
	for _, e := range entries {
		e.Open()
		for _, r := range e.Records {
			all = append(all, string(r.Value))
		}
	}
	return all
}

func TestMessageIsCommittedAfterItsOutputsAndEarlierOnesOfItsKey(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			if m.Offset >= 2 {
				return nil
			}
			return emitOffset(h, ctx, m)
		})
		h.produceKeys(0, "a", "a", "a", "b", "")
		entries := h.expect(0, 1)
		stats := h.runner.Stats()
		assert.Equal(t, []int64{5, 0, 2}, []int64{stats.Handled, stats.Emitted, stats.PendingOutputs}, "unwritten outputs must not block their key")
		assert.Equal(t, 3, h.inTransit())
		assert.Positive(t, h.claims[0].Buffer.Status().Kept)

		h.finish(entries[1])
		assert.Equal(t, []bool{false, false, false, true, true}, []bool{h.finished(0), h.finished(1), h.finished(2), h.finished(3), h.finished(4)})
		h.finish(entries[0])
		h.requireFinished()
		stats = h.runner.Stats()
		assert.Equal(t, []int64{2, 0}, []int64{stats.Emitted, stats.PendingOutputs})
		assert.Zero(t, h.inTransit())
	})
}

func TestAFailedAttemptDropsItsOutputs(t *testing.T) {
	for name, fail := range map[string]func() error{"error": func() error { return errDeclined }, "panic": func() error { panic("boom") }} {
		t.Run(name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, s emitSetup) {
				var calls [4]atomic.Int32
				h := startEmitting(t, s, func(h *emitHost, _ context.Context, m *message) error {
					call := calls[m.Offset].Add(1)
					if m.Offset != 3 || call == 1 && calls[1].Load() == 1 { // offset 3 emits only in the batch that fails, and that output must be dropped
						assert.NoError(t, h.emit(m, "out", fmt.Sprint(m.Offset, "/", call)))
					}
					if m.Offset == 1 && call == 1 {
						return fail()
					}
					return nil
				})
				h.produceKeys(0, "a", "a", "a", "a")
				synctest.Sleep(time.Minute)
				entries := h.expect(0, 1, 2)
				for i, value := range values(entries) {
					assert.Equal(t, fmt.Sprint(entries[i].Offset, "/", calls[entries[i].Offset].Load()), value)
				}
				h.finish(entries...)
				h.requireFinished()
			})
		})
	}
}

func TestEmitThatRacesWithTheHandlersReturnFailsOrIsWritten(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		var accepted atomic.Int64
		h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			if m.Offset%2 == 0 {
				ctx.Done() // calling Done makes the context end by another code path
			}
			for range 3 {
				go func() {
					for range 5 {
						if h.emit(m, "out", "x") == nil {
							accepted.Add(1)
						}
					}
				}()
			}
			accepted.Add(1)
			return h.emit(m, "out", "x")
		})
		h.produce(0, 500, 500)
		assert.EqualValues(t, len(values(h.take())), accepted.Load())
		h.members.Range(func(m, _ any) bool { return assert.ErrorIs(t, h.emit(m.(*message), "out", "x"), ErrReturned) })
	})
}

func TestARefusedOutputHoldsBackOnlyItsKeyUntilItIsAcceptedOrSkipped(t *testing.T) {
	for _, skip := range []bool{false, true} {
		inBothModes(t, func(t *testing.T, s emitSetup) {
			h := startEmitting(t, s, emitOffset)
			h.produceKeys(0, "a", "a", "b")
			entries := h.expect(0, 1, 2)
			h.settle(output.Refused, kafka.ErrTooLarge, entries[:2]...)
			h.finish(entries[2])
			h.produceKeys(0, "a", "b")
			h.finish(h.expect(4)...)
			assert.Zero(t, h.inTransit(), "a drain must not wait for a refused output")

			trouble := h.troubles()[0]
			c, _ := trouble.Condition()
			assert.Equal(t, extension.Condition{
				Kind: extension.ConditionBlocked, Cause: extension.CauseOutput, Attempts: 1, Failing: 1,
				Reason: "an output is too large; raise max.message.bytes of its topic (topic out)",
			}, c)
			assert.ErrorIs(t, trouble.Err(), kafka.ErrTooLarge)
			assert.ErrorIs(t, trouble.Err(), sentinel.ErrHandlerFailed)
			require.Len(t, h.logged(), 1)
			assert.Contains(t, h.logged()[0], "t/0: offset 0 is not finished: an output is too large")

			h.claims[0].gateClosed.Store(true)
			synctest.Sleep(time.Minute)
			h.expect() // no retry while the partition's delivery is stopped, because a drain would not wait for its result
			h.claims[0].reopen()
			synctest.Sleep(time.Second)
			if retried := h.expect(0); skip {
				h.settle(output.Refused, kafka.ErrTooLarge, retried...)
				h.skip(0, 0)
			} else {
				h.finish(retried...)
			}
			assert.Empty(t, h.troubles())
			h.finish(h.expect(1, 3)...)
			h.requireFinished()
			assert.Zero(t, h.runner.Stats().Retried)
		})
	}
}

func TestFailedOutputWriteIsRetriedAndReportedIfItLasts(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, emitOffset)
		h.produceKeys(0, "a")
		for round := range 3 {
			assert.Empty(t, h.logged(), round)
			e := h.expect(0)[0]
			e.RetryIn = time.Second
			h.settle(output.Again, kafka.ErrNotLeader, e)
			assert.Equal(t, round == 2, len(h.troubles()) > 0)
			assert.Equal(t, 1, h.inTransit())
			h.expect()
			synctest.Sleep(time.Second)
		}
		c, _ := h.troubles()[0].Condition()
		assert.Equal(t, extension.ConditionRetrying, c.Kind)
		assert.Len(t, h.logged(), 1)
		h.finish(h.expect(0)...)
		assert.Empty(t, h.troubles())
		h.requireFinished()
	})
}

func TestOutputToTheCoordinationTopicIsNeverWritten(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, func(h *emitHost, _ context.Context, m *message) error {
			return h.emit(m, []string{"out", "__marshal", "out"}[m.Offset], "x")
		})
		h.produceKeys(0, "a", "a", "a")
		h.finish(h.expect(0)...)
		synctest.Sleep(time.Minute)
		h.expect()
		assert.EqualValues(t, 1, h.troubles()[0].Offset)
		assert.ErrorContains(t, h.troubles()[0].Err(), "coordination topic")
		h.skip(0, 1)
		h.finish(h.expect(2)...)
		h.requireFinished()
	})
}

func TestTheKeyOfASkippedMessageWaitsForTheOutcomeOfItsWrite(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, emitOffset)
		h.produceKeys(0, "a")
		taken := h.expect(0)[0]
		h.produceKeys(0, "a", "a")
		h.expect()
		h.skip(0, 0)
		h.skip(0, 1)
		assert.True(t, taken.Dropped())
		h.expect()
		h.settle(output.Refused, errDeclined, taken)
		h.finish(h.expect(2)...)
		h.requireFinished()
		assert.Empty(t, h.logged())
	})
}

func TestNoOutputIsWrittenWithoutALeaseOrAfterItsClaimEnds(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, emitOffset)
		h.produceKeys(0, "a")
		synctest.Sleep(time.Second)
		h.expireIn(0)
		h.expect()
		synctest.Sleep(time.Minute)
		h.expect()
		h.expireIn(time.Hour)
		synctest.Sleep(recheckLease)
		taken := h.expect(0)[0]

		h.produceKeys(0, "a", "b")
		synctest.Sleep(time.Second)
		position, _ := h.lose(0)
		assert.Zero(t, position)
		assert.True(t, taken.Dropped())
		h.expect()
		h.finish(taken)
		assert.Zero(t, h.claims[0].Buffer.Status().Kept)
		assert.Zero(t, h.runner.Stats().PendingOutputs)
	})
}

func TestAShutdownWaitsForOutputsAndTheirRetries(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.KeepPartitions = true
		h := startEmitting(t, s, emitOffset)
		h.produceKeys(0, "a")
		synctest.Sleep(time.Second)
		h.stop()
		e := h.expect(0)[0]
		assert.True(t, h.urgent.Load())
		e.RetryIn = time.Second
		h.settle(output.Again, kafka.ErrNotLeader, e)
		synctest.Sleep(time.Second)
		require.NoError(t, h.runner.ctx.Err())
		h.finish(h.expect(0)...)
		assert.Error(t, h.runner.ctx.Err(), "the shutdown must end as soon as the outputs are written")
		h.requireFinished()
	})
}

func TestLargeOutputsStopNewCallsAtMaxBufferedBytes(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		const limit, each = 1 << 20, 64 << 10
		s.maxBuffered, s.Concurrency, s.Size = limit, 2, 2
		h := startEmitting(t, s, func(h *emitHost, _ context.Context, m *message) error {
			return h.emit(m, "out", string(make([]byte, each)))
		})
		h.produce(0, 200, 200)
		for written := 0; written < 200; {
			entries := h.take()
			require.NotEmpty(t, entries)
			require.Less(t, len(entries)*each, limit)
			require.Greater(t, int(h.claims[0].Buffer.Status().Kept), len(entries)*each)
			written += len(entries)
			h.finish(entries...)
		}
		assert.True(t, h.urgent.Load())
		h.requireFinished()
	})
}

func TestExactlyOnceCommitsAllMessagesAndDeadLettersThroughTransactions(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.transactions, s.MaxInFlight = true, 3
		h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			if m.Offset != 1 {
				return nil
			}
			return errors.Join(emitOffset(h, ctx, m), Permanent(errDeclined))
		})
		synctest.Wait()
		h.runner.config.DeadLetterTopic, h.runner.config.Client = "dead", new(kafka.Client) // set only now, because Run would look the topic up
		h.produceKeys(0, "a", "a", "a", "a")
		entries := h.expect(0, 1, 2)
		assert.True(t, h.urgent.Load(), "the partition is at MaxInFlight")
		assert.Equal(t, []string{"payload"}, values(entries))
		assert.True(t, entries[1].DeadLetter)
		assert.Equal(t, "dead", entries[1].Records[0].Topic)
		assert.NotEmpty(t, entries[1].Records[0].Headers)
		assert.False(t, h.finished(0))

		h.settle(output.Again, nil, entries...) // the transaction aborts
		h.finish(h.expect(0, 1, 2)...)
		h.finish(h.expect(3)...)
		h.requireFinished()
		stats := h.runner.Stats()
		assert.Equal(t, []int64{3, 1, 0}, []int64{stats.Handled, stats.DeadLettered, stats.Emitted})
	})
}

func TestTransactionIsExpeditedIfMaxInFlightIsReachedBeforeACallReturns(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.transactions, s.MaxInFlight = true, 3
		release := make(chan struct{})
		h := startEmitting(t, s, func(*emitHost, context.Context, *message) error {
			<-release
			return nil
		})
		h.produceKeys(0, "a", "a", "a", "a")
		synctest.Sleep(10 * time.Millisecond)
		close(release)
		entries := h.expect(0, 1, 2)
		assert.True(t, h.urgent.Swap(false))

		h.finish(entries...)
		entries = h.expect(3)
		assert.False(t, h.urgent.Load(), "the partition has room again")
		h.finish(entries...)
		h.requireFinished()
	})
}

func TestTransactionIsExpeditedAtMaxInFlightDespiteOtherPartitionsOutputs(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.transactions, s.MaxInFlight, s.partitions = true, 3, 2
		release := make(chan struct{})
		h := startEmitting(t, s, func(_ *emitHost, _ context.Context, m *message) error {
			if m.Partition == 0 {
				<-release
			}
			return nil
		})
		h.produceKeys(1, "x")
		synctest.Sleep(10 * time.Millisecond)
		h.produceKeys(0, "a", "a", "a", "a")
		h.finish(h.expect(0)...) // the entry of partition 1
		h.urgent.Store(false)

		close(release)
		entries := h.expect(0, 1, 2)
		assert.True(t, h.urgent.Load())
		h.finish(entries...)
		h.finish(h.expect(3)...)
		h.requireFinished()
	})
}

// A bundle is one entry that holds the outputs of many consecutive messages, which saves CPU time.
func TestWritingBundledOutputsCommitsAllTheirMessages(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		s.transactions, s.MaxInFlight = true, 200
		h := startEmitting(t, s, emitOffset)
		h.produce(0, 400, 7)
		for range 2 {
			synctest.Sleep(time.Second)
			entries := (*h.outbox.Load()).Take(1<<30, nil)
			assert.Less(t, len(entries), 20)
			assert.Len(t, values(entries), 200)
			assert.Equal(t, 200, h.inTransit())
			h.finish(entries...)
		}
		h.requireFinished()
		assert.EqualValues(t, 400, h.runner.Stats().Emitted)
	})
}

// The memory limit is as small as one partition's share in a worker with many partitions.
func TestBundledOutputsStayWithinASmallShareOfMaxBufferedBytes(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		const messages, limit = 10, 16 << 10
		s.transactions, s.maxBuffered = true, limit
		h := startEmitting(t, s, emitOffset)
		h.produce(0, messages, messages)
		synctest.Sleep(time.Second)
		assert.Less(t, int(h.claims[0].Buffer.Status().Kept), limit)
		assert.Len(t, h.take(), messages)
	})
}

func TestReturnedCallCannotEmitAndLaterCallsDoNotOverwriteItsOutputs(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		var first member
		var kept []output.Output
		h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			err := emitOffset(h, ctx, m)
			if of, _ := h.members.Load(m); m.Offset == 0 {
				first = of.(member)
				kept = first.call.Emitted(first.index)
			} else {
				assert.ErrorIs(t, first.call.Emit(first.index, kept, anyTopic), ErrReturned)
				assert.Empty(t, first.call.Emitted(first.index))
			}
			return err
		})
		for offset := range int64(5) {
			h.produceKeys(0, "a")
			entries := h.expect(offset)
			assert.Equal(t, []string{strconv.FormatInt(offset, 10)}, values(entries))
			h.finish(entries...)
		}
		assert.Equal(t, []output.Output{{Topic: "out", Value: []byte("0")}}, kept)
	})
}

func TestOnDeadLetterCanEmit(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		var h *emitHost
		s.OnDeadLetter = func(_ context.Context, m *message, _ error) error { return h.emit(m, "dead", "letter") }
		h = startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
			return errors.Join(emitOffset(h, ctx, m), Permanent(errDeclined))
		})
		h.produceKeys(0, "a", "b")
		entries := h.expect(0, 1)
		assert.Equal(t, []string{"letter", "letter"}, values(entries))
		assert.Zero(t, h.runner.Stats().DeadLettered)
		h.finish(entries...)
		assert.EqualValues(t, 2, h.runner.Stats().DeadLettered)
		h.requireFinished()
	})
}

func TestReplayedMessageCountsAsHandledOnlyAfterItsOutputsAreWritten(t *testing.T) {
	inBothModes(t, func(t *testing.T, s emitSetup) {
		h := startEmitting(t, s, emitOffset)
		h.rereadWith(1, 10)
		h.produceKeys(0, "a")
		h.finish(h.expect(0)...)
		p, requests := &h.claims[0].Partition, []*extension.ReplayRequest{replayOf(1, 0, 1)}
		h.runner.Replay(p, requests)
		e := h.expect(0)[0]
		assert.True(t, e.Replay)
		assert.Empty(t, h.runner.Replay(p, requests))
		h.finish(e)
		assert.Equal(t, []extension.ReplayResult{{Request: 1, Outcome: extension.ReplayHandled}}, h.runner.Replay(p, requests))
		h.requireFinished()
	})
}

// Handlers and writes fail, and partitions are handed over or lost. Every output must first appear in
// key order, and may be repeated only after its partition was lost.
func TestOutputsStayInOrderUnderRandomFailures(t *testing.T) {
	const partitions, each, keys = 2, 300, 7
	for seed := range rounds.Count(12, 3) {
		inBothModes(t, func(t *testing.T, s emitSetup) {
			random, loses := rand.New(rand.NewPCG(seed, 0)), seed%3 == 0
			s.partitions, s.transactions, s.Size, s.MaxInFlight, s.RetryBackoffMax = partitions, seed%2 == 0, 20, 50, 100*time.Millisecond
			h := startEmitting(t, s, func(h *emitHost, ctx context.Context, m *message) error {
				time.Sleep(rand.N(time.Millisecond))
				if err := emitOffset(h, ctx, m); err != nil || rand.N(20) == 0 {
					return errDeclined
				}
				return nil
			})
			var written [partitions][keys]int64
			write := func() {
				stopped := map[uint64]bool{}
				for _, e := range h.take() {
					next := &written[e.Input.Key.Partition][e.Offset%keys]
					switch {
					case stopped[e.Sequence]:
						h.settle(output.Again, nil, e)
					case random.IntN(10) == 0:
						stopped[e.Sequence] = true
						h.settle([]output.Outcome{output.Again, output.Refused}[random.IntN(2)], errDeclined, e)
					default:
						require.True(t, e.Offset/keys == *next || loses && e.Offset/keys < *next, "seed %d, offset %d", seed, e.Offset)
						*next = max(*next, e.Offset/keys+1)
						h.finish(e)
					}
				}
			}
			for id := range partitions {
				h.produce(id, each, keys)
			}
			for round := 0; h.claims[0].Buffer.Position()+h.claims[1].Buffer.Position() < partitions*each; round++ {
				require.Less(t, round, 10_000, "seed %d", seed)
				if write(); random.IntN(30) > 0 {
					continue
				}
				id := random.IntN(partitions)
				for c := h.claims[id]; !loses; write() {
					c.gateClosed.Store(true)
					if f := h.runner.InFlight(&c.Partition); f.Calls+f.InTransit == 0 {
						break
					}
				}
				h.restart(id)
			}
			for id := range partitions {
				var sum int64
				for _, n := range written[id] {
					sum += n
				}
				assert.EqualValues(t, each, sum)
			}
			synctest.Sleep(time.Second)
			h.requireFinished()
		})
	}
}

func anyTopic(string) error { return nil }
