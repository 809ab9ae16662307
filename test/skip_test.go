package test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestSkipFinishesExactlyItsMessage(t *testing.T) {
	for _, reader := range []string{"channel", "fetch", "batches"} {
		for _, strict := range []bool{false, true} {
			simulateSubtest(t, fmt.Sprint(reader, " strict=", strict), func(t *testing.T) {
				b := runEnv(t, cycleKeys(6, 1)...)
				c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{StrictOrdering: strict, ClaimEntireTopic: reader == "fetch"}, "t")
				poison, events := testenv.FetchUncommitted(t, c, 1)[0], listen(t, c)
				if reader == "channel" && !strict {
					eventually(t, "offset 1 in the channel", func() bool { return len(c.ConsumeChannel()) == 1 })
				}
				b.onCall().skip(3, 3, 5, 1, 0)
				assert.EqualValues(t, 3, events.Wait(t, marshal.MessageSkipped).Offset)

				var got []int64
				for len(got) < 2 {
					var batch marshal.Batch
					switch reader {
					case "channel":
						batch.Messages = []marshal.Message{*awaitValue(t, c.ConsumeChannel(), "a message")}
					case "fetch":
						batch.Messages = []marshal.Message{*testenv.FetchUncommitted(t, c, 1)[0]}
					default:
						batch = *firstOf(t, c.Batches(within(t, patience)))
					}
					for _, m := range batch.Messages {
						got = append(got, m.Offset)
					}
					position, _ := c.Position("t", 0)
					assert.Equal(t, batch.Messages[0].Offset, position)
					require.NoError(t, batch.Commit())
				}
				assert.Equal(t, []int64{2, 4}, got)
				rest := collect(t, c)
				b.WaitCommitted("t", 0, 6)
				assert.Zero(t, rest.Count())
				assert.NoError(t, poison.Commit(), "a late commit is harmless")
			})
		}
	}
}

func TestSkipFreesTheKeyOfAFailedMessage(t *testing.T) {
	for name, test := range map[string]struct {
		err      error
		consumer marshal.ConsumerOptions
		run      marshal.RunOptions
	}{
		"waiting retry":      {err: errDeclined, run: marshal.RunOptions{RetryBackoffMin: time.Hour}},
		"blocked key":        {err: marshal.Permanent(errDeclined)},
		"strict ordering":    {err: marshal.Permanent(errDeclined), consumer: marshal.ConsumerOptions{StrictOrdering: true}},
		"failed dead letter": {err: marshal.Permanent(errDeclined), run: marshal.RunOptions{DeadLetterTopic: "missing"}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := runEnv(t, "a", "a", "a", "a")
			w := b.runWorker("a", test.consumer, test.run, nil)
			w.expect(0)[0].result <- test.err
			require.True(t, w.logs.WaitFor("warning", "offset 0 failed"))
			op := b.onCall()
			op.skip(1)
			w.expectNone() // offset 2 still waits for offset 0
			op.skip(0)
			w.expect(2)[0].result <- nil
			w.expect(3)[0].result <- nil
			w.awaitPosition(4)
			w.awaitHandled(2)
			assert.NotErrorIs(t, w.Healthy(), marshal.ErrHandlerFailed)
		})
	}
}

func TestSkipCancelsOnlyItsHandlerAndWaitsForIt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b", "a", "a")
		w := b.runWorker("a", marshal.ConsumerOptions{DrainTimeout: time.Minute}, marshal.RunOptions{}, nil)
		calls := w.expect(0, 1)
		b.onCall().skip(0)
		assert.ErrorIs(t, context.Cause(calls[0].ctx), marshal.ErrSkipped)
		assert.NoError(t, calls[1].ctx.Err())
		w.awaitPosition(1)
		w.expectNone() // the cancelled handler still blocks its key

		calls[0].result <- errDeclined
		next := w.expect(2)[0]
		assert.NoError(t, next.ctx.Err())
		w.expectNone() // offset 0 is not retried
		next.result <- nil
		last := w.expect(3)[0]
		assert.NoError(t, last.ctx.Err())
		last.result <- nil
		calls[1].result <- nil
		w.awaitPosition(4)
	})
}

func TestSkipFreesTheKeyAndConcurrencySlotOfAHungHandler(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "a", "b", "a")
		w := b.runWorker("a", marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, marshal.RunOptions{Concurrency: 1}, nil)
		hung := w.expect(0)[0]
		b.onCall().skip(0)
		next := w.expect(1)[0]
		assert.True(t, w.logs.WaitFor("warning", "t/0: the call for skipped offset 0 has not returned"))

		hung.result <- errDeclined
		w.expectNone() // the Concurrency limit applies again
		next.result <- nil
		w.expect(2)[0].result <- nil
		w.expect(3)[0].result <- nil
		w.awaitPosition(4)
	})
}

