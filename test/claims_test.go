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

// claimed waits for the next claim of a consumer.
func claimed(t testing.TB, c *marshal.Consumer) *marshal.Claim {
	t.Helper()
	for claim, err := range c.Claims(within(t, patience)) {
		require.NoError(t, err)
		return claim
	}
	require.Fail(t, "no claim came")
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

// nothing checks that a claim hands out nothing for now.
func nothing(t testing.TB, c *marshal.Claim) {
	t.Helper()
	for m := range c.Messages(within(t, 50*time.Millisecond)) {
		require.Fail(t, "handed out", "%d", m.Offset)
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
		assert.ErrorIs(t, err, context.DeadlineExceeded, "all of it is the claims'")
		eventually(t, "all", func() bool {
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

func TestWhatWasNotYieldedIsReadAsEver(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		mine := claimed(t, c)
		k := collect(t, c)
		eventually(t, "the rest", func() bool { return k.count() == 30 })
		assert.Empty(t, k.offsets("t", mine.Partition))
		assert.EqualValues(t, 9, take(t, mine, 10)[9].Offset)
	})
}

func TestDrainingAndContextFollowAHandOver(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		claims := map[int32]*marshal.Claim{}
		last := map[int32]*marshal.Message{}
		for range 4 {
			claim := claimed(t, c1)
			claims[claim.Partition] = claim
			ms := take(t, claim, 4)
			for _, m := range ms[:3] {
				require.NoError(t, m.Commit())
			}
			last[claim.Partition] = ms[3]
		}
		k2 := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t"))
		var moving []*marshal.Claim
		eventually(t, "two that are to move", func() bool {
			moving = nil
			for _, claim := range claims {
				if testenv.IsClosed(claim.Draining()) {
					moving = append(moving, claim)
				}
			}
			return len(moving) == 2
		})
		assert.Zero(t, k2.count(), "what is in flight is waited for")
		for _, claim := range moving {
			require.NoError(t, claim.Context().Err())
			nothing(t, claim)
			require.NoError(t, last[claim.Partition].Commit())
			<-claim.Context().Done()
			assert.ErrorIs(t, context.Cause(claim.Context()), marshal.ErrClaimLost)
			for range claim.Messages(context.Background()) {
				assert.Fail(t, "it has ended")
			}
			eventually(t, "the rest at the other", func() bool { return len(k2.offsets("t", claim.Partition)) == 6 })
			assert.EqualValues(t, 4, k2.offsets("t", claim.Partition)[0])
			delete(claims, claim.Partition)
		}
		for _, claim := range claims {
			require.NoError(t, claim.Context().Err())
			require.NoError(t, last[claim.Partition].Commit())
			assert.EqualValues(t, 4, take(t, claim, 1)[0].Offset, "nobody else stops")
			require.NoError(t, claim.Release(within(t, patience), -1))
		}
	})
}

func TestADrainThatComesToNothingGoesOnWithANewDraining(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c1 := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		var claims []*marshal.Claim
		for range 4 {
			claim := claimed(t, c1)
			take(t, claim, 1)
			claims = append(claims, claim)
		}
		m2 := b.marshaler("b")
		c2 := b.consumer(m2, marshal.ConsumerOptions{}, "t")
		var moving []*marshal.Claim
		var old []<-chan struct{}
		eventually(t, "two that are to move", func() bool {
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
			eventually(t, "it goes on", func() bool { return !testenv.IsClosed(claim.Draining()) })
			assert.True(t, testenv.IsClosed(old[i]), "the old one says what it said")
			require.NoError(t, claim.Context().Err())
			assert.EqualValues(t, 1, take(t, claim, 1)[0].Offset)
		}
		for _, claim := range claims {
			require.NoError(t, claim.Release(within(t, patience), 2))
		}
	})
}

func TestReleaseOfAConsumersClaimGoesToAnotherMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		c1 := b.consumer(m1, marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		eventually(t, "two each", func() bool { return holds(m1) == 2 && holds(m2) == 2 })
		b.ProduceNumbered("t", 4, 0, 10) // not before: the one who comes first holds all for a moment, and would read it
		claim := claimed(t, c1)
		ms := take(t, claim, 8) // all in flight
		released := time.Now()
		require.NoError(t, claim.Release(within(t, patience), 5))
		eventually(t, "the rest at the other", func() bool { return len(k2.offsets("t", claim.Partition)) == 5 })
		assert.EqualValues(t, 5, k2.offsets("t", claim.Partition)[0])
		assert.ErrorIs(t, ms[6].Commit(), marshal.ErrClaimLost)
		assert.ErrorIs(t, claim.Release(within(t, patience), 6), marshal.ErrClaimLost, "it is over")
		assert.ErrorIs(t, claim.Progress(within(t, patience), 6), marshal.ErrClaimLost)
		assert.True(t, testenv.IsClosed(claim.Draining()))
		if holds(m1) != 1 {
			assert.GreaterOrEqual(t, time.Since(released), 900*time.Millisecond, "it does not come back within a second")
		}
	})
}

