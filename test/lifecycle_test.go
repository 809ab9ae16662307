package test

import (
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestCallsAreSafeDuringTerminateAndFailAfterIt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		m, err := c.NewMarshaler("a", testGroup)
		require.NoError(t, err)
		k, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{DrainTimeout: 50 * time.Millisecond})
		require.NoError(t, err)
		ctx := within(t, patience)
		msg, err := k.FetchMessage(ctx)
		require.NoError(t, err)

		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() { k.Terminate(true) })
			wg.Go(func() { m.Terminate() })
			wg.Go(func() { c.Terminate() })
			wg.Go(func() { _ = k.Commit(msg) })
			wg.Go(func() { k.PrintState() })
			wg.Go(func() { k.Lag() })
		}
		wg.Wait()
		began := time.Now()
		assert.True(t, k.Terminated())
		assert.True(t, m.Terminated())
		assert.True(t, c.Terminated())
		_, err = k.FetchMessage(ctx)
		assert.ErrorIs(t, err, marshal.ErrTerminated)
		_, err = k.ReadMessage(ctx)
		assert.ErrorIs(t, err, marshal.ErrTerminated)
		assert.ErrorIs(t, k.Flush(ctx), marshal.ErrTerminated)
		assert.Error(t, msg.Commit())
		assert.Error(t, k.CommitMessages(ctx, msg))
		assert.Zero(t, k.Lag())
		_, open := <-k.ConsumeChannel()
		assert.False(t, open)
		for range k.Messages(ctx) {
			assert.Fail(t, "got a message after Terminate")
		}
		for range k.Batches(ctx) {
			assert.Fail(t, "got a batch after Terminate")
		}
		_, err = m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
		assert.ErrorIs(t, err, marshal.ErrTerminated)
		_, err = c.NewMarshaler("b", testGroup)
		assert.ErrorIs(t, err, marshal.ErrTerminated)
		m.PrintState()
		assert.NoError(t, m.Close(ctx))
		assert.NoError(t, c.Close(ctx))
		assert.Less(t, time.Since(began), time.Second)
	})
}

func TestZeroMessageCannotBeCommitted(t *testing.T) {
	var m marshal.Message
	assert.ErrorIs(t, m.Commit(), marshal.ErrNotHandedOut)
	assert.Zero(t, m.Token())
	assert.NoError(t, m.Context().Err())
}

func TestTerminateWithoutReleaseReservesPartitionsForARestart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{RestartGrace: time.Minute}, "t")
		k1 := collect(t, c1)
		eventually(t, "all messages", func() bool { return k1.Count() == 400 })
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "the second member to own one partition", func() bool { return claimCount(m2) == 1 })
		require.True(t, c1.Terminate(false))
		m1.Terminate()
		eventually(t, "a parked member", func() bool {
			for _, i := range m2.State().Instances {
				if i.Parked && i.Client == "a" && i.Claims == 3 {
					return true
				}
			}
			return false
		})

		m3 := b.marshaler("a")
		k3 := collect(t, b.consumer(m3, marshal.ConsumerOptions{}, "t"))
		eventually(t, "the restarted member to get its partitions back", func() bool { return claimCount(m3) == 3 })
		b.ProduceNumbered("t", 4, 100, 1)
		eventually(t, "only the new messages", func() bool { return k3.Count() >= 3 })
		assert.Equal(t, 3, k3.Count())
	})
}

