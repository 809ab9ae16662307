package test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests cover elections under an owner that has read no record, so that no record batch has told
// it a leader epoch. integration/truncation_test.go has the same cases on real brokers.

// electionWorker is a member whose consumer commits every message of t.
type electionWorker struct {
	*marshal.Marshaler
	consumer *marshal.Consumer
	read     *testenv.Collector
}

// worker starts a worker that reads with Run if o has ExactlyOnce, and otherwise with Messages.
func (e *electionEnv) worker(client, rack string, o marshal.ConsumerOptions) electionWorker {
	return e.workerWith(client, rack, o, o.ExactlyOnce, func(context.Context, *marshal.Message) error { return nil })
}

// workerWith starts a worker that commits each message for which handle returns nil.
func (e *electionEnv) workerWith(client, rack string, o marshal.ConsumerOptions, useRun bool, handle func(context.Context, *marshal.Message) error) electionWorker {
	config := e.Config(client)
	config.RackID = rack
	m := e.marshaler(client, marshal.WithSaramaConfig(config), e.logger)
	c := e.consumer(m, o, "t")
	if !useRun {
		return electionWorker{m, c, collectBut(e.t, c, func(msg *marshal.Message) bool { return handle(msg.Context(), msg) != nil })}
	}
	read := testenv.Collect(e.t, func(ctx context.Context, k *testenv.Collector) {
		// Run ends with an error if the test terminates its member.
		_ = c.Run(ctx, func(ctx context.Context, msg *marshal.Message) error {
			k.Take(&msg.ConsumerMessage, msg, false)
			return handle(ctx, msg)
		}, marshal.RunOptions{Concurrency: 4})
	})
	return electionWorker{m, c, read}
}

// caughtUp returns a worker that has committed all 100 messages.
func (e *electionEnv) caughtUp(o marshal.ConsumerOptions) electionWorker {
	w := e.worker("first", "", o)
	e.WaitCommitted("t", 0, 100)
	return w
}

// replace hands the partition over from w to a new worker.
func (e *electionEnv) replace(w electionWorker, client, rack string, o marshal.ConsumerOptions) electionWorker {
	return e.handOver(w, e.worker(client, rack, o))
}

// handOver stops w once next can be handed the partition, and returns next.
func (e *electionEnv) handOver(w, next electionWorker) electionWorker {
	waitForBalance(e.t, 1, w.Marshaler, next.Marshaler)
	time.Sleep(testTTL / 4) // a member gets a handover only after its first heartbeat
	w.Terminate()
	eventually(e.t, "the handover", func() bool { return claimCount(next.Marshaler) == 1 })
	synctest.Wait() // for the partition to start
	return next
}

// requireRewind truncates the log to 60 and adds 70 messages. It requires w to deliver exactly those.
func (e *electionEnv) requireRewind(w electionWorker) {
	e.t.Helper()
	e.elect(60)
	e.produce(0, 70)
	e.requireRewound(w)
}

// requireRewound is the second half of requireRewind.
func (e *electionEnv) requireRewound(w electionWorker) {
	e.t.Helper()
	e.WaitCommitted("t", 0, 130)
	require.ElementsMatch(e.t, upTo(130)[60:], w.read.Offsets("t", 0))
	assert.True(e.t, e.logs.WaitFor("warning", "(truncated to 60 by a leader election); rewinding to 60"))
}

// stored returns Kafka's copy of the offset.
func (e *electionEnv) stored() kafka.Committed {
	offsets := []kafka.Committed{{Topic: "t"}}
	require.NoError(e.t, e.Client().FetchOffsets(within(e.t, patience), testGroup, offsets))
	return offsets[0]
}

func TestOwnerThatHasReadNoRecordRewindsAfterAnUncleanElection(t *testing.T) {
	for name, start := range map[string]func(*electionEnv, marshal.ConsumerOptions) electionWorker{
		"handover": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			return e.replace(e.caughtUp(o), "next", "", o)
		},
		"handover to a worker that fetches from a follower": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			return e.replace(e.caughtUp(o), "next", "rack", o)
		},
		"StartLatest": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			o.StartOffset = marshal.StartLatest
			return e.worker("next", "", o)
		},
		"another client's commit": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			e.SetOffset("t", 0, 100)
			return e.worker("next", "", o)
		},
		"seek": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			require.NoError(e.t, e.marshaler("tool").Seek(within(e.t, patience), "t", 0, sarama.OffsetNewest))
			return e.worker("next", "", o)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
				e := newElectionEnv(t)
				w := start(e, marshal.ConsumerOptions{ClaimEntireTopic: whole})
				time.Sleep(2 * time.Second)
				e.requireRewind(w)
			})
		})
	}
}

