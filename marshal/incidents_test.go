package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func newLoopFleet(t *testing.T, opts ...testutil.Option) *loopFleet {
	return &loopFleet{fleet: &fleet{t, testutil.NewCluster(t, opts...)}, read: readings["channel"]}
}

// newThreeBrokers returns a fleet in which broker 0 leads t/0 and the group's shard.
func newThreeBrokers(t *testing.T) *loopFleet {
	f := newLoopFleet(t, testutil.WithBrokers(3), testutil.WithTopic("t", 1), testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
	require.NoError(t, f.Kfake().MoveTopicPartition("t", 0, 0))
	require.NoError(t, f.Kfake().MoveTopicPartition(marshal.MarshalTopic, lease.ShardOf("orders"), 0))
	return f
}

// runAt is like run, but gives the command a single address.
func (f *loopFleet) runAt(addr, command string) string {
	f.t.Helper()
	code, out, errs := runCommand(f.t, append(strings.Fields(command), "-group", "orders", "-brokers", addr)...)
	require.Zero(f.t, code, out+errs)
	return out
}

func (f *loopFleet) adminAt(addr string) *marshal.Admin {
	c, err := marshal.Dial("page", []string{addr}, f.network(), marshal.WithLogger(testutil.Logger(f.t)))
	require.NoError(f.t, err)
	f.t.Cleanup(c.Terminate)
	return c.Admin()
}

func TestCommandsThatReachAnIsolatedBrokerGiveTheTrueState(t *testing.T) {
	for name, delay := range map[string]time.Duration{"prompt witnesses": 0, "slow witnesses": 600 * time.Millisecond} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newThreeBrokers(t)
			isolated := f.Addrs()[0]
			f.aggregate("a", marshal.ConsumerOptions{}, 1)
			f.send(0, good(3)...)
			time.Sleep(2 * time.Second)
			page := f.adminAt(isolated)
			_, err := page.State(t.Context(), "orders")
			require.NoError(t, err)

			testenv.Isolate(t, f.Cluster, 0).Fence()
			time.Sleep(30 * time.Second)
			f.runAt(f.Addrs()[1], "pause -topic t")
			f.send(0, good(5)...)
			if delay > 0 {
				f.Faults().Add(testutil.Fault{Nodes: []int32{1, 2}, Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayRequests, Delay: delay})
			}

			state, err := page.State(t.Context(), "orders")
			require.NoError(t, err)
			assert.EqualValues(t, 5, state.Keys[0].Lag)
			why := f.runAt(isolated, "why")
			assert.Contains(t, why, "1 running member, 1 of 1 partition owned, lag 5")
			assert.NotContains(t, why, "owner_dead")
			if delay == 0 {
				assert.Contains(t, f.runAt(isolated, "log"), "pauses t")
				_, err = f.adminAt(isolated).Peek(t.Context(), "t", 0, 7)
				assert.NoError(t, err)
			}
			assert.Contains(t, f.runAt(isolated, "resume -topic t"), "Resumed t")
		})
	}
}

func TestSilentBrokerDoesNotSlowWhyOrThePage(t *testing.T) {
	for name, silent := range map[string][]int32{"one": {1}, "the other": {2}, "both": {1, 2}} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newThreeBrokers(t)
			f.aggregate("a", marshal.ConsumerOptions{}, 1)
			time.Sleep(2 * time.Second)
			page := f.adminAt(f.Addrs()[0])
			f.Faults().Add(testutil.Fault{Nodes: silent, Do: testutil.DelayRequests})
			var unhurried sync.WaitGroup
			unhurried.Go(func() { _, _ = page.State(t.Context(), "orders") })
			time.Sleep(time.Millisecond)
			_, err := page.State(testenv.Within(t, 80*time.Millisecond), "orders")
			assert.NoError(t, err, "it must not wait for all of the other call's check")
			unhurried.Wait()
			for range 8 {
				began := time.Now()
				_, err := page.State(t.Context(), "orders")
				require.NoError(t, err)
				assert.Less(t, time.Since(began), 500*time.Millisecond)
				time.Sleep(time.Second)
			}
			began := time.Now()
			assert.Contains(t, f.runAt(f.Addrs()[0], "why"), "No problem found")
			assert.Less(t, time.Since(began), 500*time.Millisecond)
		})
	}
}

