package test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestHealthyReturnsNilAndThenErrTerminated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", unhurried)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "messages", func() bool { return k.Count() == 40 })
		healthy(t, m)
		healthy(t, c)
		require.True(t, c.Terminate(true))
		assert.Equal(t, marshal.ErrTerminated, c.Healthy())
		assert.NoError(t, m.Healthy(), "a terminated consumer must not make its Marshaler unhealthy")
		m.Terminate()
		assert.Equal(t, marshal.ErrTerminated, m.Healthy())
	})
}

func TestHealthyReportsSuspendedDeliveryUntilItResumes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", marshal.WithLease(time.Second, 0))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		healthy(t, c)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Cut})
		eventually(t, "Healthy to report the suspension and its cause", func() bool {
			err := m.Healthy()
			return errors.Is(err, marshal.ErrSuspended) && strings.Contains(err.Error(), "the lease was not confirmed in time: ")
		})
		assert.ErrorIs(t, c.Healthy(), marshal.ErrSuspended)
		f.Remove()
		healthy(t, m)
		healthy(t, c)
	})
}

func TestHealthyReportsOnlyTheConsumersOwnProblems(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("u", 1, 0, 100)
		m := b.marshaler("a")
		missing := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t", "late")
		stuck := b.consumer(m, marshal.ConsumerOptions{MaxInFlight: 20, CommitInterval: 20 * time.Millisecond}, "u")
		assert.ErrorContains(t, missing.Healthy(), "topic late does not exist", "a missing topic must be reported at once")
		held := testenv.FetchUncommitted(t, stuck, 20)
		wait := within(t, 50*time.Millisecond)
		_, err := stuck.FetchMessage(wait)
		require.ErrorIs(t, err, wait.Err(), "MaxInFlight allows no further message")
		eventually(t, "Healthy to report the stall at MaxInFlight", func() bool { return errors.Is(stuck.Healthy(), marshal.ErrStalled) })
		assert.ErrorContains(t, stuck.Healthy(), "u/0 is paused at MaxInFlight: 20 messages were delivered from offset 0,")
		assert.NotErrorIs(t, missing.Healthy(), marshal.ErrStalled)
		assert.NotContains(t, stuck.Healthy().Error(), "late")
		assert.ErrorIs(t, m.Healthy(), marshal.ErrStalled, "the Marshaler must report the problems of both consumers")
		assert.ErrorContains(t, m.Healthy(), "topic late does not exist")
		require.NoError(t, b.CreateTopic("late", 1, nil))
		healthy(t, missing)
		for _, msg := range held {
			require.NoError(t, msg.Commit())
		}
		healthy(t, stuck)
	})
}

func TestHealthyNamesAnUnreadablePartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		remove := b.OnBatch("t", 1, testenv.ChangeBatchAt(0, func(b []byte) []byte { b[len(b)-1] ^= 1; return b }))
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		var failure *marshal.PartitionError
		eventually(t, "the failure", func() bool { return errors.As(c.Healthy(), &failure) })
		assert.Equal(t, marshal.PartitionError{Topic: "t", Partition: 1, Offset: 0, Err: failure.Err}, *failure)
		assert.ErrorAs(t, m.Healthy(), &failure)
		remove()
		healthy(t, c)
		eventually(t, "the remaining messages", func() bool { return k.Count() == 40 })
	})
}

func TestHealthyReportsADuplicateClientIDWhileItIsInUse(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		healthy(t, c)
		events := listen(t, m)
		m2 := b.marshaler("a")
		eventually(t, "Healthy to report the other process", func() bool { return strings.Contains(fmt.Sprint(m.Healthy()), "another running process, a (") })
		assert.ErrorContains(t, c.Healthy(), "uses this client ID")
		events.Wait(t, marshal.ClientIDInUse)
		eventually(t, "a warning about the other process", func() bool { return seen.Has("warning", "another running process, a (") })
		m2.Terminate()
		healthy(t, m)
		assert.Len(t, slices.DeleteFunc(seen.Lines(), func(s string) bool { return !strings.Contains(s, "uses this client ID") }), 1)
	})
}

// Two earlier instances with this client ID have died. FastReclaim takes over only from a single one,
// so the worker waits and logs why. It must not report that its client ID is in use.
func TestRestartAfterTwoDeadInstancesLogsWhatItWaitsFor(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, nil))
		for id := range byte(2) { // Two instances join and go silent. No running member exists to evict them.
			run := b.NewFakeMember(id + 1)
			run.TTL = 4 * time.Second
			run.Join("p", lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 4}}})
			run.Claim(lease.Key{Topic: "t", Partition: int32(2 * id)}, lease.Key{Topic: "t", Partition: int32(2*id + 1)})
		}
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("p", marshal.WithLogger(log))
		events := listen(t, m)
		b.consumer(m, marshal.ConsumerOptions{FastReclaim: true}, "t")
		assert.True(t, seen.WaitFor("info", "holds nothing yet"))
		assert.Equal(t, 1, seen.Count("info", "holds nothing yet: an earlier instance with this client ID ("))
		eventually(t, "all claims", func() bool { return claimCount(m) == 4 })
		assert.Empty(t, events.Of(marshal.ClientIDInUse))
		healthy(t, m)
	})
}

func TestHealthyReportsPartitionsThatCannotStart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 1)
		m := b.marshaler("a", unhurried)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Cut})
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "Healthy to report the partitions", func() bool {
			err := c.Healthy()
			return err != nil && strings.Contains(err.Error(), "cannot start all partitions yet")
		})
		f.Remove()
		healthy(t, c)
		assert.NoError(t, m.Healthy())
	})
}

func TestHealthyReportsAStallUntilTheMessageIsCommitted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 1) // a second, unread message would be another stall
		c, own := b.listenedConsumer(t, b.marshaler("a"), marshal.ConsumerOptions{StallTimeout: 100 * time.Millisecond, CommitInterval: 20 * time.Millisecond}, "t")
		msg := testenv.FetchUncommitted(t, c, 1)[0]
		eventually(t, "a stall", func() bool { // a slow first read is a stall too
			err := c.Healthy()
			return errors.Is(err, marshal.ErrStalled) && strings.Contains(err.Error(), "t/0 has been at offset 0 for ")
		})
		assert.ErrorIs(t, own.Wait(t, marshal.ClaimStalled).Err, marshal.ErrStalled)
		require.NoError(t, msg.Commit())
		healthy(t, c)
	})
}