func TestHandoverWithoutALeaderKeepsTheLeaderEpoch(t *testing.T) {
	var o marshal.ConsumerOptions
	for name, then := range map[string]func(*electionEnv, electionWorker) electionWorker{
		"the owner stays": func(_ *electionEnv, w electionWorker) electionWorker { return w },
		"the owner flushes at once": func(e *electionEnv, w electionWorker) electionWorker {
			require.NoError(e.t, w.consumer.Flush(within(e.t, patience)))
			return w
		},
		"the owner is replaced at once": func(e *electionEnv, w electionWorker) electionWorker { return e.replace(w, "last", "", o) },
		"the group restarts at once": func(e *electionEnv, w electionWorker) electionWorker {
			w.Terminate()
			return e.worker("last", "", o)
		},
		"the owner keeps its claim for a restart": func(e *electionEnv, w electionWorker) electionWorker {
			require.True(e.t, w.consumer.Terminate(false))
			w.Terminate()
			return e.worker("next", "", o)
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			e := newElectionEnv(t)
			first := e.caughtUp(o)
			e.loseLeader()
			w := then(e, e.replace(first, "next", "", o))
			time.Sleep(10 * time.Second)
			assert.EqualValues(t, 1, e.stored().Reached, "Kafka's copy must still have leader epoch 0")
			e.requireRewind(w)
		})
	}
}

// The partition starts only after the election, when a leader can confirm its checkpoint.
func TestExactlyOnceRewindsAfterAHandoverWithoutALeader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		o := marshal.ConsumerOptions{ExactlyOnce: true}
		first := e.caughtUp(o)
		e.loseLeader()
		w := e.replace(first, "next", "", o)
		time.Sleep(10 * time.Second)
		e.requireRewind(w)
	})
}

// The successor commits the offset to Kafka in place of the previous owner, although the partition cannot start.
func TestOffsetOfAHandoverIsCommittedWithItsLeaderEpoch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		o := marshal.ConsumerOptions{ExactlyOnce: true}
		first := e.caughtUp(o)
		e.loseLeader()
		next := e.worker("next", "", o)
		time.Sleep(10 * time.Second)
		e.Faults().Add(testutil.Fault{Client: "first", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Cut})
		e.lagKafkasCopy()
		e.handOver(first, next)
		e.WaitCommitted("t", 0, 100)
		assert.EqualValues(t, 1, e.stored().Reached)
	})
}

func TestFailOutOfRangeStopsANewOwnerAfterAnUncleanElection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		o := marshal.ConsumerOptions{OnOutOfRange: marshal.FailOutOfRange}
		w := e.replace(e.caughtUp(o), "next", "", o)
		time.Sleep(2 * time.Second)
		e.elect(60)
		e.produce(0, 70)
		eventually(t, "the error", func() bool { return w.consumer.Healthy() != nil })
		assert.ErrorIs(t, w.consumer.Healthy(), marshal.ErrOffsetOutOfRange)
		assert.Zero(t, w.read.Count())

		require.NoError(t, w.consumer.Seek(within(t, patience), "t", 0, 60))
		e.WaitCommitted("t", 0, 130)
		assert.Equal(t, upTo(130)[60:], w.read.Offsets("t", 0))
	})
}

// From the second election on, the leader reports a divergence, because the previous epoch has no records.
func TestCleanElectionsNeitherRewindNorDelayAQuietPartition(t *testing.T) {
	for _, rack := range []string{"", "rack"} {
		simulateSubtest(t, "rack="+rack, func(t *testing.T) {
			e := newElectionEnv(t)
			o := marshal.ConsumerOptions{RetryBackoffMin: 2 * time.Second, RetryBackoffMax: 2 * time.Second}
			w := e.replace(e.caughtUp(o), "next", rack, o)
			for range 3 {
				time.Sleep(10 * time.Second)
				e.elect(100)
			}
			elected := time.Now()
			e.produce(0, 1)
			eventually(t, "the new message", func() bool { return w.read.Count() > 0 })
			assert.Less(t, time.Since(elected), o.RetryBackoffMin)
			assert.Equal(t, []int64{100}, w.read.Offsets("t", 0))
			assert.Zero(t, e.logs.Count("warning", ""))
			assert.Equal(t, rack != "", e.counts().byFollower > 0, "whether the follower was used")
			assert.Zero(t, e.counts().followerErrors, "a follower must not get an epoch without records")
		})
	}
}

