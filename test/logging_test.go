package test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// None of these is a failure: members that join and leave, a claim that another member wins, quota
// throttling, a topic that grows, and an idle topic.
func TestNormalOperationLogsNoErrorOrWarning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "idle", "byhand")
		log, seen := testenv.CaptureLogs(t)
		option := marshal.WithLogger(log)
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a", option, unhurried)
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{MaxWait: 20 * time.Millisecond}, "t", "idle"))
		eventually(t, "all messages", func() bool { return k1.Count() == 40 })
		m2 := b.marshaler("b", option, unhurried)
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 2}, "t", "idle"))
		eventually(t, "b to claim two partitions", func() bool { return claimCount(m2) == 2 })

		claim, err := m1.Claim(within(t, patience), "byhand", 0)
		require.NoError(t, err)
		_, err = m2.Claim(within(t, patience), "byhand", 0)
		_, lost := errors.AsType[*marshal.ClaimedError](err)
		require.True(t, lost, "%v", err)
		require.NoError(t, claim.Release(within(t, patience), -1))
		var race sync.WaitGroup
		for _, m := range []*marshal.Marshaler{m1, m2} {
			race.Go(func() { _, _ = m.Claim(within(t, patience), "byhand", 1) })
		}
		race.Wait()

		left := b.throttled(kmsg.Fetch, 5, 100, b.fetchesOf("t"))
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "all messages, despite throttling", func() bool { return left.Load() == 0 && k1.Count()+k2.Count() >= 80 })
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 20, 1)
		eventually(t, "the messages produced after the topic grew", func() bool { return k1.Count()+k2.Count() >= 86 })
		m2.Terminate()
		eventually(t, "a to own all partitions", func() bool { return claimCount(m1) >= 10 })
		m1.Terminate()
		for _, text := range seen.Messages() {
			if seen.Has("warning: "+text, "") && !strings.Contains(text, "replication factor 1") || seen.Has("error: "+text, "") {
				assert.Fail(t, "unexpected warning or error in the application log", text)
			}
		}
		assert.Zero(t, seen.Count("error", ""))
	})
}

func TestLoggerReportsMembershipAndOwnedPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "a log line that lists the owned partitions", func() bool { return seen.Has("info", "holds t [0 1 2 3]") })
		assert.True(t, seen.WaitFor("info", "joined the group as a ("))
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "log lines for the new member and the rebalance", func() bool {
			return seen.Has("info", "member b (") && seen.Has("info", "holds t [") && claimCount(m) == 2
		})
		b.Crash(m2)
		eventually(t, "a warning about b's eviction", func() bool { return seen.Has("warning", "was evicted by a (") })
		m.PrintState()
		eventually(t, "the state, with a line for each partition", func() bool { return seen.Has("info", "  t/3 next ") && seen.Has("info", "  member a (") })
	})
}

func TestSuspendedDeliveryIsLoggedAndShownInState(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(time.Second, 0))
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})
		eventually(t, "the suspension in State", func() bool {
			s := m.State()
			return s.Instances[0].Suspended && strings.Contains(s.String(), "delivery suspended")
		})
		eventually(t, "a warning that delivery is suspended", func() bool { return seen.Has("warning", "delivery is suspended") })
		f.Remove()
		eventually(t, "a log line that delivery has resumed", func() bool { return seen.Has("info", "delivery resumed") })
	})
}

func TestMissingTopicIsLoggedAndShownInState(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "late"))
		eventually(t, "a warning", func() bool { return seen.Has("warning", "topic late does not exist") })
		eventually(t, "State to say why the topic is unclaimed", func() bool { s := m.State(); return len(s.Keys) == 1 && s.Keys[0].Why != "" })
		require.NoError(t, b.CreateTopic("late", 2, nil))
		b.ProduceNumbered("late", 2, 0, 5)
		eventually(t, "the new topic's messages", func() bool { return k.Count() == 10 })
		assert.True(t, seen.WaitFor("info", "topic late now exists, with 2 partitions"))
	})
}

func TestMixedClaimModesAreLoggedAndFailHealthy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log), unhurried)
		b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		eventually(t, "a to claim the whole topic", func() bool { return claimCount(m) == 1 })
		require.Len(t, m.State().Keys[0].Parts, 4)
		require.NoError(t, m.Healthy())
		m2 := b.marshaler("b", unhurried)
		c2 := b.consumer(m2, marshal.ConsumerOptions{}, "t")
		const mixed = "claimed as a whole by some members and per partition by others"
		eventually(t, "a warning", func() bool { return seen.Has("warning", mixed) })
		for name, healthy := range map[string]func() error{"the owner": m.Healthy, "the member without claims": m2.Healthy, "its consumer": c2.Healthy} {
			eventually(t, name, func() bool { return healthy() != nil })
			assert.ErrorContains(t, healthy(), "topic t is "+mixed, name)
		}
		c2.Terminate(true)
		eventually(t, "Healthy to recover once the second consumer is gone", func() bool { return m.Healthy() == nil })
	})
}

func TestUncommittedMessageAtMaxInFlightIsLogged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 100)
		log, seen := testenv.CaptureLogs(t)
		c := b.consumer(b.marshaler("a", marshal.WithLogger(log)), marshal.ConsumerOptions{MaxInFlight: 20, CommitInterval: 50 * time.Millisecond}, "t")
		collectBut(t, c, func(m *marshal.Message) bool { return m.Offset == 3 })
		eventually(t, "a warning", func() bool {
			return seen.Has("warning", "t/0 is paused at MaxInFlight: 20 messages were delivered from offset 3,")
		})
	})
}

func TestDrainTimeoutIsLoggedAndFailsLaterCommits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: time.Hour}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		heard, ctx := listen(t, c), within(t, 3*time.Second)
		require.NoError(t, m.Close(ctx))
		deadline, _ := ctx.Deadline()
		assert.True(t, heard.Wait(t, marshal.DrainCut).Time.Before(deadline), "the drain must leave time for the release")
		eventually(t, "a warning", func() bool { return seen.Has("warning", "handing t/0 over with 1 messages uncommitted") })
		assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
		assert.ErrorContains(t, msg.Commit(), "DrainTimeout")
	})
}

// Commit fails after a drain timeout even if the release is not written yet. A nil error would promise
// that the message is not redelivered.
func TestCommitFailsBetweenDrainTimeoutAndRelease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: 50 * time.Millisecond}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		events := m.Events(within(t, patience))
		held := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})
		var ended sync.WaitGroup
		ended.Go(func() { assert.NoError(t, c.Close(within(t, patience))) })
		for e := range events {
			if e.Kind == marshal.DrainCut {
				break
			}
		}
		synctest.Wait() // the event comes just before commits are refused, and a commit in between would count
		assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
		assert.ErrorIs(t, context.Cause(msg.Context()), marshal.ErrClaimLost)
		held.Remove()
		ended.Wait()
		next := b.consumer(m, marshal.ConsumerOptions{}, "t")
		again, err := next.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.Equal(t, msg.Offset, again.Offset)
	})
}

func TestDialAddsNoPartitionsToTheTopicOfAnotherApplication(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "orders")
		old := testutil.Text("an order")
		old.Time = time.Now().Add(-3 * time.Hour)
		_, err := b.Produce("orders", 0, old)
		require.NoError(t, err)
		_, err = marshal.Dial("a", b.Addrs(), b.network(), marshal.WithTopic("orders"), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorContains(t, err, "records of another application")
		assert.Nil(t, b.Kfake().PartitionInfo("orders", 4), "the topic must not gain partitions")
	})
}