func TestSkipAppliesToAMessageWhoseKeyFunctionIsRunning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b", "c")
		entered := make(chan bool, 3)
		keying, release := context.WithCancel(t.Context())
		defer release()
		w := b.runWorker("a", marshal.ConsumerOptions{}, marshal.RunOptions{Key: func(m *marshal.Message) []byte {
			entered <- true
			<-keying.Done()
			return m.Key
		}}, nil)
		awaitValue(t, entered, "the key function")
		b.onCall().skip(1)
		release()
		w.expect(0, 2)
		w.expectNone()
	})
}

func TestSkipSurvivesAnOwnerChangeButNotASeek(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, cycleKeys(6, 1)...)
		first := b.marshaler("a")
		testenv.FetchUncommitted(t, b.consumer(first, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "t"), 2)
		op := b.onCall()
		op.skip(1)
		heal := b.cutOff(first)
		watcher := b.marshaler("b")
		eventually(t, "the eviction", func() bool { return memberCount(watcher) == 1 })
		op.skip(3) // the partition has no owner at this point

		c := b.consumer(watcher, marshal.ConsumerOptions{}, "t")
		offsets := func(n int) (got []int64) {
			for _, m := range testenv.FetchUncommitted(t, c, n) {
				got = append(got, m.Offset)
			}
			return got
		}
		assert.Equal(t, []int64{0, 2, 4, 5}, offsets(4))
		require.NoError(t, c.Seek(within(t, patience), "t", 0, 0))
		assert.Equal(t, upTo(6), offsets(6))
		heal()
	})
}

func TestSkipMovesTheOffsetOfAPausedPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "a", "a")
		w := b.runWorker("a", marshal.ConsumerOptions{StrictOrdering: true}, marshal.RunOptions{}, nil)
		skipped := w.expect(0)[0]
		op := b.onCall()
		op.pause(0)
		op.skip(1, 0)
		b.WaitCommitted("t", 0, 2)
		skipped.result <- nil
		w.expectNone()
		op.resume(0)
		w.expect(2)
	})
}

func TestSkipAndResumeCommandsInOneRecordBatchApplyTogether(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, cycleKeys(5, 1)...)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		eventually(t, "offset 0 in the channel", func() bool { return len(ch) == 1 })
		b.onCall().pause(0)

		var batch []testutil.Message
		add := func(rec lease.Record) {
			rec.Version, rec.Instance, rec.Seq = lease.WireVersion, lease.InstanceID{9}, uint64(len(batch)+1)
			batch = append(batch, testutil.Message{Key: []byte(testGroup), Value: wire.AppendRecord(nil, &rec)})
		}
		add(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "tool", TTL: lease.MaxTTL, MaxVersion: extension.Level}})
		for _, command := range []extension.Control{{Kind: extension.Skip}, {Kind: extension.Skip, Offset: 1}, {Kind: extension.Resume}} {
			command.Key.Topic = "t"
			add(lease.Record{Kind: lease.KindDirective, Directive: command.Directive()})
		}
		first := make(chan *marshal.Message, 1)
		go func() { first <- <-ch }()
		_, err := b.Produce(marshal.MarshalTopic, lease.ShardOf(testGroup), batch...)
		require.NoError(t, err)
		m := awaitValue(t, first, "a message")
		assert.EqualValues(t, 2, m.Offset)
		require.NoError(t, m.Commit())
	})
}

func TestSkipMovesPastUndecodableRecords(t *testing.T) {
	for name, test := range map[string]struct {
		damage    func([]byte) []byte
		bad, want []int64
	}{
		"record": {func(b []byte) []byte {
			second := 61 + 1 + int(b[61]>>1)
			b[second+4] = 0x7e // corrupts the second record: its key length exceeds the record's length
			return testenv.FixChecksum(b)
		}, []int64{2}, []int64{0, 1, 3, 4}},
		"batch": {func(b []byte) []byte { b[len(b)-1] ^= 1; return b }, []int64{1, 2, 3}, []int64{0, 4}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := runEnv(t, "a")
			b.produceKeys(0, "b", "c", "d")
			b.produceKeys(0, "e")
			b.OnBatch("t", 0, testenv.ChangeBatchAt(1, test.damage))
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{RetryBackoffMax: 200 * time.Millisecond}, "t")
			got, errs := readAll(t, c)
			eventually(t, "the error", func() bool { return errs.count() > 0 })
			assert.Equal(t, test.bad[0], errs.first().Offset)
			b.onCall().skip(test.bad...)
			b.WaitCommitted("t", 0, 5)
			assert.Equal(t, test.want, got.Offsets("t", 0))
			eventually(t, "recovery", func() bool { return c.Healthy() == nil })
		})
	}
}
