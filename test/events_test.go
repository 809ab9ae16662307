package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestEventMarshalsToJSON(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for want, e := range map[string]marshal.Event{
		`{"time":"2026-01-02T03:04:05Z","kind":"PartitionFailed","group":"g","topic":"t","partition":0,"offset":0,"token":7,"err":"bad","text":"no"}`: {
			Kind: marshal.PartitionFailed, Group: "g", Topic: "t", Token: 7, Err: errors.New("bad"), Text: "no"},
		`{"time":"2026-01-02T03:04:05Z","kind":"TopicChanged","topic":"t","text":"grew","missed":3}`: {
			Kind: marshal.TopicChanged, Topic: "t", Partition: -1, Text: "grew", Missed: 3},
		`{"time":"2026-01-02T03:04:05Z","kind":"MemberJoined","client":"c","instance":"i","text":"x"}`: {
			Kind: marshal.MemberJoined, Partition: -1, Client: "c", Instance: "i", Text: "x"},
	} {
		e.Time = at
		got, err := json.Marshal(e)
		require.NoError(t, err)
		assert.JSONEq(t, want, string(got))
	}
}

func TestEventsArriveInOrderFromSubscriptionUntilTerminate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		before := listen(t, m)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		own := listen(t, c)
		eventually(t, "claims", func() bool { return len(before.Of(marshal.ClaimStarted)) == 4 })
		late := c.Events(context.Background()) // The subscription starts here, although it is read only after Terminate.
		started := before.Of(marshal.ClaimStarted)
		slices.SortFunc(started, func(a, b marshal.Event) int { return int(a.Partition - b.Partition) })
		for i, e := range started {
			assert.Equal(t, "t", e.Topic)
			assert.EqualValues(t, i, e.Partition)
			assert.Positive(t, e.Token)
			assert.Equal(t, testGroup, e.Group)
			assert.Equal(t, fmt.Sprintf("t/%d was claimed", i), e.Text)
		}
		require.True(t, c.Terminate(true))
		<-own.Done
		assert.Len(t, own.Of(marshal.ClaimReleased), 4, "the consumer's last events must be delivered")
		var kinds []marshal.EventKind
		for e := range late {
			kinds = append(kinds, e.Kind)
		}
		assert.Len(t, slices.DeleteFunc(slices.Clone(kinds), func(k marshal.EventKind) bool { return k != marshal.ClaimReleased }), 4)
		assert.NotContains(t, kinds, marshal.ClaimStarted)
		for range c.Events(context.Background()) {
			t.Error("got an event from a terminated consumer")
		}
		assert.Empty(t, before.Of(marshal.MemberLeft))
		m.Terminate()
		<-before.Done
		left := before.Wait(t, marshal.MemberLeft)
		assert.Equal(t, "a", left.Client)
		all := before.Of()
		assert.True(t, slices.IsSortedFunc(all, func(a, b marshal.Event) int { return a.Time.Compare(b.Time) }))
		assert.Equal(t, marshal.MemberLeft, all[len(all)-1].Kind)
		for range m.Events(context.Background()) {
			t.Error("got an event from a terminated Marshaler")
		}
	})
}

func TestClaimReleasedEventsFollowTerminateWithoutRelease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c, events := b.listenedConsumer(t, m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(events.Of(marshal.ClaimStarted)) == 4 })
		require.True(t, c.Terminate(false))
		<-events.Done
		assert.Len(t, events.Of(marshal.ClaimReleased), 4)
		assert.Empty(t, events.Of(marshal.ClaimLost))
	})
}

func TestThousandClaimsEmitThousandEventsButFewLogLines(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("wide", 1000, nil))
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		events := listen(t, m)
		b.consumer(m, marshal.ConsumerOptions{}, "wide")
		eventually(t, "claims", func() bool { return len(events.Of(marshal.ClaimStarted)) == 1000 })
		eventually(t, "a log line about the claims", func() bool { return seen.Has("info", "holds wide [1000 partitions]") })
		assert.Less(t, len(seen.Lines()), 20)
		for _, e := range events.Of() {
			assert.Zero(t, e.Missed)
		}
	})
}

func TestEventsReportMembershipChanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		events := listen(t, m)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		own := listen(t, c)
		eventually(t, "claims, before b can take the topic", func() bool { return claimCount(m) == 4 })
		m2 := b.marshaler("b")
		c2 := b.consumer(m2, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		assert.Equal(t, "b", events.Wait(t, marshal.MemberJoined).Client)
		mixed := events.Wait(t, marshal.MixedClaims)
		assert.Equal(t, []any{"t", int32(-1), "b"}, []any{mixed.Topic, mixed.Partition, mixed.Client})
		c2.Terminate(true)
		c2 = b.consumer(m2, marshal.ConsumerOptions{}, "t")
		events.Wait(t, marshal.ClaimDraining)
		assert.Contains(t, events.Wait(t, marshal.ClaimReleased).Text, "was handed over to b (")
		eventually(t, "b to claim the partitions that it will keep", func() bool { return claimCount(m2) == 2 })
		c2.Terminate(false)
		m2.Terminate()
		parked := events.Wait(t, marshal.MemberParked)
		assert.Equal(t, "b", parked.Client)
		assert.Len(t, parked.Instance, 8)
		m3 := b.marshaler("c")
		b.Crash(m3)
		evicted := events.Wait(t, marshal.MemberEvicted)
		assert.Equal(t, "c", evicted.Client)
		assert.Contains(t, evicted.Text, "did not renew its lease")
		b.marshaler("d").Terminate()
		assert.Equal(t, "d", events.Wait(t, marshal.MemberLeft).Client)
		assert.Empty(t, own.Of(marshal.MemberJoined, marshal.MemberEvicted, marshal.MemberLeft, marshal.MemberParked), "a consumer must get no events about other members")
		own.Wait(t, marshal.MixedClaims)
	})
}

func TestEventsReportSuspensionAndEviction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", marshal.WithLease(time.Second, 0))
		_, own := b.listenedConsumer(t, m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.Of(marshal.ClaimStarted)) == 4 })
		b.marshaler("b", unhurried) // Member b evicts member a.
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Cut})
		suspended := own.Wait(t, marshal.HandOutSuspended)
		assert.Equal(t, "a", suspended.Client)
		assert.Regexp(t, `no heartbeat came back from __marshal/\d+ to renew the 1s lease.*WithLease`, suspended.Text)
		evicted := own.Wait(t, marshal.MemberEvicted)
		assert.Contains(t, evicted.Text, "evicted by b (")
		eventually(t, "a ClaimLost event for each claim", func() bool { return len(own.Of(marshal.ClaimLost)) >= 4 })
		lost := own.Of(marshal.ClaimLost)
		require.Len(t, lost, 4)
		assert.ErrorIs(t, lost[0].Err, marshal.ErrClaimLost)
		assert.ErrorContains(t, lost[0].Err, "evicted by b (")
		assert.Contains(t, lost[0].Text, fmt.Sprintf("claim of t/%d lost: ", lost[0].Partition))
		f.Remove()
		own.Wait(t, marshal.HandOutResumed)
		assert.Equal(t, "a", own.Wait(t, marshal.MemberJoined).Client, "the member must rejoin")
	})
}

