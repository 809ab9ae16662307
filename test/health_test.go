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

func TestHealthyIsNilWhileAllIsWellAndErrTerminatedAfterwards(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", unhurried)
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "messages", func() bool { return k.count() == 40 })
		healthy(t, m)
		healthy(t, c)
		require.True(t, c.Terminate(true))
		assert.Equal(t, marshal.ErrTerminated, c.Healthy())
		assert.NoError(t, m.Healthy(), "a consumer that ended as wanted is no fault")
		m.Terminate()
		assert.Equal(t, marshal.ErrTerminated, m.Healthy())
	})
}

func TestHealthySaysThatHandOutIsSuspendedWithTheCauseAndWhenItGoesOn(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", marshal.WithLease(time.Second, 0))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		healthy(t, c)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Cut})
		eventually(t, "the cause", func() bool {
			err := m.Healthy()
			return errors.Is(err, marshal.ErrSuspended) && strings.Contains(err.Error(), "the lease was not confirmed in time: ")
		})
		assert.ErrorIs(t, c.Healthy(), marshal.ErrSuspended)
		f.Remove()
		healthy(t, m)
		healthy(t, c)
	})
}

func TestHealthySaysWhatIsWrongWithAConsumerAndNotWithTheOther(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("u", 1, 0, 100)
		m := b.marshaler("a")
		missing := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t", "late")
		stuck := b.consumer(m, marshal.ConsumerOptions{MaxInFlight: 20, CommitInterval: 20 * time.Millisecond}, "u")
		assert.ErrorContains(t, missing.Healthy(), "topic late does not exist", "at once")
		held := hold(t, stuck, 20)
		wait := within(t, 50*time.Millisecond)
		_, err := stuck.FetchMessage(wait)
		require.ErrorIs(t, err, wait.Err(), "there is no room for another")
		eventually(t, "a full window", func() bool { return errors.Is(stuck.Healthy(), marshal.ErrStalled) })
		assert.ErrorContains(t, stuck.Healthy(), "u/0 is paused at MaxInFlight: 20 messages were delivered from offset 0,")
		assert.NotErrorIs(t, missing.Healthy(), marshal.ErrStalled)
		assert.NotContains(t, stuck.Healthy().Error(), "late")
		assert.ErrorIs(t, m.Healthy(), marshal.ErrStalled, "the marshaler's has both")
		assert.ErrorContains(t, m.Healthy(), "topic late does not exist")
		require.NoError(t, b.CreateTopic("late", 1, nil))
		healthy(t, missing)
		for _, msg := range held {
			require.NoError(t, msg.Commit())
		}
		healthy(t, stuck)
	})
}

func TestHealthyGivesThePartitionThatCannotBeRead(t *testing.T) {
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
		eventually(t, "the rest", func() bool { return k.count() == 40 })
	})
}

func TestASecondProcessWithOurClientIDIsShownWhileItLives(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		healthy(t, c)
		heard := listen(t, m)
		m2 := b.marshaler("a")
		eventually(t, "the fault", func() bool { return strings.Contains(fmt.Sprint(m.Healthy()), "another running process, a (") })
		assert.ErrorContains(t, c.Healthy(), "uses this client ID")
		heard.wait(t, marshal.ClientIDInUse)
		eventually(t, "a line", func() bool { return seen.Has("warning", "another running process, a (") })
		m2.Terminate()
		healthy(t, m)
		assert.Len(t, slices.DeleteFunc(seen.Lines(), func(s string) bool { return !strings.Contains(s, "uses this client ID") }), 1)
	})
}

// Whose former runs died is told why it gets nothing yet, and not that they live: of two nobody can be asked.
func TestWhoFollowsOnTwoRunsThatDiedIsToldWhatItWaitsFor(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, lease.Shards, nil))
		for id := range byte(2) { // nobody is there to evict them before the next run joins
			run := b.NewFakeMember(id + 1)
			run.TTL = 4 * time.Second
			run.Join("p", lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 4}}})
			run.Claim(lease.Key{Topic: "t", Partition: int32(2 * id)}, lease.Key{Topic: "t", Partition: int32(2*id + 1)})
		}
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("p", marshal.WithLogger(log))
		heard := listen(t, m)
		b.consumer(m, marshal.ConsumerOptions{FastReclaim: true}, "t")
		assert.True(t, seen.WaitFor("info", "holds nothing yet"))
		assert.Equal(t, 1, seen.Count("info", "holds nothing yet: an earlier instance with this client ID ("))
		eventually(t, "all", func() bool { return holds(m) == 4 })
		assert.Empty(t, heard.of(marshal.ClientIDInUse))
		healthy(t, m)
	})
}

func TestHealthyTellsOfBrokersThatRefuseAndOfClaimsThatCannotBegin(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 1)
		m := b.marshaler("a", unhurried)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Cut})
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "what is wrong", func() bool {
			err := c.Healthy()
			return err != nil && strings.Contains(err.Error(), "cannot start all partitions yet")
		})
		f.Remove()
		healthy(t, c)
		assert.NoError(t, m.Healthy())
	})
}

func TestHealthySaysThatAPartitionIsStalledUntilItIsFinished(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 1) // a second, unread message would be another stall
		c, own := b.listenedConsumer(t, b.marshaler("a"), marshal.ConsumerOptions{StallTimeout: 100 * time.Millisecond, CommitInterval: 20 * time.Millisecond}, "t")
		msg := hold(t, c, 1)[0]
		eventually(t, "a stall", func() bool { // a slow first read is a stall too
			err := c.Healthy()
			return errors.Is(err, marshal.ErrStalled) && strings.Contains(err.Error(), "t/0 has been at offset 0 for ")
		})
		assert.ErrorIs(t, own.wait(t, marshal.ClaimStalled).Err, marshal.ErrStalled)
		require.NoError(t, msg.Commit())
		healthy(t, c)
	})
}
