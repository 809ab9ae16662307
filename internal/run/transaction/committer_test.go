package transaction

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/window"
)

// settled is long enough for any retry, and does not end at a moment when the Committer wakes up.
const settled = 3*time.Second + 12345*time.Nanosecond

func TestTransactionTakesItsStepsInOrder(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		r.on("end", func() error {
			assert.Empty(t, r.finished, "a message is finished only when its outputs are committed")
			return nil
		})
		filtered := a.entry(1)
		filtered.Records = nil
		r.add(a.entry(0), b.entry(3), filtered)
		r.pass(settled)
		assert.Equal(t, []string{"write", "offsets", "heartbeat", "end", "fetch"}, r.calls)
		assert.Equal(t, []string{"0/0", "1/3"}, r.outputs)
		assert.ElementsMatch(t, []string{"0/0", "0/1", "1/3"}, r.finished)
		assert.EqualValues(t, 2, r.checkpoint(0).Next)
		assert.Equal(t, window.Ranges{{From: 3, To: 4}}, r.checkpoint(1).Ranges)
		assert.Equal(t, []string{txn.ID("g", r.self)}, r.ids)
	})
}

func TestTransactionNeedsAHeartbeatWrittenAfterItsOffsets(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.on("offsets", func() error { r.unread = 2; return nil })
		r.add(a.entry(0))
		r.pass(settled)
		assert.Equal(t, []string{"write", "offsets", "heartbeat", "end", "fetch"}, r.calls)
	})
}

func TestNothingCommitsWhileTheLeaseCannotBeConfirmed(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.on("offsets", func() error { r.log.Doubt(true); r.expired = true; return nil })
		r.add(a.entry(0))
		r.pass(txn.Timeout + settled)
		assert.Equal(t, []int{1, 0, 1}, []int{r.count("write"), r.count("end"), r.count("reset")})
		assert.Contains(t, r.problems[problemKey], "cannot confirm the lease")
		r.do(func() { r.log.Doubt(false); r.expired = false })
		r.pass(settled)
		assert.Equal(t, []string{"0/0"}, r.outputs)
		assert.Empty(t, r.problems)
	})
}

func TestEndedClaimAbortsTheTransactionAndOtherPartitionsRetry(t *testing.T) {
	for name, end := range map[string]func(*fixture, claim){
		"restart under the same epoch": func(_ *fixture, c claim) { c.end() },
		"seek": func(r *fixture, c claim) {
			r.append(r.self, lease.Record{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: c.Key, Epoch: lease.NoEpoch}})
			r.hooks["reset"] = func() error { c.end(); return nil } // the claim learns of the seek late
		},
	} {
		withFixture(t, func(r *fixture) {
			a, b := r.start(0), r.start(1)
			r.on("heartbeat", func() error { end(r, a); return nil })
			r.add(a.entry(0), b.entry(0))
			r.pass(settled)
			assert.Equal(t, []string{"1/0"}, r.outputs, name)
			assert.Equal(t, []string{"1/0"}, r.finished, name)
			assert.Zero(t, r.checkpoint(0).Next, name)
			assert.Zero(t, r.taken, name)
			assert.Empty(t, r.problems, name)
		})
	}
}

func TestOutputsCommitOnceWhicheverTransactionStepFails(t *testing.T) {
	for _, call := range []string{"write", "offsets", "heartbeat", "end", "end, committed", "end, committed late"} {
		withFixture(t, func(r *fixture) {
			a := r.start(0)
			switch call {
			case "end, committed":
				r.on("end", func() error { r.applyCommit(); return errLost })
			case "end, committed late":
				r.on("end", func() error { return errLost })
				r.on("reset", func() error { r.applyCommit(); return errLost })
			default:
				r.on(call, func() error { return errLost })
			}
			replayed := a.entry(7)
			replayed.Replay = true
			r.add(a.entry(0), replayed)
			r.pass(settled)
			assert.Equal(t, []string{"0/0", "0/7"}, r.outputs, call)
			assert.Equal(t, []string{"0/0", "0/7"}, r.finished, call)
			assert.Equal(t, progress.Set{Next: 1, LeaderEpoch: -1}, r.checkpoint(0), call)
			failed, _, _ := strings.Cut(call, ",")
			assert.Equal(t, "reset", r.calls[slices.Index(r.calls, failed)+1], call)
			assert.Empty(t, r.problems, call)
		})
	}
}

func TestUnknownTransactionOutcomeBlocksOnlyPartitionsWithUnstableOffsets(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		r.on("end", func() error {
			r.applyCommit()
			r.unstableUntil[0] = time.Now().Add(2 * settled)
			return errLost
		})
		r.add(a.entry(0), b.entry(0))
		r.pass(time.Second)
		r.add(a.entry(1), b.entry(1))
		r.pass(settled)
		assert.Equal(t, []string{"1/0", "1/1"}, r.finished)
		r.pass(settled)
		assert.Equal(t, []string{"0/0", "1/0", "1/1", "0/1"}, r.outputs)
		assert.Len(t, r.finished, 4)
	})
}