func TestTopicChangedEventsReportCreationGrowthAndDeletion(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m := b.marshaler("a")
		events := listen(t, m)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		own := listen(t, c)
		assert.Equal(t, "topic t does not exist; checking again every 100ms", events.Wait(t, marshal.TopicChanged).Text)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		awaitEvent := func(text string) {
			t.Helper()
			eventually(t, text, func() bool {
				return slices.ContainsFunc(own.Of(marshal.TopicChanged), func(e marshal.Event) bool { return e.Topic == "t" && e.Partition == -1 && e.Text == text })
			})
		}
		awaitEvent("topic t now exists, with 2 partitions")
		b.AddPartitions("t", 3)
		awaitEvent("topic t has 3 partitions now (previously 2)")
		require.NoError(t, b.DeleteTopic("t"))
		awaitEvent("topic t does not exist; checking again every 100ms")
		require.NoError(t, b.CreateTopic("t", 3, nil))
		awaitEvent("topic t was re-created; its partitions start over")
	})
}

func TestEventsReportAStallAndADrainTimeout(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 100)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{MaxInFlight: 20, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}, "t")
		own := listen(t, c)
		testenv.FetchUncommitted(t, c, 20) // The application then stops reading.
		stalled := own.Wait(t, marshal.ClaimStalled)
		assert.ErrorIs(t, stalled.Err, marshal.ErrStalled)
		assert.Equal(t, []any{"t", int32(0)}, []any{stalled.Topic, stalled.Partition})
		require.True(t, c.Terminate(true))
		cut := own.Wait(t, marshal.DrainCut)
		assert.Contains(t, cut.Text, "handing t/0 over with 20 messages uncommitted")
		assert.Positive(t, cut.Token)
	})
}

func TestPartitionFailedEventReportsACorruptBatch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		defer b.OnBatch("t", 2, testenv.ChangeBatchAt(0, func(b []byte) []byte { b[len(b)-1] ^= 1; return b }))()
		_, own := b.listenedConsumer(t, b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		e := own.Wait(t, marshal.PartitionFailed)
		assert.Equal(t, []any{"t", int32(2), int64(0)}, []any{e.Topic, e.Partition, e.Offset})
		var failure *marshal.PartitionError
		require.ErrorAs(t, e.Err, &failure)
		assert.EqualValues(t, 2, failure.Partition)
	})
}

func TestTroubleEventsReportUnreachableBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		events := listen(t, m)
		f := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		defer f.Remove()
		awaitEvent := func(text string) {
			t.Helper()
			eventually(t, text, func() bool {
				return slices.ContainsFunc(events.Of(marshal.Trouble), func(e marshal.Event) bool {
					return e.Err != nil && len(e.Text) > len(text) && e.Text[:len(text)] == text
				})
			})
		}
		awaitEvent("cannot read the coordination topic (__marshal/")
		awaitEvent("cannot write to the coordination topic (the lease will expire if this persists): ")
		assert.ErrorContains(t, m.Healthy(), "cannot read __marshal/")
	})
}

// The remaining tests cover events that involve several processes, or a changed coordination topic.

func TestOffsetChangedEventNamesTheOffsetAndTheClient(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "a claim", func() bool { return claimCount(m) == 1 })
		own := listen(t, c)
		require.NoError(t, b.marshaler("tool").Seek(within(t, patience), "t", 0, 4))
		e := own.Wait(t, marshal.OffsetChanged)
		assert.Equal(t, []any{"t", int32(0), int64(4), "tool", testGroup}, []any{e.Topic, e.Partition, e.Offset, e.Client, e.Group})
		assert.Len(t, e.Instance, 8)
	})
}

func TestOffsetChangedEventForEachPartitionOfAWholeTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 3, nil))
		b.ProduceNumbered("t", 3, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		eventually(t, "the claim", func() bool { return len(c.Stats().Partitions) == 3 })
		own := listen(t, c)
		require.NoError(t, b.consumer(b.marshaler("tool"), marshal.ConsumerOptions{ClaimEntireTopic: true}, "t").SeekTime(within(t, patience), "t", time.Now().Add(time.Hour)))
		eventually(t, "an OffsetChanged event for each partition", func() bool { return len(own.Of(marshal.OffsetChanged)) == 3 })
	})
}

