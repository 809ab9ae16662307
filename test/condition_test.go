package test

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// awaitCondition waits until a partition has a condition of this kind, or none if kind is empty.
func awaitCondition(t *testing.T, state func() marshal.State, partition int32, kind marshal.ConditionKind) (found marshal.Condition) {
	t.Helper()
	eventually(t, fmt.Sprintf("condition %q of partition %d", kind, partition), func() bool {
		found = marshal.Condition{}
		for _, k := range state().Keys {
			for _, c := range k.Conditions {
				if c.Partition == partition {
					found = c
				}
			}
		}
		return found.Kind == kind
	})
	return found
}

func TestLateObserverSeesThePartitionConditionsOfAChannelConsumer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.process("a", testGroup, 10*time.Second)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		c.Pause("t", 3)
		require.NoError(t, (<-c.ConsumeChannel()).Commit())
		stuck := <-c.ConsumeChannel()
		_, err := b.Produce("t", 1, testutil.Text("waiting"))
		require.NoError(t, err)

		stalled := awaitCondition(t, m.State, 0, marshal.ConditionStalled)
		assert.EqualValues(t, 1, stalled.Offset)
		assert.WithinRange(t, stalled.Since, time.Now().Add(-time.Minute), time.Now().Add(-2*time.Second))
		awaitCondition(t, m.State, 1, marshal.ConditionUnread)
		awaitCondition(t, m.State, 2, "")
		awaitCondition(t, m.State, 3, marshal.ConditionPaused)
		assert.Contains(t, m.State().String(), "stalled at offset 1 since ")

		// Delete the history and request a snapshot, so that the observer can learn of the stall only
		// from that snapshot.
		b.expireHistory(m)
		b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}}))
		observer := b.observer()
		observed := func() marshal.State { return groupState(observer, testGroup) }
		assert.Equal(t, stalled, awaitCondition(t, observed, 0, marshal.ConditionStalled))
		require.NoError(t, stuck.Commit())
		collect(t, c)
		awaitCondition(t, observed, 0, "")
	})
}

func TestStateMarksAPartitionAsUnreadUntilTheApplicationReads(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.process("a", testGroup, 10*time.Second)
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		awaitCondition(t, m.State, 2, marshal.ConditionUnread)
		assert.Contains(t, m.State().String(), "partition 2 unread at offset 0")
		collect(t, c)
		awaitCondition(t, m.State, 2, "")
	})
}

func TestPartitionConditionsReportedByRunContainNoMessageContents(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const secret = "alice@example.com"
		b := newEnv(t, "t")
		for p := range int32(4) {
			_, err := b.Produce("t", p, testutil.Text("fine"), testutil.Text("to="+secret))
			require.NoError(t, err)
		}
		m := b.process("a", testGroup, 10*time.Second)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		defer func() { cancel(); assert.NoError(t, <-done) }()
		go func() {
			done <- c.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
				switch field := string(msg.Value[3:]); {
				case msg.Offset == 0:
				case msg.Partition == 0:
					_, err := strconv.Atoi(field)
					return fmt.Errorf("parsing: %w", err)
				case msg.Partition == 1:
					return marshal.Permanent(fmt.Errorf("unknown user %s", field))
				case msg.Partition == 2:
					panic(field)
				default:
					<-ctx.Done()
				}
				return nil
			}, marshal.RunOptions{})
		}()
		for _, want := range []marshal.Condition{
			{Partition: 0, Kind: marshal.ConditionRetrying, Failing: 1, Reason: "the handler failed with an error of type *strconv.NumError"},
			{Partition: 1, Kind: marshal.ConditionBlocked, Failing: 1, Reason: "the handler failed with an error; neither DeadLetterTopic nor OnDeadLetter is set"},
			{Partition: 2, Kind: marshal.ConditionRetrying, Failing: 1, Reason: "the handler failed with a panic"},
			{Partition: 3, Kind: marshal.ConditionStalled, Reason: "the handler has not returned"},
		} {
			got := awaitCondition(t, m.State, want.Partition, want.Kind)
			assert.GreaterOrEqual(t, got.Attempts, want.Failing)
			want.Offset, want.Since, want.Attempts = 1, got.Since, got.Attempts
			assert.Equal(t, want, got)
		}
		for _, record := range b.Records() {
			assert.NotContains(t, string(record), secret)
		}
	})
}

func TestStateShowsConditionsForUnstartedAndOutOfRangePartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.SetOffset("t", 1, 500)
		m := b.process("a", testGroup, 10*time.Second)
		fault := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Cut})
		b.consumer(m, marshal.ConsumerOptions{OnOutOfRange: marshal.FailOutOfRange}, "t")
		assert.Contains(t, awaitCondition(t, m.State, 0, marshal.ConditionNotStarted).Reason, "the start offset")
		fault.Remove()
		failed := awaitCondition(t, m.State, 1, marshal.ConditionFailed)
		assert.EqualValues(t, 500, failed.Offset)
		assert.Contains(t, failed.Reason, "out of range")
		awaitCondition(t, m.State, 0, "")
	})
}

func TestHealthyMemberWritesNoConditions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 2, 0, 10)
		m := b.process("a", testGroup, 10*time.Second)
		read := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
		eventually(t, "all messages", func() bool { return read.Count() == 20 })
		from := len(b.Records())

		// Wait until a second member reports a condition. By then the healthy member would have
		// reported any of its own.
		b.ProduceNumbered("u", 1, 0, 1)
		b.consumer(b.process("b", testGroup, 10*time.Second), marshal.ConsumerOptions{}, "u")
		awaitCondition(t, m.State, 0, marshal.ConditionUnread)
		for _, value := range b.Records()[from:] {
			if r := testenv.Decode(value); r.Directive.Kind == extension.ReportConditions && r.Directive.Body != "" {
				assert.NotEqual(t, instanceOf(m), r.Instance.String())
			}
		}
	})
}

func TestStateShowsConditionFailedWhileAPartitionsBrokerIsUnreachable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic("t", 1))
		m := b.process("a", testGroup, 10*time.Second)
		other := 1 - b.Kfake().LeaderFor(marshal.MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, other))
		fault := b.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{other}, Keys: []kmsg.Key{kmsg.Fetch}, Do: testutil.Cut})
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		assert.Contains(t, awaitCondition(t, m.State, 0, marshal.ConditionFailed).Reason, fmt.Sprint("cannot fetch from broker ", other))
		fault.Remove()
		awaitCondition(t, m.State, 0, "")
	})
}