func TestCommitDuringTerminateWithoutReleaseIsDurableOrRefused(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		const n = 5000
		for round := range 10 {
			topic := fmt.Sprint("t", round)
			require.NoError(t, b.CreateTopic(topic, 1, nil))
			b.ProduceNumbered(topic, 1, 0, n)
			m := b.marshaler("a")
			c := b.consumer(m, marshal.ConsumerOptions{}, topic)
			ms := testenv.FetchUncommitted(t, c, n)
			begun := make(chan struct{})
			next := int64(0) // the offset after the last message whose commit was accepted
			var wg sync.WaitGroup
			wg.Go(func() {
				for i, msg := range ms {
					if i == 100 {
						close(begun)
					}
					runtime.Gosched() // lets Terminate run between two commits
					if err := msg.Commit(); err != nil {
						assert.ErrorIs(t, err, marshal.ErrTerminated)
						return
					}
					next = msg.Offset + 1
				}
			})
			<-begun
			require.True(t, c.Terminate(false))
			wg.Wait()
			at := slices.IndexFunc(m.State().Keys, func(k marshal.KeyState) bool { return k.Topic == topic })
			require.GreaterOrEqual(t, at, 0)
			assert.Equal(t, next, m.State().Keys[at].Next, "round %d", round)
			m.Terminate()
		}
	})
}

func TestReservedPartitionsAreFreedAfterRestartGrace(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{RestartGrace: 500 * time.Millisecond}, "t")
		eventually(t, "all claims", func() bool { return claimCount(m1) == 4 })
		require.True(t, c1.Terminate(false))
		m1.Terminate()
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "the second member to own all partitions", func() bool { return claimCount(m2) == 4 })
	})
}

func TestCloseReturnsInTimeWhenTheNetworkIsDown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		<-ch
		f := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Drop})
		defer f.Remove()
		began := time.Now()
		assert.Error(t, m.Close(within(t, time.Second)))
		assert.Less(t, time.Since(began), 5*time.Second)
		for range ch {
			continue
		}
	})
}

func TestDialErrorNamesTheAddressesItTried(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, addr := newEnv(t), testenv.RefusingAddr(t)
		began := time.Now()
		_, err := marshal.DialContext(within(t, time.Second), "x", []string{addr}, b.network())
		require.ErrorContains(t, err, addr)
		assert.Less(t, time.Since(began), 3*time.Second)

		log, seen := testenv.CaptureLogs(t)
		_, err = marshal.DialContext(within(t, 4*time.Second), "x", []string{addr}, b.network(), marshal.WithLogger(log))
		require.Error(t, err)
		assert.True(t, seen.WaitFor("warning", "cannot connect to any of ["+addr+"] yet"))

		m, err := marshal.NewMarshaler("a", "g", append([]string{addr}, b.Addrs()...), b.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		m.Terminate()
	})
}

func TestStateExplainsWhyPartitionsAreUnowned(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "one claim", func() bool { return claimCount(m) == 1 })
		s := m.State()
		require.Len(t, s.Keys, 4)
		free := 0
		for _, k := range s.Keys {
			if k.Instance == "" {
				free++
				assert.Contains(t, k.Why, "maximum")
			}
		}
		assert.Equal(t, 3, free)
		assert.Contains(t, s.String(), "maximum")
	})
}

func TestTerminateWithoutReleaseReportsMessagesInFlight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 2, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		c := b.consumer(b.marshaler("a", marshal.WithLogger(log)), marshal.ConsumerOptions{}, "t")
		events := listen(t, c)
		held := testenv.FetchUncommitted(t, c, 12)
		require.NoError(t, held[0].Commit())
		busy := map[int32]int{}
		for _, m := range held[1:] {
			busy[m.Partition]++
		}
		require.True(t, c.Terminate(false))
		<-events.Done
		cuts := events.Of(marshal.DrainCut)
		require.Len(t, cuts, len(busy))
		for _, e := range cuts {
			assert.Contains(t, e.Text, fmt.Sprintf("keeping t/%d with %d messages uncommitted", e.Partition, busy[e.Partition]))
			assert.Contains(t, e.Text, "they will be redelivered")
			assert.Positive(t, e.Token)
		}
		eventually(t, "a warning for each partition", func() bool { return seen.Count("warning", "they will be redelivered") == len(busy) })
		require.ErrorIs(t, held[1].Commit(), marshal.ErrTerminated)
	})
}
