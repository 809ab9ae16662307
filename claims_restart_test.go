package marshal

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

// rareCommits has a CommitInterval so long that no periodic commit reaches the coordination topic during a test.
var rareCommits = ConsumerOptions{CommitInterval: time.Minute}

// orderChecker reads and commits messages, and checks that each partition's offsets have no gaps or duplicates.
type orderChecker struct {
	t    *testing.T
	ctx  context.Context
	next map[int32]int64
}

func newOrderChecker(t *testing.T) *orderChecker {
	return &orderChecker{t, within(t, patience), map[int32]int64{}}
}

func (o *orderChecker) fetch(c *Consumer) *Message {
	msg, err := c.FetchMessage(o.ctx)
	require.NoError(o.t, err)
	assert.Equal(o.t, o.next[msg.Partition], msg.Offset, "t/%d", msg.Partition)
	return msg
}

func (o *orderChecker) read(c *Consumer, n int) {
	for range n {
		msg := o.fetch(c)
		require.NoError(o.t, msg.Commit())
		o.next[msg.Partition] = msg.Offset + 1
	}
}

// startWithFrozenWrites starts a consumer that claims a whole topic and starts at its end, offset 10. That
// start offset reaches the coordination topic only when the returned fault is removed.
func (b *testEnv) startWithFrozenWrites(m *Marshaler, partitions int32) (*Consumer, *testutil.ActiveFault) {
	b.t.Helper()
	require.NoError(b.t, b.CreateTopic("t", partitions, nil))
	b.ProduceNumbered("t", partitions, 0, 10)
	options := rareCommits
	options.ClaimEntireTopic, options.StartOffset = true, StartLatest
	asking := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: []kmsg.Key{kmsg.ListOffsets}, Do: testutil.Freeze})
	c := b.consumer(m, options, "t")
	eventually(b.t, "the owner to look up its start offsets", func() bool { return asking.Hits() > 0 })
	unwritten := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Freeze})
	asking.Remove()
	eventually(b.t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == int(partitions) })
	return c, unwritten
}

// A drain times out, and then its handover is cancelled. That happens when the Release record has no
// effect, or when no successor is left before it is written.
func TestCancelledDrainRedeliversOnlyMessagesInFlight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 100)
		o := newOrderChecker(t)
		c := b.consumer(b.marshaler("a"), rareCommits, "t")
		for range 5 {
			o.read(c, 7)
			inFlight := o.fetch(c)
			c.m.group.mu.Lock()
			cl := c.m.claims[inFlight.from.key()]
			cl.drain()
			done, _ := cl.drained(cl.drainDeadline)
			cl.resume()
			c.m.group.mu.Unlock()
			require.True(t, done)
			require.ErrorIs(t, inFlight.Commit(), ErrClaimLost)
		}
	})
}

// After the drain times out, commits of the messages in flight are rejected. Without redelivery,
// nothing would ever commit them.
func TestCancelledDrainRedeliversMessagesWhoseCommitWasRejected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		m.group.mu.Lock()
		cl := msg.from.claim
		cl.drain()
		done, _ := cl.drained(cl.drainDeadline)
		cl.resume()
		m.group.mu.Unlock()
		require.True(t, done)
		require.ErrorIs(t, msg.Commit(), ErrClaimLost)
		for want := msg.Offset; want < 10; want++ {
			again, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.Equal(t, want, again.Offset)
			require.NoError(t, again.Commit())
		}
		require.NoError(t, c.Flush(within(t, patience)))
	})
}

// A Seek restarts every partition of a whole-topic claim. If a partition forgot its leader epoch, it
// would not detect that its log was truncated and has grown again, and would skip the new messages.
func TestRestartedPartitionKeepsItsLeaderEpoch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		o, options := newOrderChecker(t), rareCommits
		options.ClaimEntireTopic = true
		c := b.consumer(b.marshaler("a"), options, "t")
		o.read(c, 20)
		reached := func() int32 {
			for _, p := range c.startedPartitions() {
				if p.id == 0 {
					return p.buffer.Status().Reached
				}
			}
			return 0
		}
		was := reached()
		require.Positive(t, was)
		c.Pause("t", 0)
		require.NoError(t, c.Seek(o.ctx, "t", 1, 10))
		eventually(t, "both partitions to restart", func() bool { return len(c.Stats().Partitions) == 2 })
		assert.Equal(t, was, reached())
	})
}

// A Seek changes the claim's epoch, so a Release that is being written has no effect. The member keeps
// its lease, but restarts the claim only when it knows the outcome of that Release.
func TestSeekThatCancelsAReleaseLosesNoMessagesOfOtherPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		o, m, tool := newOrderChecker(t), b.marshaler("a"), b.marshaler("tool")
		c, unwritten := b.startWithFrozenWrites(m, 3)
		cl := c.running()[0]
		m.group.mu.Lock()
		m.handle(m.member.ReleaseUnfit(cl.key, cl.epoch, m.cluster.clock.Now()))
		m.group.mu.Unlock()
		eventually(t, "the drain to finish", func() bool { return !cl.draining.Load() && !cl.open.Load() })
		b.ProduceNumbered("t", 3, 10, 5)
		require.NoError(t, tool.Seek(o.ctx, "t", 0, 10))
		require.NoError(t, tool.Seek(o.ctx, "t", 1, 3), "a second Seek while the Release is pending")
		unwritten.Remove()
		o.next = map[int32]int64{0: 10, 1: 3, 2: 10}
		o.read(c, 22)
	})
}