// A takeover with an old epoch would first have to fetch from the leader, without a rack.
func TestTakeoverLongAfterACleanElectionReadsOnlyInItsRack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		first := e.caughtUp(marshal.ConsumerOptions{})
		time.Sleep(10 * time.Second)
		e.electCleanly()
		time.Sleep(10 * time.Second)
		assert.EqualValues(t, 2, e.stored().Reached, "Kafka's copy must have leader epoch 1")
		e.Crash(first.Marshaler)
		e.lagKafkasCopy()
		e.produce(0, 30)
		e.worker("next", "rack", marshal.ConsumerOptions{})
		e.WaitCommitted("t", 0, 130)
		assert.Equal(t, 30, e.counts().byFollower)
	})
}

// The previous owner has not fetched since the election, so the successor must ask the leader, without a rack.
func TestHandoverAfterAnUncheckedElectionReadsOneBatchOutsideItsRack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, backlog = 12, 200
		e, o := newEmptyElectionEnv(t, partitions), marshal.ConsumerOptions{ClaimEntireTopic: true}
		first := e.worker("first", "rack", o)
		time.Sleep(2 * time.Second)
		first.consumer.Pause("t")
		time.Sleep(time.Second) // the last fetch ends
		e.electCleanly()
		for partition := range int32(partitions) {
			e.produce(partition, backlog)
		}
		// The limit holds for each request, and the partitions start one after another. A slow hook
		// holds the first request back until it can include them all.
		o.Hooks = &marshal.ClaimHooks{OnAssigned: func(context.Context, *marshal.Claim) error {
			time.Sleep(time.Millisecond)
			return nil
		}}
		next := e.replace(first, "next", "rack", o)
		eventually(t, "the backlog", func() bool { return next.read.Count() == partitions*backlog })
		assert.LessOrEqual(t, e.counts().byLeader, batchRecords, "records from the leader")
		assert.Zero(t, e.logs.Count("warning", ""))
	})
}

func TestFlushCommitsNothingForANewLeaderEpochAlone(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		w := e.caughtUp(marshal.ConsumerOptions{CommitInterval: 100 * time.Millisecond})
		time.Sleep(time.Second)
		commits := e.Faults().Add(testutil.Fault{Client: "first", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Freeze})
		defer commits.Remove()
		e.electCleanly()
		time.Sleep(2 * time.Second)
		require.NoError(t, w.consumer.Flush(within(t, time.Second)))
	})
}

func TestHandoverAndFlushReadNoOffsetFromKafka(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		first := e.caughtUp(marshal.ConsumerOptions{})
		e.loseLeader()
		reads := e.Faults().Add(testutil.Fault{Client: "next", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Freeze})
		defer reads.Remove()
		w := e.replace(first, "next", "", marshal.ConsumerOptions{})
		require.NoError(t, w.consumer.Flush(within(t, time.Second)))
		assert.EqualValues(t, 1, e.stored().Reached)

		e.electCleanly()
		elected := time.Now()
		e.produce(0, 1)
		eventually(t, "the new message", func() bool { return w.read.Count() == 1 })
		assert.Less(t, time.Since(elected), time.Second)
	})
}

// lagKafkasCopy commits 90 to Kafka in place of the group's last commit, as if its owner had crashed before that.
func (e *electionEnv) lagKafkasCopy() {
	stored := []kafka.Committed{e.stored()}
	stored[0].Offset = 90
	require.NoError(e.t, e.Client().CommitOffsets(within(e.t, patience), testGroup, stored))
	require.NoError(e.t, stored[0].Err)
}

// snapshot makes a member write a snapshot, from which later workers start.
func (e *electionEnv) snapshot() {
	e.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}}))
}

// inEachReading runs a test for each way of reading, with partitions and with whole topics. start starts a worker.
func inEachReading(t *testing.T, test func(e *electionEnv, start func(client string) electionWorker)) {
	for _, reading := range []string{"Messages", "Run", "ExactlyOnce"} {
		t.Run(reading, func(t *testing.T) {
			testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
				e := newElectionEnv(t)
				o := marshal.ConsumerOptions{ClaimEntireTopic: whole, ExactlyOnce: reading == "ExactlyOnce"}
				test(e, func(client string) electionWorker {
					return e.workerWith(client, "", o, reading != "Messages", func(context.Context, *marshal.Message) error { return nil })
				})
			})
		})
	}
}