func TestClaimResumedEventFollowsACancelledDrain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c1 := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: time.Minute, MaxInFlight: 1}, "t")
		own := listen(t, c1)
		held := testenv.FetchUncommitted(t, c1, 4)
		c2 := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t")
		eventually(t, "two claims to start draining", func() bool { return len(own.Of(marshal.ClaimDraining)) == 2 })
		assert.True(t, c2.Terminate(true))
		eventually(t, "both claims to resume", func() bool { return len(own.Of(marshal.ClaimResumed)) == 2 })
		assert.Empty(t, own.Of(marshal.ClaimReleased, marshal.ClaimLost))
		for _, e := range own.Of(marshal.ClaimResumed) {
			assert.Equal(t, held[0].Topic, e.Topic)
			assert.Positive(t, e.Token)
		}
		for _, msg := range held {
			require.NoError(t, msg.Commit())
		}
	})
}

func TestClaimGivenUpEventReportsAStalledPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, stallOptions, "t")
		own := listen(t, c)
		testenv.FetchUncommitted(t, c, 1)
		k := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t"))
		e := own.Wait(t, marshal.ClaimGivenUp)
		assert.Equal(t, []any{"t", int32(0)}, []any{e.Topic, e.Partition})
		eventually(t, "the second member to read all messages", func() bool { return k.Count() == 10 })
		own.Wait(t, marshal.ClaimReleased)
		assert.Empty(t, own.Of(marshal.ClaimLost), "a claim that is given up is released, not lost")
	})
}

func TestHistoryDiffersEventReportsRecreatedCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		_, own := b.listenedConsumer(t, m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.Of(marshal.ClaimStarted)) == 4 })
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
		own.Wait(t, marshal.HistoryDiffers)
		eventually(t, "a ClaimLost event for each claim", func() bool { return len(own.Of(marshal.ClaimLost)) == 4 })
		eventually(t, "new claims", func() bool { return len(own.Of(marshal.ClaimStarted)) == 8 })
	})
}

func TestUpgradeNeededEventEndsAllClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c, own := b.listenedConsumer(t, m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.Of(marshal.ClaimStarted)) == 4 })
		joins := lease.Record{Kind: lease.KindJoin, Instance: lease.InstanceID{9}, Seq: 1, Version: 2, Join: lease.Join{Client: "new", TTL: time.Second, MaxVersion: 3}}
		newer := lease.Record{Kind: lease.KindHeartbeat, Instance: lease.InstanceID{9}, Seq: 2, Version: 3}
		b.AppendRecords(wire.AppendRecord(nil, &joins), wire.AppendRecord(nil, &newer))
		e := own.Wait(t, marshal.UpgradeNeeded)
		assert.ErrorIs(t, e.Err, marshal.ErrUpgradeNeeded)
		eventually(t, "a ClaimLost event for each claim", func() bool { return len(own.Of(marshal.ClaimLost)) == 4 })
		assert.ErrorIs(t, m.Healthy(), marshal.ErrUpgradeNeeded)
		assert.ErrorIs(t, c.Healthy(), marshal.ErrUpgradeNeeded)
	})
}

func TestClientIDInUseEventIsSentForEachProcessWithTheSameID(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		heard := listen(t, b.marshaler("a", unhurried))
		for id := range byte(3) {
			other := b.NewFakeMember(id + 1)
			other.TTL = lease.MaxTTL
			other.Join("a")
			heard.WaitText(t, marshal.ClientIDInUse, other.ID.String())
		}
		assert.Len(t, heard.Of(marshal.ClientIDInUse), 3)
	})
}

func TestEachMemberThatDisagreesOnClaimEntireTopicIsReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", unhurried)
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		heard := listen(t, m)
		for _, client := range []string{"second", "third"} {
			b.consumer(b.marshaler(client, unhurried), marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
			heard.WaitText(t, marshal.MixedClaims, client)
		}
		assert.Len(t, heard.Of(marshal.MixedClaims), 2)
	})
}
