package test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// nextClaim waits for the next claim of a consumer.
func nextClaim(t testing.TB, c *marshal.Consumer) *marshal.Claim {
	t.Helper()
	for claim, err := range c.Claims(within(t, patience)) {
		require.NoError(t, err)
		return claim
	}
	require.Fail(t, "timed out waiting for a claim")
	return nil
}

// take reads the next n messages of a claim.
func take(t testing.TB, c *marshal.Claim, n int) (ms []*marshal.Message) {
	t.Helper()
	for m, err := range c.Messages(within(t, patience)) {
		require.NoError(t, err)
		if ms = append(ms, m); len(ms) == n {
			return ms
		}
	}
	require.Len(t, ms, n)
	return ms
}

// assertNoDelivery checks that a claim delivers no message within 50 ms.
func assertNoDelivery(t testing.TB, c *marshal.Claim) {
	t.Helper()
	for m := range c.Messages(within(t, 50*time.Millisecond)) {
		require.Fail(t, "unexpected message", "%d", m.Offset)
	}
}

func TestClaimsYieldsEachClaimOnceWithItsOwnMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		var mu sync.Mutex
		seen := map[int32][]int64{}
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		for claim, err := range c.Claims(ctx) {
			require.NoError(t, err)
			assert.Equal(t, "t", claim.Topic)
			assert.Zero(t, claim.Start)
			mu.Lock()
			assert.NotContains(t, seen, claim.Partition)
			seen[claim.Partition] = nil
			n := len(seen)
			mu.Unlock()
			wg.Go(func() {
				for m, err := range claim.Messages(ctx) {
					assert.NoError(t, err)
					assert.Equal(t, claim.Partition, m.Partition)
					assert.Equal(t, claim.Token(), m.Token())
					assert.NoError(t, m.Commit())
					mu.Lock()
					seen[m.Partition] = append(seen[m.Partition], m.Offset)
					mu.Unlock()
				}
			})
			if n == 4 {
				break
			}
		}
		_, err := c.FetchMessage(within(t, 50*time.Millisecond))
		assert.ErrorIs(t, err, context.DeadlineExceeded, "all messages must go to the claims, and none to FetchMessage")
		eventually(t, "all messages to be committed", func() bool {
			for id := range int32(4) {
				if at, _ := c.Position("t", id); at < 100 {
					return false
				}
			}
			return true
		})
		for claim := range c.Claims(within(t, 50*time.Millisecond)) {
			assert.Fail(t, "yielded twice", "%d", claim.Partition)
		}
		cancel()
		wg.Wait()
		for id := range int32(4) {
			assert.Equal(t, upTo(100), seen[id])
		}
	})
}

func TestPartitionsNotYieldedByClaimsAreDeliveredNormally(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		mine := nextClaim(t, c)
		k := collect(t, c)
		eventually(t, "the other partitions' messages", func() bool { return k.Count() == 30 })
		assert.Empty(t, k.Offsets("t", mine.Partition))
		assert.EqualValues(t, 9, take(t, mine, 10)[9].Offset)
	})
}

func TestHandoverClosesClaimDrainingAndThenCancelsClaimContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		claims := map[int32]*marshal.Claim{}
		last := map[int32]*marshal.Message{}
		for range 4 {
			claim := nextClaim(t, c1)
			claims[claim.Partition] = claim
			ms := take(t, claim, 4)
			for _, m := range ms[:3] {
				require.NoError(t, m.Commit())
			}
			last[claim.Partition] = ms[3]
		}
		k2 := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t"))
		var moving []*marshal.Claim
		eventually(t, "two claims to start draining", func() bool {
			moving = nil
			for _, claim := range claims {
				if testenv.IsClosed(claim.Draining()) {
					moving = append(moving, claim)
				}
			}
			return len(moving) == 2
		})
		assert.Zero(t, k2.Count(), "the handover must wait for the messages in flight")
		for _, claim := range moving {
			require.NoError(t, claim.Context().Err())
			assertNoDelivery(t, claim)
			require.NoError(t, last[claim.Partition].Commit())
			<-claim.Context().Done()
			assert.ErrorIs(t, context.Cause(claim.Context()), marshal.ErrClaimLost)
			for range claim.Messages(context.Background()) {
				assert.Fail(t, "got a message after the claim ended")
			}
			eventually(t, "the new owner to read the remaining messages", func() bool { return len(k2.Offsets("t", claim.Partition)) == 6 })
			assert.EqualValues(t, 4, k2.Offsets("t", claim.Partition)[0])
			delete(claims, claim.Partition)
		}
		for _, claim := range claims {
			require.NoError(t, claim.Context().Err())
			require.NoError(t, last[claim.Partition].Commit())
			assert.EqualValues(t, 4, take(t, claim, 1)[0].Offset, "the claims that do not move must keep delivering")
			require.NoError(t, claim.Release(within(t, patience), -1))
		}
	})
}

