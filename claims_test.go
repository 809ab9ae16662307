package marshal

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestClaimResumesAfterMessagesAlreadyDelivered(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 300)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		first, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, first.Commit())
		second, err := c.FetchMessage(within(t, patience)) // the dispatcher has reserved further messages by now
		require.NoError(t, err)
		messages := c.ConsumeChannel()
		eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == 2 })
		claim := nextClaim(t, c)
		assert.EqualValues(t, 1, claim.Start, "offset 1 is still uncommitted")
		ms := take(t, claim, 298)
		for i, m := range ms {
			require.EqualValues(t, i+2, m.Offset)
			require.NoError(t, m.Commit())
		}
		select {
		case m := <-messages:
			assert.Fail(t, "a message was delivered twice", "%d", m.Offset)
		default:
		}
		require.NoError(t, second.Commit())
		at, _ := c.Position("t", 0)
		assert.EqualValues(t, 300, at)
	})
}

func TestClaimDeliversMessagesFetchedBeforeClaimsIsCalled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		eventually(t, "all messages to be fetched", func() bool {
			parts := c.startedPartitions()
			if len(parts) == 0 {
				return false
			}
			return parts[0].buffer.Status().Next == 10
		})
		claim := nextClaim(t, c)
		for i, m := range take(t, claim, 10) {
			assert.EqualValues(t, i, m.Offset)
			require.NoError(t, m.Commit())
		}
	})
}

func TestReleaseWhileDrainingHandsOverAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, ConsumerOptions{DrainTimeout: time.Minute}, "t")
		claims := map[int32]*Claim{}
		for range 4 {
			claim := nextClaim(t, c1)
			claims[claim.Partition] = claim
			take(t, claim, 8)
		}
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, ConsumerOptions{}, "t"))
		for range 2 {
			var id int32
			eventually(t, "a claim that is draining", func() bool {
				id = (id + 1) % 4
				return claims[id] != nil && testenv.IsClosed(claims[id].Draining())
			})
			require.NoError(t, claims[id].Release(within(t, patience), 6))
			eventually(t, "the new owner to read the remaining messages", func() bool { return len(k2.Offsets("t", id)) == 4 })
			assert.EqualValues(t, 6, k2.Offsets("t", id)[0])
			delete(claims, id)
		}
		m1.group.mu.Lock()
		for id := range int32(4) {
			assert.False(t, m1.group.Log().World().HasMark(lease.Key{Topic: "t", Partition: id}), "no member must be marked unfit")
		}
		m1.group.mu.Unlock()
		for _, claim := range claims {
			require.NoError(t, claim.Release(within(t, patience), -1))
		}
	})
}

func TestTerminateWithReleaseDrainsClaimsThatTheApplicationHolds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{}, "t")
		claim := nextClaim(t, c)
		ms := take(t, claim, 4)
		done := make(chan bool, 1)
		m.wg.Go(func() { done <- c.Terminate(true) })
		<-claim.Draining()
		require.NoError(t, claim.Context().Err())
		for _, msg := range ms {
			require.NoError(t, msg.Commit())
		}
		assert.True(t, <-done)
		assert.ErrorIs(t, context.Cause(claim.Context()), ErrClaimLost)
		for range c.Claims(context.Background()) {
			assert.Fail(t, "Claims yielded a claim after Terminate")
		}
		assert.EqualValues(t, 4, m.GetLastPartitionClaim("t", 0).LastOffset)
	})
}

func TestSuspendedClaimResumesWhenItsLeaseIsConfirmed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a", shortLease)
		c := b.consumer(m, ConsumerOptions{}, "t")
		claim := nextClaim(t, c)
		require.NoError(t, take(t, claim, 1)[0].Commit())
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		eventually(t, "the lease to become invalid", func() bool { return !m.leaseValid() })
		got := make(chan *Message, 1)
		m.wg.Go(func() { got <- take(t, claim, 1)[0] })
		eventually(t, "the reader to block", func() bool {
			return claim.dispatcher.waiters.Load() > 0
		})
		require.NoError(t, claim.Context().Err(), "a suspension must not end the claim")
		f.Remove()
		assert.EqualValues(t, 1, (<-got).Offset)
		require.NoError(t, claim.Progress(within(t, patience), 2))
	})
}

func TestManualClaimHasOneWinner(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		ms := []*Marshaler{b.marshaler("a"), b.marshaler("b")}
		for partition := range int32(4) {
			errs := make(chan error, 2)
			for _, m := range ms {
				m.wg.Go(func() {
					_, err := m.Claim(within(t, patience), "t", partition)
					errs <- err
				})
			}
			first, second := <-errs, <-errs
			if first == nil {
				first, second = second, first
			}
			var taken *ClaimedError
			assert.ErrorAs(t, first, &taken)
			assert.NoError(t, second)
		}
	})
}

func TestManualClaimFetchesOnlyOnceMessagesIsCalled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 20)
		m := b.marshaler("a")
		c, err := m.Claim(within(t, patience), "t", 1)
		require.NoError(t, err)
		require.NoError(t, c.Progress(within(t, patience), 5))
		p := c.claim.partitions()[0]
		assert.EqualValues(t, -1, p.buffer.Status().End, "nothing must be fetched yet")
		want := int64(5)
		for msg, err := range c.Messages(within(t, patience)) {
			require.NoError(t, err)
			require.Equal(t, want, msg.Offset)
			assert.Equal(t, c.Token(), msg.Token())
			require.NoError(t, msg.Commit())
			if want++; want == 20 {
				break
			}
		}
		require.NoError(t, c.Release(within(t, patience), -1))
		assert.EqualValues(t, 20, m.GetLastPartitionClaim("t", 1).LastOffset)
	})
}

func TestClaimProgressPastBufferedMessagesFreesTheFetchBuffer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 5000)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		claim := nextClaim(t, c)
		p := claim.claim.partitions()[0]
		eventually(t, "all messages to be buffered", func() bool {
			return p.buffer.Status().Next == 5000
		})
		require.NoError(t, claim.Progress(within(t, patience), 4999))
		assert.EqualValues(t, 4999, take(t, claim, 1)[0].Offset)
		assert.Zero(t, c.fetcher.Buffered())
	})
}

func TestClaimsIteratorSkipsAClaimThatEndsWhileStarting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		eventually(t, "the claim to start", func() bool {
			c.dispatcher.mu.Lock()
			defer c.dispatcher.mu.Unlock()
			return len(c.dispatcher.unyielded) == 1
		})
		cl := c.running()[0]
		require.NoError(t, c.Seek(within(t, patience), "t", 0, 5))
		eventually(t, "the claim to end", cl.isOver)
		c.dispatcher.list(cl) // queues the claim for the Claims iterator, as the goroutine that started the claim would a moment later
		c.dispatcher.mu.Lock()
		defer c.dispatcher.mu.Unlock()
		assert.NotContains(t, c.dispatcher.unyielded, cl)
	})
}
