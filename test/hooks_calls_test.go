package test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// callInHook makes a scripted hook call f on its own goroutine, and returns the result.
func (c *hookCall) callInHook(t *testing.T, f func() error) error {
	t.Helper()
	result := make(chan error, 1)
	c.do <- func() { result <- f() }
	return awaitValue(t, result, "a call from "+c.name)
}

func TestTerminatingFromAHookLetsEveryClaimSaveItsState(t *testing.T) {
	type member struct {
		*marshal.Consumer
		cluster *marshal.KafkaCluster
	}
	for name, terminate := range map[string]func(context.Context, member) error{
		"Terminate(true)":     func(_ context.Context, m member) error { m.Terminate(true); return nil },
		"Terminate(false)":    func(_ context.Context, m member) error { m.Terminate(false); return nil },
		"Close":               func(ctx context.Context, m member) error { return m.Close(ctx) },
		"Marshaler.Terminate": func(_ context.Context, m member) error { m.Marshaler().Terminate(); return nil },
		"KafkaCluster.Close":  func(ctx context.Context, m member) error { return m.cluster.Close(ctx) },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithTopic("t", 2))
			script, o := scriptHooks(t, endlessDrain)
			m := member{cluster: dialCluster(t, b)}
			m.Consumer = b.consumer(joinCluster(t, m.cluster, "a"), o, "t")
			script.pass("OnAssigned")
			load := script.expect("OnAssigned")
			require.NoError(t, load.callInHook(t, func() error { return terminate(load.ctx, m) }))
			assert.True(t, m.Terminated())
			load.result <- nil
			for range 2 {
				save := script.expect("OnRevoked")
				require.NoError(t, save.callInHook(t, func() error { return terminate(save.ctx, m) }))
				assert.NoError(t, save.callInHook(t, func() error { return m.Flush(t.Context()) }))
				assert.NoError(t, save.ctx.Err())
				save.result <- nil
			}
			assert.NoError(t, m.Close(within(t, patience)))
			assert.Empty(t, script.calls)
		})
	}
}

func dialCluster(t *testing.T, b *testEnv) *marshal.KafkaCluster {
	t.Helper()
	cluster, err := marshal.Dial("shared", b.Addrs(), b.network(), marshal.WithLease(patience, 100*time.Millisecond), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(cluster.Terminate)
	return cluster
}

func joinCluster(t *testing.T, cluster *marshal.KafkaCluster, client string) *marshal.Marshaler {
	t.Helper()
	m, err := cluster.NewMarshaler(client, testGroup)
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	return m
}

func TestSeekFetchAndReleaseFromInsideAHookDoNotDeadlock(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "b")
		script, o := scriptHooks(t, endlessDrain)
		c := b.consumer(b.marshaler("a"), o, "t")
		fetch := func() error { _, err := c.FetchMessage(t.Context()); return err }

		load := script.expect("OnAssigned")
		assert.NoError(t, load.callInHook(t, func() error { return c.Seek(load.ctx, "t", 0, 1) }))
		load.result <- nil
		lost := script.expect("OnLost")
		assert.ErrorContains(t, lost.callInHook(t, fetch), "hook")
		lost.result <- nil

		load = script.expect("OnAssigned")
		assert.EqualValues(t, 1, load.Start)
		assert.ErrorContains(t, load.callInHook(t, fetch), "hook")
		assert.ErrorContains(t, load.callInHook(t, func() (last error) {
			for _, last = range c.Batches(load.ctx) {
			}
			return last
		}), "hook")
		assert.NoError(t, load.callInHook(t, func() error { return load.Release(t.Context(), -1) }))
		load.result <- nil
		script.pass("OnRevoked")
	})
}

