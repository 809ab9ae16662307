package marshal

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// The machine is suspended for a whole lease. When it wakes up, only its wall clock shows that.
func TestSuspendedWorkerDeliversNothingAfterItsLease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", shortLease)
		c := b.consumer(m, ConsumerOptions{}, "t")
		_, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		eventually(t, "more messages to be ready for delivery", func() bool { c.dispatcher.mu.Lock(); defer c.dispatcher.mu.Unlock(); return c.dispatcher.held() > 0 })
		network := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze}) // otherwise the lease would be confirmed again
		m.cluster.clock.WallOffset.Add(int64(testTTL))
		time.Sleep(wallEvery) // a real suspend takes monotonic time too, and a recent reading of the wall clock would be reused
		_, err = c.FetchMessage(within(t, 50*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		network.Remove()
		_, err = c.FetchMessage(within(t, patience))
		require.NoError(t, err)
	})
}

// The wall clock of a running process steps forward and back by hours. A step can suspend delivery
// until the next heartbeat is read back, as a machine's sleep would. Leases are timed by the monotonic
// clock, so no partition moves, and a crashed member is still evicted on time.
func TestWallClockStepMovesNoPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		const ttl = testTTL
		p, q := b.marshaler("p"), b.marshaler("q", WithLease(ttl, 0))
		cp := b.consumer(p, ConsumerOptions{CommitInterval: 50 * time.Millisecond}, "t")
		kp, kq := collect(t, cp), collect(t, b.consumer(q, ConsumerOptions{CommitInterval: 50 * time.Millisecond}, "t"))
		waitForBalance(t, 4, p, q)
		before := p.State().Keys
		heard, other := listen(t, p), listen(t, q)
		beats := b.Faults().Add(testutil.Fault{Client: "p", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		n := 0
		for _, step := range []time.Duration{time.Hour, -2 * time.Hour, 25 * time.Hour, -24 * time.Hour} {
			begun := time.Now()
			wrote := beats.Hits()
			p.cluster.clock.WallOffset.Add(int64(step))
			b.ProduceNumbered("t", 4, n, 10)
			n += 10
			eventually(t, "all messages", func() bool { return kp.Count()+kq.Count() == 4*n && p.leaseValid() })
			require.NoError(t, beats.Wait(within(t, patience), wrote+3), "the step must not delay heartbeats")
			count := time.Duration(beats.Hits() - wrote)
			assert.Greater(t, time.Since(begun)/count, 10*time.Millisecond, "heartbeats must not be written in a busy loop")
		}
		for i, k := range p.State().Keys {
			assert.Equal(t, before[i].Epoch, k.Epoch, "%s/%d", k.Topic, k.Partition)
		}
		assert.Empty(t, append(heard.Of(MemberEvicted, ClaimLost), other.Of(MemberEvicted, ClaimLost)...))
		b.Crash(q)
		began := time.Now()
		eventually(t, "member p to own all partitions", func() bool { return claimCount(p) == 4 })
		assert.Less(t, time.Since(began), ttl+2*time.Second)
		b.Faults().Clear() // speeds up the cleanup
	})
}

// Only the boot clock shows that the machine was suspended. The fake clock has none, so the test adds
// it to the ticks.
func TestLeaseExpiresByTheBootClock(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", WithLease(30*time.Second, 0))
		c := b.consumer(m, ConsumerOptions{}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, msg.Commit())
		deliversAfter := func(suspended time.Duration) bool {
			m.group.mu.Lock() // keeps out the loop, whose ticks have no boot clock
			defer m.group.mu.Unlock()
			now := m.cluster.clock.Tick()
			now.Boot = time.Hour + now.Mono + suspended
			m.tick(now)
			c.dispatcher.mu.Lock()
			defer c.dispatcher.mu.Unlock()
			return c.dispatcher.next() != nil
		}
		require.True(t, deliversAfter(0))
		time.Sleep(10 * time.Second) // heartbeats renew the lease, now with a deadline on the boot clock
		assert.True(t, deliversAfter(10*time.Second), "the lease outlasts a short suspension")
		assert.False(t, deliversAfter(30*time.Second))
	})
}
