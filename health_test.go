package marshal

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/stalls"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

var stallOptions = ConsumerOptions{StallTimeout: 150 * time.Millisecond, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}

// hungConsumer returns a consumer whose only goroutine hangs on a message, and that message. The
// consumer has released its stalled partitions to another member.
func hungConsumer(t *testing.T, take func(*testing.T, *Consumer) *Message) (*Consumer, *Message) {
	b := newEnv(t, "t")
	b.ProduceNumbered("t", 4, 0, 10)
	m := b.marshaler("hung")
	c := b.consumer(m, stallOptions, "t")
	eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
	heard := listen(t, c)
	msg := take(t, c)
	heard.Wait(t, ClaimStalled)
	k := collect(t, b.consumer(b.marshaler("well"), stallOptions, "t"))
	eventually(t, "the stalled claim to end", func() bool { return c.monitor.Problem(0) != nil })
	eventually(t, "the other member to handle the message", func() bool { return slices.Contains(k.Offsets("t", msg.Partition), msg.Offset) })
	eventually(t, "the hung consumer to have no stalled partition left", func() bool {
		return !slices.ContainsFunc(c.startedPartitions(), func(p *partition) bool { return p.stalledFor() > 0 })
	})
	return c, msg
}

func fetchOne(t *testing.T, c *Consumer) *Message { return testenv.FetchUncommitted(t, c, 1)[0] }

func fromChannel(_ *testing.T, c *Consumer) *Message { return <-c.ConsumeChannel() }

// The stall is reported even after the stalled partitions have been released to another member.
func TestHealthyReportsAStallUntilTheApplicationResumes(t *testing.T) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for name, s := range map[string]struct {
		take     func(*testing.T, *Consumer) *Message
		activity func(*testing.T, *Consumer, *Message)
	}{
		"FetchMessage":   {fetchOne, func(_ *testing.T, c *Consumer, _ *Message) { _, _ = c.FetchMessage(ended) }},
		"Message.Commit": {fetchOne, func(t *testing.T, _ *Consumer, m *Message) { assert.ErrorIs(t, m.Commit(), ErrClaimLost) }},
		"Batch.Commit":   {fetchOne, func(_ *testing.T, _ *Consumer, m *Message) { _ = (&Batch{Messages: []Message{*m}}).Commit() }},
		"Batches": {fetchOne, func(_ *testing.T, c *Consumer, _ *Message) {
			for range c.Batches(ended) { // polls once
			}
		}},
		"Commit of a message from the channel": {fromChannel, func(_ *testing.T, _ *Consumer, m *Message) { _ = m.Commit() }},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			c, msg := hungConsumer(t, s.take)
			for range 3 {
				require.ErrorIs(t, c.Healthy(), ErrStalled)
				require.ErrorIs(t, c.m.Healthy(), ErrStalled)
				require.ErrorContains(t, c.Healthy(), "t/")
				testenv.WaitTicks(t, 1, stallOptions.StallTimeout/4)
			}
			s.activity(t, c, msg)
			eventually(t, "Healthy to stop reporting the stall", func() bool { return !errors.Is(c.Healthy(), ErrStalled) })
		})
	}
}

func TestHealthyCountsWaitingForAMessageAsActivity(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := hungConsumer(t, fetchOne)
		require.ErrorIs(t, c.Healthy(), ErrStalled)
		c.Pause("t")
		k := collect(t, c)
		eventually(t, "the reader to block", func() bool { return c.liveness.Asking.Load() == 1 })
		c.liveness.NoteHang(new(stalls.Hang)) // another goroutine hangs while the reader waits
		require.NotErrorIs(t, c.Healthy(), ErrStalled)
		k.Stop()
		assert.Zero(t, c.liveness.Asking.Load())
		require.NotErrorIs(t, c.Healthy(), ErrStalled)
	})
}

func TestHealthyDoesNotCountWaitingForClaimsAsActivity(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := hungConsumer(t, fetchOne)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		for range c.Claims(ctx) {
		}
		require.ErrorIs(t, c.Healthy(), ErrStalled)
	})
}

// Receiving from ConsumeChannel shows that the application is active. It does not count when Marshal
// puts a message in the channel or withdraws it.
func TestHealthyCountsReceivingFromTheChannelAsActivity(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		<-c.ConsumeChannel()
		eventually(t, "the next message in the channel", func() bool { return c.dispatcher.offering() == 1 })
		c.liveness.NoteHang(new(stalls.Hang))
		c.Pause("t")
		eventually(t, "the message to be withdrawn", func() bool { return c.dispatcher.offering() == -1 })
		c.Resume("t")
		eventually(t, "the message to be in the channel again", func() bool { return c.dispatcher.offering() == 1 })
		require.ErrorIs(t, c.Healthy(), ErrStalled)
		<-c.ConsumeChannel()
		<-c.ConsumeChannel() // the first receive may be mistaken for a withdrawal
		eventually(t, "Healthy to return nil", func() bool { return c.Healthy() == nil })
	})
}

// A member without peers keeps a stalled partition. It still delivers the later messages, and the stall
// ends when the stuck message is committed.
func TestStalledPartitionStaysWithTheOnlyMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", WithLogger(log))
		var mu sync.Mutex
		var stuck *Message
		c := b.consumer(m, stallOptions, "t")
		k := collectBut(t, c, func(m *Message) bool {
			mu.Lock()
			defer mu.Unlock()
			if m.Offset == 3 {
				stuck = m
			}
			return m.Offset == 3
		})
		eventually(t, "the warning", func() bool { return seen.Has("warning", "t/0: offset 3 is still uncommitted") })
		eventually(t, "the messages after the stuck one", func() bool { return k.Count() == 10 })
		p := c.startedPartitions()[0]
		assert.GreaterOrEqual(t, p.stalledFor(), stallOptions.StallTimeout)
		epoch := partitionState(m, "t", 0).Epoch
		assert.GreaterOrEqual(t, partitionState(m, "t", 0).Stalled, stallOptions.StallTimeout)
		require.ErrorIs(t, c.Healthy(), ErrStalled)
		mu.Lock()
		require.NoError(t, stuck.Commit())
		mu.Unlock()
		eventually(t, "the stall to end", func() bool { return p.stalledFor() == 0 })
		assert.Equal(t, epoch, partitionState(m, "t", 0).Epoch)
		assert.Zero(t, partitionState(m, "t", 0).Stalled)
		require.NoError(t, c.Healthy())
		assert.Equal(t, 1, seen.Count("warning", "is still uncommitted"), "the stall must be logged once")
	})
}

func TestHealthyIgnoresADeletedTopicAfterItsManualClaimIsReleased(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		h, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		manual, err := m.manualConsumer()
		require.NoError(t, err)
		require.NoError(t, b.DeleteTopic("t"))
		eventually(t, "Healthy to report the missing topic", func() bool { manual.fetcher.RefreshMetadata(); return m.Healthy() != nil })
		require.NoError(t, h.Release(within(t, patience), -1))
		eventually(t, "Healthy to return nil", func() bool { manual.fetcher.RefreshMetadata(); return m.Healthy() == nil })
	})
}
