package test

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestHungHandlerIsReportedWithDefaultOptions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 3)
		b.CreateFilled("u", 3)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(marshal.LeaseTTL, 0))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		require.NoError(t, c.CommitMessages(within(t, patience), testenv.FetchUncommitted(t, c, 3)...))
		_, err := b.consumer(m, marshal.ConsumerOptions{}, "u").ReadMessage(within(t, patience))
		require.NoError(t, err)
		b.ProduceNumbered("t", 1, 3, 10)
		stuck := testenv.FetchUncommitted(t, c, 1)[0]
		assert.Eventually(t, func() bool {
			return seen.Has("warning", "t/0: offset 3 is still uncommitted") && seen.Has("warning", "u/0: offset 1 has been ready")
		}, 30*time.Second, 100*time.Millisecond)
		self := m.State().Instances[0]
		assert.EqualValues(t, 12, self.Lag)
		assert.EqualValues(t, 1, self.InFlight)
		assert.NoError(t, m.Healthy(), "a slow handler must not fail a liveness probe")
		assert.Equal(t, 1, seen.Count("warning", "still uncommitted"))
		assert.NoError(t, stuck.Commit())
	})
}

var poisonOptions = marshal.ConsumerOptions{StallTimeout: 500 * time.Millisecond, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}

func TestPoisonMessageHangsTwoWorkersAtMost(t *testing.T) {
	for name, read := range map[string]func(context.Context, *marshal.Consumer) *marshal.Message{
		"FetchMessage": func(ctx context.Context, c *marshal.Consumer) *marshal.Message {
			m, _ := c.FetchMessage(ctx)
			return m
		},
		"ConsumeChannel": func(_ context.Context, c *marshal.Consumer) *marshal.Message { return <-c.ConsumeChannel() },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			var wg sync.WaitGroup
			t.Cleanup(wg.Wait)
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 6, nil))
			poisonous, cure := context.WithCancel(t.Context())
			defer cure()
			var visits atomic.Int32
			workers := map[string]*marshal.Marshaler{}
			start := func(client string) {
				workers[client] = b.marshaler(client, marshal.WithLease(marshal.LeaseTTL, 200*time.Millisecond))
				c := b.consumer(workers[client], poisonOptions, "t")
				wg.Go(func() {
					for m := read(t.Context(), c); m != nil; m = read(t.Context(), c) {
						if m.Partition == 0 && m.Offset == 3 {
							visits.Add(1)
							<-poisonous.Done()
						}
						_ = m.Commit() // refused after a handover
					}
				})
			}
			balanced := func() bool {
				for _, m := range workers {
					if claimCount(m) != 2 {
						return false
					}
				}
				return true
			}
			for _, client := range []string{"a", "b", "c"} {
				start(client)
			}
			eventually(t, "two partitions each", balanced)
			eventually(t, "a has read the others' claims", func() bool {
				seen := epochs(workers["a"])
				return maps.Equal(seen, epochs(workers["b"])) && maps.Equal(seen, epochs(workers["c"]))
			})
			first := partitionState(workers["a"], "t", 0).Client
			b.ProduceNumbered("t", 6, 0, 10)
			eventually(t, "the message has moved", func() bool { return visits.Load() >= 2 })
			b.ProduceNumbered("t", 6, 10, 10)
			for p := int32(1); p < 6; p++ {
				b.WaitCommitted("t", p, 20)
			}
			var second marshal.KeyState
			eventually(t, "the first owner has read its release", func() bool {
				second = partitionState(workers[first], "t", 0)
				return second.Client != "" && second.Client != first
			})
			eventually(t, "hung workers hold nothing else", func() bool { return claimCount(workers[first]) == 0 && claimCount(workers[second.Client]) == 1 })
			assert.ErrorIs(t, workers[first].Healthy(), marshal.ErrStalled)
			assert.ErrorIs(t, workers[second.Client].Healthy(), marshal.ErrStalled)

			workers[first].Terminate()
			start(first)
			eventually(t, "the restarted worker to own partitions", func() bool { return claimCount(workers[first]) >= 2 })
			assert.Equal(t, second.Epoch, partitionState(workers[first], "t", 0).Epoch)

			cure()
			b.WaitCommitted("t", 0, 20)
			eventually(t, "the recovered worker to own two partitions", balanced)
			assert.EqualValues(t, 2, visits.Load())
		})
	}
}

// The workers keep polling, so only the partition with the uncommitted message moves.
func TestEachNewPoisonMessageMovesThePartitionAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		log, seen := testenv.CaptureLogs(t)
		var visits [2]atomic.Int32
		for _, client := range []string{"a", "b"} {
			c := b.consumer(b.marshaler(client, unhurried, marshal.WithLogger(log)), poisonOptions, "t")
			collectBut(t, c, func(m *marshal.Message) bool { return visits[m.Offset].Add(1) == 1 })
			eventually(t, "an owner", func() bool { return c.Marshaler().IsClaimed("t", 0) })
		}
		b.ProduceNumbered("t", 1, 0, 1)
		b.WaitCommitted("t", 0, 1)
		collect(t, b.consumer(b.marshaler("c", unhurried), poisonOptions, "t"))
		b.ProduceNumbered("t", 1, 1, 1)
		b.WaitCommitted("t", 0, 2)
		assert.Equal(t, 2, seen.Count("warning", "releasing the partition to"))
		assert.False(t, seen.Has("warning", "releasing its partitions"))
	})
}