// Kafka deletes a topic's offsets with the topic, so a missing checkpoint does not prove an abort then.
func TestOutputsAreNotWrittenAgainIfTheirCheckpointWasDeletedWithItsTopic(t *testing.T) {
	for name, topic := range map[string]kafka.Topic{"deleted": {Err: kafka.ErrUnknownTopic}, "re-created": {ID: [16]byte{99}}} {
		withFixture(t, func(r *fixture) {
			a := r.start(0)
			r.on("end", func() error {
				r.applyCommit()
				clear(r.stored)
				r.topic = topic
				return errLost
			})
			r.add(a.entry(0))
			r.pass(2 * settled)
			assert.Equal(t, []string{"0/0"}, r.outputs, name)
			assert.Contains(t, r.problems["outcome"], "cannot learn the outcome", name)
		})
	}
}

func TestATransactionWaitsUntilThePreviousOneIsVisible(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		r.on("end", func() error { r.unstableUntil[0] = time.Now().Add(2 * settled); return nil })
		r.add(a.entry(0))
		r.pass(time.Millisecond * 50)
		r.add(b.entry(0))
		r.pass(settled)
		assert.Equal(t, 1, r.count("offsets"))
		r.pass(2 * settled)
		assert.Equal(t, []string{"0/0", "1/0"}, r.outputs)
	})
}

func TestARefusedOutputStopsOnlyItsKey(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		guilty := a.entry(1)
		r.do(func() { r.refuse["0/1"] = kafka.ErrTooLarge })
		r.add(a.entry(0), guilty, a.entry(2), b.entry(0))
		for offset := range int64(30) {
			r.pass(100 * time.Millisecond)
			r.add(b.entry(offset + 1))
		}
		r.pass(settled)
		assert.Len(t, r.outputs, 33)
		assert.Equal(t, progress.Set{Next: 1, Ranges: window.Ranges{{From: 2, To: 3}}, LeaderEpoch: -1}, r.checkpoint(0))
		assert.ErrorIs(t, guilty.Err, kafka.ErrTooLarge)
		assert.Equal(t, guilty.Refusals, r.count("reset"))
		assert.Greater(t, guilty.Refusals, 3)
		assert.Equal(t, r.count("write"), r.count("end")+guilty.Refusals)

		r.do(func() { clear(r.refuse) })
		r.pass(settled)
		assert.EqualValues(t, 3, r.checkpoint(0).Next)
	})
}

func TestARefusedCheckpointStopsOnlyItsPartition(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		r.do(func() { r.refuseCheckpoint[0] = kafka.ErrTopicAuthorization })
		r.add(a.entry(0), b.entry(0))
		r.pass(settled)
		assert.Equal(t, []string{"1/0"}, r.outputs)
		assert.Contains(t, r.problems["checkpoint in/0"], "cannot commit the checkpoint of in/0")
		r.do(func() { clear(r.refuseCheckpoint) })
		r.pass(refusedFor)
		assert.Equal(t, []string{"1/0", "0/0"}, r.outputs)
	})
}

func TestOutputsThatDoNotFitInTheCheckpointWaitForEarlierOnes(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.do(func() { r.maxMetadata = 200 }) // the Committer has to discover this limit
		var odd, even []*output.Entry
		for offset := int64(0); offset < 4000; offset += 2 {
			even, odd = append(even, a.entry(offset)), append(odd, a.entry(offset+1))
		}
		r.add(odd...)
		r.pass(settled)
		n := len(r.outputs)
		require.True(t, n > 100 && n < len(odd), "%d outputs", n)
		assert.Equal(t, name(0, int64(2*n-1)), r.outputs[n-1], "the lowest offsets must be written first")
		assert.EqualValues(t, 2*n, r.checkpoint(0).End())
		assert.ErrorIs(t, odd[n].Err, output.ErrNoRoom)

		r.add(even...)
		r.pass(settled)
		assert.Len(t, slices.Compact(slices.Sorted(slices.Values(r.outputs))), 4000)
		assert.Len(t, r.outputs, 4000)
		assert.EqualValues(t, 4000, r.checkpoint(0).Next)
	})
}

func TestInheritedFinishedRangesFarAheadTakeNoRoomInTheCheckpoint(t *testing.T) {
	withFixture(t, func(r *fixture) {
		var inherited window.Ranges
		for offset := int64(1); offset < 60_000; offset += 2 {
			inherited = append(inherited, window.Range{From: offset, To: offset + 1})
		}
		a := r.claim(0, fetch.Start{Finished: fetch.Finished{Ranges: inherited}}, progress.Set{})
		r.add(a.entry(0))
		r.pass(settled)
		assert.Equal(t, []string{"0/0"}, r.outputs)
		assert.Equal(t, progress.Set{Next: 1}, r.checkpoint(0))
	})
}