func TestReleaseOfAClaimThatNobodyElseWantsComesBackLater(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		claim := claimed(t, c)
		released := time.Now()
		require.NoError(t, claim.Release(within(t, patience), 3))
		again := claimed(t, c)
		assert.GreaterOrEqual(t, time.Since(released), 900*time.Millisecond)
		assert.EqualValues(t, 3, again.Start)
		assert.EqualValues(t, 3, take(t, again, 1)[0].Offset)
		assert.Greater(t, again.Token(), claim.Token())
		require.NoError(t, again.Release(within(t, patience), -1))
	})
}

func TestProgressMovesThePositionAndWaitsUntilItIsDurable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute}, "t")
		claim := claimed(t, c)
		ms := take(t, claim, 10)
		ctx := within(t, patience)
		require.NoError(t, claim.Progress(ctx, 7))
		assert.EqualValues(t, 7, m.GetPartitionClaim("t", 0).LastOffset, "it is in the log")
		require.NoError(t, ms[8].Commit())
		require.NoError(t, claim.Progress(ctx, 7))
		require.NoError(t, claim.Progress(ctx, 8))
		assert.EqualValues(t, 9, m.GetPartitionClaim("t", 0).LastOffset, "8 was finished before")
		assert.ErrorContains(t, claim.Progress(ctx, 6), "cannot go back")
		require.NoError(t, claim.Progress(ctx, 40))
		assert.EqualValues(t, 40, take(t, claim, 1)[0].Offset, "over what was fetched and in hand")
		require.NoError(t, claim.Progress(ctx, 99))
		assert.EqualValues(t, 99, take(t, claim, 1)[0].Offset)
		require.NoError(t, claim.Progress(ctx, 100))
		b.ProduceNumbered("t", 1, 100, 1)
		assert.EqualValues(t, 100, take(t, claim, 1)[0].Offset)
		held := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze}) // or it may be durable before ctx is looked at
		done, cancel := context.WithCancel(context.Background())
		cancel()
		assert.ErrorIs(t, claim.Progress(done, 101), context.Canceled)
		held.Remove()
		require.NoError(t, claim.Progress(ctx, 101))
	})
}

func TestProgressDuringAHandOverIsDurable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c1 := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: time.Minute}, "t")
		claims := map[int32]*marshal.Claim{}
		for range 4 {
			claim := claimed(t, c1)
			claims[claim.Partition] = claim
			take(t, claim, 4)
		}
		m2 := b.marshaler("b")
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		for range 2 {
			var moving *marshal.Claim
			eventually(t, "a claim that drains", func() bool {
				for _, claim := range claims {
					if testenv.IsClosed(claim.Draining()) {
						moving = claim
					}
				}
				return moving != nil
			})
			require.NoError(t, moving.Progress(within(t, patience), 4), "the hand-over itself confirms it")
			eventually(t, "the rest at the other", func() bool { return len(k2.offsets("t", moving.Partition)) == 6 })
			delete(claims, moving.Partition)
		}
		for _, claim := range claims {
			require.NoError(t, claim.Progress(within(t, patience), 4))
		}
	})
}

func TestTerminateWithoutReleaseEndsGivenClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		claim := claimed(t, c)
		ms := take(t, claim, 4)
		require.NoError(t, ms[0].Commit())
		require.True(t, c.Terminate(false))
		assert.True(t, testenv.IsClosed(claim.Draining()))
		assert.ErrorIs(t, context.Cause(claim.Context()), marshal.ErrTerminated)
		assert.ErrorIs(t, claim.Progress(within(t, patience), 3), marshal.ErrTerminated)
		assert.ErrorIs(t, claim.Release(within(t, patience), 3), marshal.ErrTerminated)
		for range claim.Messages(context.Background()) {
			assert.Fail(t, "it has ended")
		}
		assert.EqualValues(t, 1, m.GetPartitionClaim("t", 0).LastOffset)
	})
}

func TestAClaimThatBeginsAnewIsYieldedAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		first := claimed(t, c)
		for _, m := range take(t, first, 8) {
			require.NoError(t, m.Commit())
		}
		require.NoError(t, c.Seek(within(t, patience), "t", 0, 3))
		second := claimed(t, c)
		assert.ErrorIs(t, context.Cause(first.Context()), marshal.ErrClaimLost)
		assert.EqualValues(t, 3, second.Start)
		assert.Greater(t, second.Token(), first.Token())
		assert.EqualValues(t, 3, take(t, second, 1)[0].Offset)

		require.NoError(t, b.RecreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 2)
		third := claimed(t, c)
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

func TestAClaimOfAWholeTopicHasTheMessagesOfAllItsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		claim := claimed(t, c)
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

func TestAPauseHoldsForAClaimThatWasYielded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		claim := claimed(t, c)
		require.NoError(t, take(t, claim, 1)[0].Commit())
		c.Pause("t")
		nothing(t, claim)
		c.Resume("t")
		require.NoError(t, take(t, claim, 1)[0].Commit())
	})
}
