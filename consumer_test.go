package marshal

import (
	"context"
	"errors"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestPartitionErrorIsReturnedAheadOfBufferedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 1000)
		b.OnBatch("t", 1, testenv.ChangeBatchAt(0, func(b []byte) []byte { b[len(b)-1] ^= 1; return b }))
		c := b.consumer(b.marshaler("a"), ConsumerOptions{DrainTimeout: time.Millisecond}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		for err != nil { // the corrupt partition started first
			msg, err = c.FetchMessage(within(t, patience))
		}
		require.Zero(t, msg.Partition)
		eventually(t, "a partition error", func() bool {
			c.dispatcher.mu.Lock()
			defer c.dispatcher.mu.Unlock()
			return len(c.dispatcher.problems) > 0
		})
		_, err = c.FetchMessage(within(t, patience))
		var problem *PartitionError
		require.ErrorAs(t, err, &problem, "the error must come before the 999 remaining messages")
		assert.EqualValues(t, 1, problem.Partition)
		msg, err = c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 1, msg.Offset)
	})
}

func TestFetchMessageReturnsOnTimeoutAndOnTerminate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		_, err := c.FetchMessage(within(t, 20*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := c.FetchMessage(context.Background())
			assert.True(t, errors.Is(err, ErrTerminated))
		})
		eventually(t, "FetchMessage to block", func() bool { return c.dispatcher.waiters.Load() > 0 })
		c.Terminate(true)
		wg.Wait()
	})
}

// The application stops receiving from ConsumeChannel while a message waits there, and keeps committing
// the messages that it has. No call may block.
func TestUnreadChannelBlocksNothingAndCommitsAreDurable(t *testing.T) {
	for name, end := range map[string]func(c *Consumer) bool{
		"with release":       func(c *Consumer) bool { return c.Terminate(true) },
		"without release":    func(c *Consumer) bool { return c.Terminate(false) },
		"with the marshaler": func(c *Consumer) bool { return c.m.Close(context.Background()) == nil },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 100)
			m := b.marshaler("a")
			c := b.consumer(m, ConsumerOptions{DrainTimeout: time.Minute}, "t")
			eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
			var held []*Message
			for msg := range c.ConsumeChannel() {
				if held = append(held, msg); len(held) == 250 { // spans at least three partitions
					break
				}
			}
			eventually(t, "the next message in the channel", func() bool { m := offer(c.dispatcher); return m != nil && m != held[len(held)-1] })
			var wg sync.WaitGroup
			call := func(what string, f func()) {
				wg.Go(func() {
					began := time.Now()
					f()
					assert.Less(t, time.Since(began), 2*time.Second, what)
				})
			}
			next := map[int32]int64{} // the offset after the last successful commit
			ctx := within(t, patience)
			call("Commit", func() {
				for _, msg := range held {
					if err := msg.Commit(); err == nil {
						next[msg.Partition] = msg.Offset + 1
					} else {
						assert.True(t, errors.Is(err, ErrClaimLost) || errors.Is(err, ErrTerminated), "%v", err)
					}
				}
			})
			call("Terminate", func() { assert.True(t, end(c)) })
			call("Flush", func() { _ = c.Flush(ctx) }) // returns ErrTerminated if the consumer has already terminated
			call("GetCurrentLag", func() { c.GetCurrentLag() })
			call("PrintState", func() { c.PrintState(); m.PrintState() })
			wg.Wait()
			_, open := <-c.ConsumeChannel()
			assert.False(t, open)
			m.Terminate()
			after := b.marshaler("b")
			for p, at := range next {
				assert.Equal(t, at, partitionState(after, "t", p).Next, "partition %d", p)
			}
		})
	}
}

func TestTerminateKeepsPartitionsWhileAnotherConsumerSubscribes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m := b.marshaler("a", WithLease(10*time.Second, 0))
		c := b.consumer(m, ConsumerOptions{RestartGrace: time.Minute, CommitInterval: 20 * time.Millisecond}, "t")
		eventually(t, "all partitions to be claimed", func() bool { return claimCount(m) == 4 && len(c.running()) == 4 })
		before := m.State().Keys
		b.ProduceNumbered("t", 4, 0, 1)
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Freeze})
		require.NoError(t, msg.Commit())
		require.NoError(t, f.Wait(within(t, patience), 1))
		var wg sync.WaitGroup
		wg.Go(func() { c.Terminate(false) })
		eventually(t, "the consumer to start its final flush", c.Terminated)
		_, err = m.NewConsumer([]string{"t"}, ConsumerOptions{})
		assert.ErrorIs(t, err, ErrAlreadyConsuming)
		b.consumer(m, ConsumerOptions{}, "u")
		eventually(t, "the other topic to be claimed too", func() bool {
			held := 0
			for _, k := range m.State().Keys {
				if k.Topic == "u" && k.Instance != "" {
					held++
				}
			}
			return held == 4
		})
		f.Remove()
		wg.Wait()
		eventually(t, "the partitions of both topics", func() bool { return claimCount(m) == 8 })
		for i, k := range m.State().Keys[:4] {
			assert.Equal(t, before[i].Epoch, k.Epoch, "%s/%d", k.Topic, k.Partition)
		}
	})
}

func TestRunIgnoresItsDeadLetterTopicEvenIfTopicPatternMatchesIt(t *testing.T) {
	t.Parallel() // on the real clock, because the fake one stops while a goroutine waits for a lock
	b := newEnv(t)
	b.CreateFilled("dlq", 1)
	m := b.marshaler("a", WithLease(lease.MaxTTL, 0))
	c := b.consumer(m, ConsumerOptions{TopicPattern: regexp.MustCompile("dlq")})
	eventually(t, "the partition", func() bool { return len(c.startedPartitions()) == 1 })
	p := c.startedPartitions()[0]
	eventually(t, "its message", func() bool { return p.buffer.Status().Batches > 0 })

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	m.group.mu.Lock() // blocks Run before it changes the subscription
	defer m.group.mu.Unlock()
	handled := make(chan *Message, 1)
	running.Go(func() {
		handler := func(_ context.Context, msg *Message) error { handled <- msg; return nil }
		assert.NoError(t, c.Run(t.Context(), handler, RunOptions{DeadLetterTopic: "dlq"}))
	})
	eventually(t, "the runner", func() bool { return c.runner.Load() != nil })
	p.Ready()
	assert.Never(t, func() bool { return len(handled) > 0 }, 200*time.Millisecond, 10*time.Millisecond)
}