func TestCheckpointedOutputsAreWrittenAgainOnlyIfTheInputWasTruncated(t *testing.T) {
	for end, want := range map[int64][]string{100: {"0/0"}, 5: {"0/0", "0/5"}} {
		withFixture(t, func(r *fixture) {
			r.do(func() { r.epochEnd.Err = kafka.ErrNotLeader })
			a := r.claim(0, fetch.Start{Reached: 4}, progress.Set{Ranges: window.Ranges{{From: 4, To: 6}}, LeaderEpoch: 2})
			r.add(a.entry(0), a.entry(4), a.entry(5))
			r.pass(settled)
			assert.Empty(t, r.finished, "nothing may be decided until the leader responds")
			r.do(func() { r.epochEnd = kafka.OffsetResult{Offset: end} })
			r.pass(settled)
			assert.Equal(t, want, r.outputs)
			assert.Len(t, r.finished, 3)
			assert.Equal(t, progress.Set{Next: 1, Ranges: window.Ranges{{From: 4, To: 6}}, LeaderEpoch: 3}, r.checkpoint(0))
		})
	}
}

func TestIdleCheckpointIsCommittedAtTheStartAndThenHourly(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.claim(0, fetch.Start{Offset: 42}, progress.Set{})
		r.pass(settled)
		assert.EqualValues(t, 42, r.checkpoint(0).Next)
		r.pass(2 * time.Hour)
		assert.Equal(t, 3, r.count("end"))
	})
}

func TestTransactionRateDependsOnTheGroupSize(t *testing.T) {
	for _, test := range []struct {
		members int
		urgent  bool
		want    int // commits in 10 s
	}{{1, false, 100}, {10, true, 500}, {1000, false, 5}, {1000, true, 5}} {
		withFixture(t, func(r *fixture) {
			r.do(func() {
				for i := 1; i < test.members; i++ {
					r.join(lease.InstanceID{2, byte(i), byte(i >> 8)}, lease.ExactlyOnce)
				}
			})
			a := r.start(0)
			for offset := range int64(2000) {
				r.add(a.entry(offset))
				r.source.Wake(test.urgent)
				r.pass(5 * time.Millisecond)
			}
			r.do(func() { assert.InDelta(t, test.want, r.count("heartbeat"), 1, "%+v", test) })
			assert.Equal(t, test.members == 1000, r.source.Crowded())
		})
	}
}

func TestATransactionThatRunsOutOfTimeIsFollowedBySmallerOnes(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.do(func() { r.writeTakesPerByte = 10 * time.Microsecond }) // 1 MB in one timeout
		var entries []*output.Entry
		for offset := range int64(50) {
			entries = append(entries, a.entry(offset))
			entries[offset].Records[0].Key = make([]byte, 100_000)
		}
		r.add(entries...)
		r.pass(5 * time.Minute)
		assert.Len(t, r.outputs, 50)
	})
}

func TestLastingCommitFailureIsReportedUntilItEnds(t *testing.T) {
	withFixture(t, func(r *fixture) {
		var refuse func() error
		refuse = func() error { r.hooks["reset"] = refuse; return errors.New("grant Write") }
		r.on("reset", refuse)
		r.start(0)
		r.pass(settled)
		assert.Equal(t, "cannot commit outputs: grant Write", r.problems[problemKey])
		r.on("reset", nil)
		r.pass(settled)
		assert.Empty(t, r.problems)
	})
}

func TestNewInstanceGetsANewTransactionalIDAndFencesEvictedOnes(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, first, second := r.start(0), r.self, lease.InstanceID{2}
		r.on("offsets", func() error {
			r.self = second
			r.join(second, lease.ExactlyOnce)
			r.evict(second, first)
			a.end()
			return nil
		})
		r.add(a.entry(0))
		r.pass(settled)
		assert.Equal(t, []int{1, 0}, []int{r.count("fence " + txn.ID("g", first)), r.count("end")})
		r.add(r.start(0).entry(0))
		r.pass(settled)
		assert.Equal(t, []string{txn.ID("g", first), txn.ID("g", second)}, r.ids)
		assert.Equal(t, []string{"0/0"}, r.outputs)
	})
}

func TestStoppingAbortsTheOpenTransaction(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.on("offsets", func() error { r.log.Doubt(true); return nil })
		r.add(a.entry(0))
		r.pass(time.Second)
		r.stop()
		assert.Empty(t, r.pending)
		assert.Zero(t, r.taken)
	})
}

func TestMemberWithoutExactlyOnceIsReported(t *testing.T) {
	withFixture(t, func(r *fixture) {
		plain := lease.InstanceID{7}
		r.do(func() { r.join(plain, 0) })
		r.pass(settled)
		assert.Contains(t, fmt.Sprint(r.problems), "member worker7 (07000000) reads in without ExactlyOnce")
		r.do(func() { r.join(plain, lease.ExactlyOnce) })
		r.pass(settled)
		assert.Empty(t, r.problems)
	})
}