func TestTakeoverRewindsIfKafkasCopyHasAnotherOffset(t *testing.T) {
	inEachReading(t, func(e *electionEnv, start func(string) electionWorker) {
		first := start("first")
		e.WaitCommitted("t", 0, 100)
		next := start("next")
		time.Sleep(2 * time.Second)
		e.Crash(first.Marshaler)
		e.loseLeader()
		e.lagKafkasCopy()
		e.requireRewind(next)
	})
}

// Neither the snapshot nor Kafka's copy gives the successor an epoch, but the checkpoint has one.
func TestExactlyOnceRewindsInATakeoverFromALaterSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e, o := newElectionEnv(t), marshal.ConsumerOptions{ExactlyOnce: true}
		first := e.caughtUp(o)
		e.marshaler("author")
		time.Sleep(2 * time.Second)
		e.Crash(first.Marshaler)
		e.loseLeader()
		e.lagKafkasCopy()
		e.snapshot()
		time.Sleep(testTTL)
		e.requireRewind(e.worker("next", "", o))
	})
}

// The snapshot gives the successor offset 130 without an epoch. Kafka's copy has offset 100 with epoch 0, which
// ended there, so 130 would look truncated with that epoch.
func TestLeaderEpochIsSentOnlyWithItsCommittedOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		first := e.caughtUp(marshal.ConsumerOptions{})
		e.Faults().Add(testutil.Fault{Client: "first", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Cut})
		e.electCleanly()
		e.produce(0, 30)
		e.marshaler("author")
		time.Sleep(10 * time.Second)
		e.Crash(first.Marshaler)
		e.snapshot()
		time.Sleep(testTTL)
		stored := e.stored()
		require.EqualValues(t, 100, stored.Offset)
		require.EqualValues(t, 1, stored.Reached)

		next := e.worker("next", "", marshal.ConsumerOptions{})
		e.produce(0, 1)
		e.WaitCommitted("t", 0, 131)
		assert.Equal(t, []int64{130}, next.read.Offsets("t", 0))
	})
}

func TestHandoverAfterAnUncleanElectionRewindsAPausedPartition(t *testing.T) {
	inEachReading(t, func(e *electionEnv, start func(string) electionWorker) {
		first, admin := start("first"), e.admin()
		e.WaitCommitted("t", 0, 100)
		_, err := admin.Pause(within(e.t, patience), testGroup, "t", marshal.AllPartitions, incident)
		require.NoError(e.t, err)
		time.Sleep(time.Second) // the last fetch ends
		e.elect(60)
		e.produce(0, 70)
		next := e.handOver(first, start("next"))
		_, err = admin.Resume(within(e.t, patience), testGroup, "t", marshal.AllPartitions, incident)
		require.NoError(e.t, err)
		e.requireRewound(next)
	})
}

// The first response comes long after the offset was recorded, and does not move it.
func TestLeaderEpochOfAnOffsetThatWasSetIsRecordedOnceItIsFetched(t *testing.T) {
	for name, then := range map[string]func(*electionEnv){
		"in the coordination topic": (*electionEnv).lagKafkasCopy,
		"in Kafka's copy": func(e *electionEnv) {
			e.marshaler("author")
			e.snapshot()
			time.Sleep(testTTL)
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			e := newElectionEnv(t)
			e.SetOffset("t", 0, 100)
			e.loseLeader()
			first := e.worker("first", "", marshal.ConsumerOptions{})
			time.Sleep(10 * time.Second)
			e.electCleanly()
			time.Sleep(10 * time.Second)
			e.loseLeader()
			e.Crash(first.Marshaler)
			then(e)
			e.requireRewind(e.worker("next", "", marshal.ConsumerOptions{}))
		})
	}
}

// A session omits the empty partitions that pass the check of their epoch, and a request with that check states no rack.
func TestWorkerReturnsToItsRackAfterLeadershipMovesAwayAndBack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const busy, empty = 18, 24
		e := newEmptyElectionEnv(t, busy+empty)
		w := e.worker("a", "rack", marshal.ConsumerOptions{})
		produced := 0
		produceForAWhile := func() {
			for range 10 {
				for partition := range int32(busy) {
					e.produce(partition, 1)
				}
				produced += busy
				time.Sleep(500 * time.Millisecond)
			}
			eventually(t, "all messages", func() bool { return w.read.Count() == produced })
		}
		produceForAWhile()
		for range 4 {
			e.electCleanly()
			produceForAWhile()
			before := e.counts().byLeader
			produceForAWhile()
			require.Equal(t, before, e.counts().byLeader, "records from the leader")
		}
	})
}