func TestCancelledDrainResumesClaimWithNewDrainingChannel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c1 := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		var claims []*marshal.Claim
		for range 4 {
			claim := nextClaim(t, c1)
			take(t, claim, 1)
			claims = append(claims, claim)
		}
		m2 := b.marshaler("b")
		c2 := b.consumer(m2, marshal.ConsumerOptions{}, "t")
		var moving []*marshal.Claim
		var old []<-chan struct{}
		eventually(t, "two claims to start draining", func() bool {
			moving, old = nil, nil
			for _, claim := range claims {
				if d := claim.Draining(); testenv.IsClosed(d) {
					moving, old = append(moving, claim), append(old, d)
				}
			}
			return len(moving) == 2
		})
		assert.True(t, c2.Terminate(true))
		for i, claim := range moving {
			eventually(t, "the claim to resume", func() bool { return !testenv.IsClosed(claim.Draining()) })
			assert.True(t, testenv.IsClosed(old[i]), "the old Draining channel must stay closed")
			require.NoError(t, claim.Context().Err())
			assert.EqualValues(t, 1, take(t, claim, 1)[0].Offset)
		}
		for _, claim := range claims {
			require.NoError(t, claim.Release(within(t, patience), 2))
		}
	})
}

func TestClaimReleaseMovesAConsumersPartitionToAnotherMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		c1 := b.consumer(m1, marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		eventually(t, "each member to own two partitions", func() bool { return claimCount(m1) == 2 && claimCount(m2) == 2 })
		b.ProduceNumbered("t", 4, 0, 10) // Produce only now, because the first member briefly owns every partition and would have read these messages.
		claim := nextClaim(t, c1)
		ms := take(t, claim, 8) // all in flight
		released := time.Now()
		require.NoError(t, claim.Release(within(t, patience), 5))
		eventually(t, "the new owner to read the remaining messages", func() bool { return len(k2.Offsets("t", claim.Partition)) == 5 })
		assert.EqualValues(t, 5, k2.Offsets("t", claim.Partition)[0])
		assert.ErrorIs(t, ms[6].Commit(), marshal.ErrClaimLost)
		assert.ErrorIs(t, claim.Release(within(t, patience), 6), marshal.ErrClaimLost, "the claim has already ended")
		assert.ErrorIs(t, claim.Progress(within(t, patience), 6), marshal.ErrClaimLost)
		assert.True(t, testenv.IsClosed(claim.Draining()))
		if claimCount(m1) != 1 {
			assert.GreaterOrEqual(t, time.Since(released), 900*time.Millisecond, "the partition must not return within a second")
		}
	})
}

func TestReleasedClaimReturnsLaterToTheOnlyMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		claim := nextClaim(t, c)
		released := time.Now()
		require.NoError(t, claim.Release(within(t, patience), 3))
		again := nextClaim(t, c)
		assert.GreaterOrEqual(t, time.Since(released), 900*time.Millisecond)
		assert.EqualValues(t, 3, again.Start)
		assert.EqualValues(t, 3, take(t, again, 1)[0].Offset)
		assert.Greater(t, again.Token(), claim.Token())
		require.NoError(t, again.Release(within(t, patience), -1))
	})
}

func TestClaimProgressCommitsAndWaitsUntilDurable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		claim := nextClaim(t, c)
		ms := take(t, claim, 10)
		ctx := within(t, patience)
		require.NoError(t, claim.Progress(ctx, 7))
		assert.EqualValues(t, 7, m.GetPartitionClaim("t", 0).LastOffset, "the offset must be in the coordination topic")
		require.NoError(t, ms[8].Commit())
		require.NoError(t, claim.Progress(ctx, 7))
		require.NoError(t, claim.Progress(ctx, 8))
		assert.EqualValues(t, 9, m.GetPartitionClaim("t", 0).LastOffset, "offset 8 was already committed")
		assert.ErrorContains(t, claim.Progress(ctx, 6), "cannot go back")
		require.NoError(t, claim.Progress(ctx, 40))
		assert.EqualValues(t, 40, take(t, claim, 1)[0].Offset, "Progress must skip messages that were fetched or in flight")
		require.NoError(t, claim.Progress(ctx, 99))
		assert.EqualValues(t, 99, take(t, claim, 1)[0].Offset)
		require.NoError(t, claim.Progress(ctx, 100))
		b.ProduceNumbered("t", 1, 100, 1)
		assert.EqualValues(t, 100, take(t, claim, 1)[0].Offset)
		held := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze}) // Otherwise the offset may be durable before Progress checks its context.
		done, cancel := context.WithCancel(context.Background())
		cancel()
		assert.ErrorIs(t, claim.Progress(done, 101), context.Canceled)
		held.Remove()
		require.NoError(t, claim.Progress(ctx, 101))
	})
}

