package test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Nothing of this is a failure: members that come and go, a claim that another won, a quota, a topic that grows, and one where nothing happens.
func TestNormalOperationLogsNoErrorOrWarning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "idle", "byhand")
		log, seen := testenv.CaptureLogs(t)
		option := marshal.WithLogger(log)
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a", option, unhurried)
		k1 := collect(t, b.consumer(m1, marshal.ConsumerOptions{MaxWait: 20 * time.Millisecond}, "t", "idle"))
		eventually(t, "all", func() bool { return k1.count() == 40 })
		m2 := b.marshaler("b", option, unhurried)
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 2}, "t", "idle"))
		eventually(t, "a share", func() bool { return holds(m2) == 2 })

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
		eventually(t, "all", func() bool { return left.Load() == 0 && k1.count()+k2.count() >= 80 })
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 20, 1)
		eventually(t, "the new ones too", func() bool { return k1.count()+k2.count() >= 86 })
		m2.Terminate()
		eventually(t, "all at one", func() bool { return holds(m1) >= 10 })
		m1.Terminate()
		for _, text := range seen.Messages() {
			if seen.Has("warning: "+text, "") && !strings.Contains(text, "replication factor 1") || seen.Has("error: "+text, "") {
				assert.Fail(t, "not normal", text)
			}
		}
		assert.Zero(t, seen.Count("error", ""))
	})
}

func TestTheLogTellsWhoComesAndGoesAndWhatIsHeld(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "holdings", func() bool { return seen.Has("info", "holds t [0 1 2 3]") })
		assert.True(t, seen.WaitFor("info", "joined the group as a ("))
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "less", func() bool { return seen.Has("info", "member b (") && seen.Has("info", "holds t [") && holds(m) == 2 })
		b.crash(m2)
		eventually(t, "its end", func() bool { return seen.Has("warning", "was evicted by a (") })
		m.PrintState()
		eventually(t, "the state, a line per key", func() bool { return seen.Has("info", "  t/3 next ") && seen.Has("info", "  member a (") })
	})
}

func TestSuspendedHandOutIsToldAndShown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(time.Second, 0))
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return holds(m) == 4 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})
		eventually(t, "the suspension in State", func() bool {
			s := m.State()
			return s.Instances[0].Suspended && strings.Contains(s.String(), "delivery suspended")
		})
		eventually(t, "a line", func() bool { return seen.Has("warning", "delivery is suspended") })
		f.Remove()
		eventually(t, "another", func() bool { return seen.Has("info", "delivery resumed") })
	})
}

func TestAMissingTopicIsToldAndListed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "late"))
		eventually(t, "a warning", func() bool { return seen.Has("warning", "topic late does not exist") })
		eventually(t, "a reason", func() bool { s := m.State(); return len(s.Keys) == 1 && s.Keys[0].Why != "" })
		require.NoError(t, b.CreateTopic("late", 2, nil))
		b.ProduceNumbered("late", 2, 0, 5)
		eventually(t, "its messages", func() bool { return k.count() == 10 })
		assert.True(t, seen.WaitFor("info", "topic late now exists, with 2 partitions"))
	})
}

func TestAMixedGroupIsWarned(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log), unhurried)
		b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		eventually(t, "the topic", func() bool { return holds(m) == 1 })
		require.Len(t, m.State().Keys[0].Parts, 4)
		require.NoError(t, m.Healthy())
		m2 := b.marshaler("b", unhurried)
		c2 := b.consumer(m2, marshal.ConsumerOptions{}, "t")
		const mixed = "claimed as a whole by some members and per partition by others"
		eventually(t, "a warning", func() bool { return seen.Has("warning", mixed) })
		for name, healthy := range map[string]func() error{"the owner": m.Healthy, "who gets nothing": m2.Healthy, "its consumer": c2.Healthy} {
			eventually(t, name, func() bool { return healthy() != nil })
			assert.ErrorContains(t, healthy(), "topic t is "+mixed, name)
		}
		c2.Terminate(true)
		eventually(t, "over with its cause", func() bool { return m.Healthy() == nil })
	})
}

func TestAForgottenCommitIsToldWhenItPausesThePartition(t *testing.T) {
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

func TestADrainThatIsCutOffIsTold(t *testing.T) {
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
		assert.True(t, heard.wait(t, marshal.DrainCut).Time.Before(deadline), "the drain leaves time for the release")
		eventually(t, "a warning", func() bool { return seen.Has("warning", "handing t/0 over with 1 messages uncommitted") })
		assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
		assert.ErrorContains(t, msg.Commit(), "DrainTimeout")
	})
}

// TestACommitAfterACutDrainIsRefusedThoughTheReleaseIsNotWrittenYet: nil would mean that the message does not come again.
func TestACommitAfterACutDrainIsRefusedThoughTheReleaseIsNotWrittenYet(t *testing.T) {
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
		eventually(t, "the cut", func() bool { return msg.Commit() != nil })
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

func TestATopicWithOtherRecordsIsNotGrown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "orders")
		old := testutil.Text("an order")
		old.Time = time.Now().Add(-3 * time.Hour)
		_, err := b.Produce("orders", 0, old)
		require.NoError(t, err)
		_, err = marshal.Dial("a", b.Addrs(), b.network(), marshal.WithTopic("orders"), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorContains(t, err, "records of another application")
		assert.Nil(t, b.Kfake().PartitionInfo("orders", 4), "it has the partitions that it had")
	})
}