func TestWorkerWarnsIfOnAssignedUndoesASeek(t *testing.T) {
	const warning = "Progress in OnAssigned has passed the seek of t/0 to offset 2, and continues at 8"
	simulate(t, func(t *testing.T) {
		f := newLoopFleet(t, testutil.WithTopic("t", 1))
		f.send(0, good(10)...)
		start := func(stored int64) loopWorker {
			defer time.Sleep(3 * time.Second)
			assigned := func(ctx context.Context, claim *marshal.Claim) error {
				return claim.Progress(ctx, max(stored, claim.Start))
			}
			return f.aggregate("a", marshal.ConsumerOptions{Hooks: &marshal.ClaimHooks{OnAssigned: assigned}}, 1)
		}
		const seek = "seek -topic t -partition 0 -offset 2"
		w := start(8)
		assert.False(t, w.logs.Has("warning", "passed the seek"), "there was no seek")
		f.run(seek)
		time.Sleep(3 * time.Second)
		assert.Equal(t, 1, w.logs.Count("warning", warning))
		w.Terminate()

		f.run(seek)
		w = start(8)
		assert.Equal(t, 1, w.logs.Count("warning", warning), "the group was stopped")
		w.Terminate()

		f.run(seek)
		w = start(2)
		assert.False(t, w.logs.Has("warning", "passed the seek"), "the store was edited")
		w.Terminate()
		f.send(0, good(5)...)
		assert.False(t, start(12).logs.Has("warning", "passed the seek"), "the group has moved on from the seek")
	})
}

func TestWhyNamesAWorkerThatKeepsCrashing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newLoopFleet(t, testutil.WithTopic("t", 3))
		f.aggregate("good-1", marshal.ConsumerOptions{}, 1)
		f.aggregate("good-2", marshal.ConsumerOptions{}, 1)
		for life := range 4 {
			process := fmt.Sprint("process-", life)
			m, err := marshal.NewMarshaler("bad", "orders", f.Addrs(), marshal.WithSaramaConfig(f.Config(process)), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			t.Cleanup(m.Terminate)
			c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			if life == 0 {
				time.Sleep(5 * time.Second)
				for p := range int32(3) {
					f.send(p, "good")
				}
			}
			_, err = c.FetchMessage(timeoutContext(t))
			require.NoError(t, err)
			f.Faults().Add(testutil.Fault{Client: process, Do: testutil.Cut})
			time.Sleep(time.Second)
		}
		loops := f.problems("crash_loop")
		require.Len(t, loops, 1)
		assert.Contains(t, loops[0].Text, "the last to crash was bad")
		assert.Regexp(t, "The worker may be at fault too.*stop bad, so that another tries its partitions", loops[0].Advice)
		assert.Contains(t, loops[0].Advice, "log its offset when it panics")
		assert.NotContains(t, loops[0].Advice, "dead letters")
	})
}

func TestErrorSuggestsThatAllAddressesLeadToOneBroker(t *testing.T) {
	const hint = "all brokers' addresses may lead to one broker"
	simulate(t, func(t *testing.T) {
		f := newThreeBrokers(t)
		f.send(0, "good")
		for _, addr := range []string{f.Addrs()[0], f.Addrs()[2]} {
			memnet.Of(t).Redirect(addr, f.Addrs()[1])
		}
		_, err := marshal.NewMarshaler("a", "orders", f.Addrs(), f.network(), marshal.WithLogger(testutil.Logger(t)))
		assert.ErrorContains(t, err, hint)
		for _, command := range []string{"why -group orders", "log -group orders", "groups", "peek -topic t -partition 0 -offset 0", "seek -group orders -topic t -earliest"} {
			_, _, errs := f.command(strings.Fields(command)...)
			assert.Contains(t, errs, hint, command)
		}
	})
	simulate(t, func(t *testing.T) {
		f := newThreeBrokers(t)
		require.NoError(t, f.Kfake().MoveTopicPartition("t", 0, 2))
		for _, addr := range f.Addrs()[1:] {
			memnet.Of(t).Redirect(addr, f.Addrs()[0])
		}
		w := f.aggregate("a", marshal.ConsumerOptions{}, 1)
		time.Sleep(time.Minute)
		assert.ErrorContains(t, w.Healthy(), hint, "the broker happens to lead the group's shard")
	})
}

func TestHealthySuggestsThatAShareGroupHasTheID(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newLoopFleet(t, testutil.WithTopic("t", 1))
		f.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.GroupIDNotFound, Count: -1})
		w := f.aggregate("a", marshal.ConsumerOptions{}, 1)
		f.send(0, "good")
		time.Sleep(time.Minute)
		assert.ErrorContains(t, w.Healthy(), "a share group may have this ID")
	})
}

func TestReplayWithoutDeadLettersNamesSeek(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newLoopFleet(t, testutil.WithTopic("t", 1), testutil.WithTopic("dlq", 1))
		f.aggregate("a", marshal.ConsumerOptions{}, 1)
		code, _, errs := f.command("replay", "-group", "orders", "-since", "10m")
		assert.Equal(t, 1, code)
		assert.Contains(t, errs, "marshal seek -back")
		assert.Contains(t, f.run("replay -since 10m -dead-letter-topic dlq"), "marshal seek -back")
	})
}