func TestClaimProgressDuringAHandoverIsDurable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c1 := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		claims := map[int32]*marshal.Claim{}
		for range 4 {
			claim := nextClaim(t, c1)
			claims[claim.Partition] = claim
			take(t, claim, 4)
		}
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		for range 2 {
			var moving *marshal.Claim
			eventually(t, "a claim to start draining", func() bool {
				for _, claim := range claims {
					if testenv.IsClosed(claim.Draining()) {
						moving = claim
					}
				}
				return moving != nil
			})
			require.NoError(t, moving.Progress(within(t, patience), 4), "the handover itself must confirm the offset")
			eventually(t, "the new owner to read the remaining messages", func() bool { return len(k2.Offsets("t", moving.Partition)) == 6 })
			delete(claims, moving.Partition)
		}
		for _, claim := range claims {
			require.NoError(t, claim.Progress(within(t, patience), 4))
		}
	})
}

func TestTerminateWithoutReleaseEndsYieldedClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		claim := nextClaim(t, c)
		ms := take(t, claim, 4)
		require.NoError(t, ms[0].Commit())
		require.True(t, c.Terminate(false))
		assert.True(t, testenv.IsClosed(claim.Draining()))
		assert.ErrorIs(t, context.Cause(claim.Context()), marshal.ErrTerminated)
		assert.ErrorIs(t, claim.Progress(within(t, patience), 3), marshal.ErrTerminated)
		assert.ErrorIs(t, claim.Release(within(t, patience), 3), marshal.ErrTerminated)
		for range claim.Messages(context.Background()) {
			assert.Fail(t, "got a message after the claim ended")
		}
		assert.EqualValues(t, 1, m.GetPartitionClaim("t", 0).LastOffset)
	})
}

func TestClaimsYieldsANewClaimAfterSeekOrTopicRecreation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		first := nextClaim(t, c)
		for _, m := range take(t, first, 8) {
			require.NoError(t, m.Commit())
		}
		require.NoError(t, c.Seek(within(t, patience), "t", 0, 3))
		second := nextClaim(t, c)
		assert.ErrorIs(t, context.Cause(first.Context()), marshal.ErrClaimLost)
		assert.EqualValues(t, 3, second.Start)
		assert.Greater(t, second.Token(), first.Token())
		assert.EqualValues(t, 3, take(t, second, 1)[0].Offset)

		require.NoError(t, b.RecreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 2)
		third := nextClaim(t, c)
		assert.ErrorIs(t, context.Cause(second.Context()), marshal.ErrClaimLost)
		assert.Zero(t, third.Start)
		for i, m := range take(t, third, 2) {
			assert.EqualValues(t, i, m.Offset)
			require.NoError(t, m.Commit())
		}
		b.ProduceNumbered("t", 1, 2, 1)
		require.NoError(t, take(t, third, 1)[0].Commit())
	})
}

func TestWholeTopicClaimDeliversAllItsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		claim := nextClaim(t, c)
		assert.EqualValues(t, -1, claim.Partition)
		assert.EqualValues(t, -1, claim.Start)
		for _, m := range take(t, claim, 40) {
			require.NoError(t, m.Commit())
		}
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 10, 1)
		for _, m := range take(t, claim, 6) {
			require.NoError(t, m.Commit())
		}
		assert.ErrorContains(t, claim.Progress(within(t, patience), 3), "commit its messages")
		require.NoError(t, claim.Release(within(t, patience), -1))
		assert.EqualValues(t, 11, m.GetLastPartitionClaim("t", 2).LastOffset)
		assert.EqualValues(t, 1, m.GetLastPartitionClaim("t", 5).LastOffset)
	})
}

func TestPauseAppliesToAYieldedClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		claim := nextClaim(t, c)
		require.NoError(t, take(t, claim, 1)[0].Commit())
		c.Pause("t")
		assertNoDelivery(t, claim)
		c.Resume("t")
		require.NoError(t, take(t, claim, 1)[0].Commit())
	})
}