func TestFollowerAcceptsAnEmptyPartitionAfterTheGroupRestarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newEmptyElectionEnv(t, 1)
		for _, client := range []string{"first", "next"} {
			w := e.worker(client, "rack", marshal.ConsumerOptions{})
			time.Sleep(10 * time.Second)
			w.Terminate()
		}
		assert.EqualValues(t, 1, e.stored().Reached)
		assert.Zero(t, e.counts().followerErrors)
		assert.Zero(t, e.logs.Count("warning", ""))
	})
}

// The application reads by other means, so the partition's last leader epoch is too old for its offset.
func TestProgressPastACleanElectionRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		e.caughtUp(marshal.ConsumerOptions{}).Terminate()
		m := e.marshaler("manual")
		claim, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		e.electCleanly()
		e.produce(0, 50)
		require.NoError(t, claim.Progress(within(t, patience), 150))
		m.Terminate()

		w := e.worker("next", "", marshal.ConsumerOptions{})
		e.produce(0, 1)
		e.WaitCommitted("t", 0, 151)
		assert.Equal(t, []int64{150}, w.read.Offsets("t", 0))
		assert.Zero(t, e.logs.Count("warning", ""))
	})
}

// The new owner jumps over an inherited range that reaches the end of the log, so no record follows the jump.
func TestOwnerThatHasSkippedFinishedRangesRewindsAfterAnUncleanElection(t *testing.T) {
	for _, rack := range []string{"", "rack"} {
		for _, cleanElections := range rounds.First(1, []int{1, 0, 2}) {
			simulateSubtest(t, fmt.Sprintf("rack %q, %d clean elections", rack, cleanElections), func(t *testing.T) {
				e, o := newElectionEnv(t), marshal.ConsumerOptions{FinishedRanges: true, MaxBytes: 200, DrainTimeout: time.Second}
				first := e.workerWith("first", "", o, false, failFirst(errDeclined))
				time.Sleep(3 * time.Second)
				for range cleanElections {
					e.electCleanly()
					time.Sleep(3 * time.Second)
				}
				before := e.counts()
				w := e.replace(first, "next", rack, o)
				e.WaitCommitted("t", 0, 100)
				time.Sleep(3 * time.Second)
				now := e.counts()
				assert.Less(t, now.byLeader+now.byFollower-before.byLeader-before.byFollower, 100, "the range must be skipped")
				assert.Zero(t, now.followerErrors)

				e.elect(60)
				e.produce(0, 70)
				e.WaitCommitted("t", 0, 130)
				assert.ElementsMatch(t, append([]int64{0}, upTo(130)[60:]...), w.read.Offsets("t", 0))
			})
		}
	}
}

// The inherited ranges are valid for the epoch of the election, which has no records. A follower knows no such epoch.
func TestFollowerAcceptsAnOwnerThatHasSkippedFinishedRanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e, o := newElectionEnv(t), marshal.ConsumerOptions{FinishedRanges: true, MaxBytes: 200, DrainTimeout: time.Second}
		e.electCleanly()
		first := e.workerWith("first", "", o, false, failFirst(errDeclined))
		time.Sleep(3 * time.Second)
		w := e.replace(first, "next", "rack", o)
		e.WaitCommitted("t", 0, 100)
		time.Sleep(3 * time.Second)
		before := e.counts()
		e.produce(0, 10)
		e.WaitCommitted("t", 0, 110)
		assert.Equal(t, servedCounts{byLeader: before.byLeader, byFollower: before.byFollower + 10}, e.counts())
		assert.ElementsMatch(t, append([]int64{0}, upTo(110)[100:]...), w.read.Offsets("t", 0))
		assert.False(t, e.logs.Has("warning", "OFFSET_OUT_OF_RANGE"))
	})
}

// The ranges are recorded for the epoch of the first election. That has no records, so the second leader does not know it.
func TestOwnerLogsThatItDropsRangesAfterTwoElectionsWithoutAWrite(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e, o := newElectionEnv(t), marshal.ConsumerOptions{FinishedRanges: true, MaxBytes: 200, DrainTimeout: time.Second}
		first := e.workerWith("first", "", o, false, failFirst(errDeclined))
		time.Sleep(3 * time.Second)
		e.electCleanly()
		time.Sleep(3 * time.Second)
		first.Terminate()
		e.electCleanly()
		w := e.worker("next", "", o)
		e.WaitCommitted("t", 0, 100)
		assert.ElementsMatch(t, upTo(100), w.read.Offsets("t", 0))
		time.Sleep(time.Second)
		assert.Equal(t, 1, e.logs.Count("info", "cannot verify the finished ranges of t/0, as can happen after leader elections"))
	})
}