func TestOnAssignedWaitsForOnRevokedOfATerminatedMarshaler(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t)
		script, o := scriptHooks(t, marshal.ConsumerOptions{})
		cluster := dialCluster(t, b)
		first := joinCluster(t, cluster, "a")
		c := b.consumer(first, o, "t")
		script.pass("OnAssigned")
		ctx, cancel := context.WithCancel(t.Context())
		go func() { _ = c.Close(ctx) }()
		save := script.expect("OnRevoked")
		cancel()
		first.Terminate()

		next := b.consumer(joinCluster(t, cluster, "b"), o, "t")
		eventually(t, "the next claim", func() bool { return len(ownedPartitions(next)) == 1 })
		script.expectNone()
		save.result <- nil
		script.pass("OnAssigned")
	})
}

func TestHooksRunBeforeAndAfterTheBatchesOfTheirClaim(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := runEnv(t, "a", "b")
		script, o := scriptHooks(t, marshal.ConsumerOptions{ClaimEntireTopic: whole, DrainTimeout: patience})
		c := b.consumer(b.marshaler("a"), o, "t")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var returned atomic.Bool
		done := make(chan error, 1)
		go func() {
			defer returned.Store(true)
			done <- c.RunBatch(ctx, func(ctx context.Context, _ []*marshal.Message) error {
				call := &hookCall{name: "handler", ctx: ctx, result: make(chan error, 1)}
				script.calls <- call
				return <-call.result
			}, marshal.BatchOptions{Size: 2}, marshal.RunOptions{KeepPartitions: whole})
		}()
		script.pass("OnAssigned")
		batch := script.expect("handler")
		require.NoError(t, b.marshaler("tool").Seek(within(t, patience), "t", 0, 2))
		awaitValue(t, batch.ctx.Done(), "the batch to be cancelled")
		batch.result <- batch.ctx.Err()
		script.pass("OnLost")
		b.produceKeys(0, "c") // produced only now, or the first claim could start a batch with this message

		load := script.expect("OnAssigned")
		script.expectNone()
		load.result <- nil
		batch = script.expect("handler")
		cancel()
		script.expectNone()
		batch.result <- nil
		save := script.expect("OnRevoked")
		script.expectNone()
		assert.False(t, returned.Load())
		save.result <- nil
		assert.NoError(t, awaitValue(t, done, "RunBatch"))
		assert.Empty(t, script.calls)
	})
}

func TestCloseShortensTheDrainOfAHandoverThatIsUnderWay(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 2))
		b.ProduceNumbered("t", 2, 0, 1)
		var revoked, lost atomic.Int32
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: 35 * time.Second, Hooks: &marshal.ClaimHooks{
			OnRevoked: func(context.Context, *marshal.Claim) error { revoked.Add(1); return nil },
			OnLost:    func(*marshal.Claim) { lost.Add(1) },
		}}, "t")
		events := listen(t, c)
		testenv.FetchUncommitted(t, c, 2)
		b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t")
		events.Wait(t, marshal.ClaimDraining)
		require.NoError(t, m.Close(within(t, 10*time.Second)))
		assert.Equal(t, []int32{2, 0}, []int32{revoked.Load(), lost.Load()})
	})
}

func TestReleaseFromOnAssignedOutlastsAHandoverThatIsCalledOff(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 2))
		script, o := scriptHooks(t, endlessDrain)
		c := b.consumer(b.marshaler("a"), o, "t")
		events := listen(t, c)
		loads := []*hookCall{script.expect("OnAssigned"), script.expect("OnAssigned")}
		other := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t")
		moving := events.Wait(t, marshal.ClaimDraining).Partition
		load := loads[slices.IndexFunc(loads, func(call *hookCall) bool { return call.Partition == moving })]
		require.NoError(t, load.callInHook(t, func() error { return load.Release(load.ctx, -1) }))
		other.Marshaler().Terminate()
		events.Wait(t, marshal.ClaimResumed)
		load.result <- nil
		script.pass("OnRevoked")
		assert.Equal(t, moving, events.Wait(t, marshal.ClaimReleased).Partition)
	})
}
