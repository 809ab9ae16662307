package marshal

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/consume/start"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/testutil"
)

// onFakeClock runs f with a consumer of topic "t", which has one partition with three messages.
func onFakeClock(t *testing.T, f func(*testing.T, *testEnv, *Consumer)) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 1))
		b.Faults().Add(testutil.Fault{Do: testutil.DelayAnswers, Delay: 2 * time.Millisecond, Keys: []kmsg.Key{kmsg.Produce, kmsg.Fetch}})
		_, err := b.Cluster.Produce("t", 0, testutil.Text("a"), testutil.Text("b"), testutil.Text("c"))
		require.NoError(t, err)
		m := b.marshaler("a", WithLease(10*time.Second, 2*time.Second))
		f(t, b, b.consumer(m, ConsumerOptions{}, "t"))
	})
}

func TestFlushBacksOffWhileHeartbeatsDoNotCommitItsOffset(t *testing.T) {
	onFakeClock(t, func(t *testing.T, _ *testEnv, c *Consumer) {
		msg, err := c.FetchMessage(t.Context())
		require.NoError(t, err)
		before := readUpTo(c.m)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err = c.awaitDurable(ctx, map[*partition]int64{msg.from: 3}) // no heartbeat has that offset
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Less(t, readUpTo(c.m)-before, int64(60), "30 of these records are regular heartbeats")

		require.NoError(t, msg.Commit())
		began := time.Now()
		require.NoError(t, c.Flush(t.Context()))
		assert.Less(t, time.Since(began), 10*time.Millisecond, "the next Flush must not back off")
	})
}

// A worker whose metadata briefly reverts to a deleted topic reports that topic's ID in a heartbeat.
func TestOutdatedTopicIDInAHeartbeatIsCorrectedByThePartitionOwner(t *testing.T) {
	onFakeClock(t, func(t *testing.T, _ *testEnv, c *Consumer) {
		m := c.m
		first, err := c.ReadMessage(t.Context())
		require.NoError(t, err)
		p := first.from
		m.withMember(func(now member.Now) member.Output {
			m.handle(m.member.Positions([]member.Position{{Key: p.key(), Epoch: p.claim.epoch, TopicID: lease.TopicID{9}, Next: 3}}, lease.Load{}, now))
			m.handle(m.member.Flush(now))
			return m.member.Positions([]member.Position{p.report()}, lease.Load{}, now)
		})
		time.Sleep(3 * time.Second)
		m.group.mu.Lock()
		recorded := m.recorded(p.key())
		m.group.mu.Unlock()
		require.Equal(t, p.topicID, recorded.TopicID)
		assert.EqualValues(t, 1, recorded.Next)

		second, err := c.ReadMessage(t.Context())
		require.NoError(t, err)
		assert.EqualValues(t, 1, second.Offset)
	})
}

func TestWaitForADurableCommitFailsWhenTheTopicIsRecreated(t *testing.T) {
	onFakeClock(t, func(t *testing.T, b *testEnv, c *Consumer) {
		msg, err := c.FetchMessage(t.Context())
		require.NoError(t, err)
		require.NoError(t, b.Cluster.RecreateTopic("t", 1, nil))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.ErrorIs(t, c.awaitDurable(ctx, map[*partition]int64{msg.from: 1}), ErrClaimLost)
	})
}

func TestTopicRecreatedWhileAPartitionStartsIsReadUnderItsNewID(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		begun := func() *partition {
			for _, cl := range c.running() {
				for _, p := range cl.partitions() {
					return p
				}
			}
			return nil
		}
		eventually(t, "the partition", func() bool { return begun() != nil })
		old := begun()
		require.NoError(t, b.RecreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 100, 10)
		var p *partition
		eventually(t, "the new topic ID", func() bool { p = begun(); return p != nil && p.topicID != old.topicID })
		c.m.group.mu.Lock()
		p.claim.restart(ErrClaimLost)
		c.m.group.mu.Unlock()
		startingClaim{p.claim, &startHost{c: c}}.Begin(0, start.Position{TopicID: old.topicID}, false) // simulates a partition start that looked up its offset before the topic was re-created
		c.starter.Wake()
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.Equal(t, "100", string(msg.Value))
		require.NoError(t, msg.Commit())
	})
}
