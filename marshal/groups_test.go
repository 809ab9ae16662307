package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// stoppedGroups returns a cluster with n stopped groups that have consumed the topics, each with a lag
// of 5. If withDeadLetters is set, every fourth group has a dead letter.
func stoppedGroups(t *testing.T, n int, withDeadLetters bool, topics ...string) *fleet {
	f := &fleet{t, testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("other", 1), testutil.WithTopic("dead", 2))}
	_, err := f.Fill("orders", 0, 1, 10)
	require.NoError(t, err)
	cluster, err := marshal.Dial("workers", f.Addrs(), f.network(), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer cluster.Terminate()
	var running sync.WaitGroup
	for i := range n {
		m, err := cluster.NewMarshaler("w", fmt.Sprintf("g%03d", i))
		require.NoError(t, err)
		c, err := m.NewConsumer(topics, marshal.ConsumerOptions{})
		require.NoError(t, err)
		var options marshal.RunOptions
		var result error
		if withDeadLetters && i%4 == 0 {
			options.DeadLetterTopic, result = "dead", marshal.Permanent(errors.New("invalid"))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		running.Go(func() {
			defer cancel()
			assert.NoError(t, c.Run(ctx, func(context.Context, *marshal.Message) error { return result }, options))
			m.Terminate()
		})
	}
	running.Wait()
	_, err = f.Fill("orders", 0, 5, 10)
	require.NoError(t, err)
	return f
}

// listWithLatency runs marshal groups with the given round-trip time to the brokers. It returns the
// result and how long the command took.
func (f *fleet) listWithLatency(roundTrip time.Duration) (listed []groupSummary, took time.Duration) {
	for _, effect := range []testutil.Effect{testutil.DelayRequests, testutil.DelayAnswers} {
		defer f.Faults().Add(testutil.Fault{Do: effect, Delay: roundTrip / 2}).Remove()
	}
	start := time.Now()
	code, out, errs := f.command("groups", "-o", "json")
	require.Zero(f.t, code, errs)
	require.NoError(f.t, json.Unmarshal([]byte(out), &listed))
	return listed, time.Since(start)
}

func TestGroupsCommandListsManyGroupsQuicklyOverSlowNetwork(t *testing.T) {
	simulate(t, func(t *testing.T) {
		listed, took := stoppedGroups(t, 160, true, "orders").listWithLatency(100 * time.Millisecond)
		assert.Less(t, took, 10*time.Second)
		require.Len(t, listed, 160)
		for i, g := range listed {
			assert.EqualValues(t, 5, g.Lag, g.Group)
			if i%4 != 0 {
				assert.Nil(t, g.DeadLetters, g.Group)
			} else if assert.NotNil(t, g.DeadLetters, g.Group) {
				assert.Equal(t, "1", g.DeadLetters.cell(), g.Group)
			}
		}
	})
}

func TestWhyAndGroupsCommandsReadCoordinationTopicOnlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := stoppedGroups(t, 1, false, "orders")
		fetches := func(args ...string) int {
			synctest.Wait() // the broker may still be busy with a fetch of a client that has closed
			seen := f.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Observe: true, Count: -1})
			defer seen.Remove()
			code, _, errs := f.command(args...)
			require.Zero(t, code, errs)
			return seen.Hits()
		}
		assert.Equal(t, 3, fetches("why", "-group", "g000"), "expected one fetch each for the shard's end, its records, and the oldest unfinished message")
		assert.Equal(t, fetches("state"), fetches("groups"))
	})
}

func TestGroupsCommandDoesNotWaitForUnavailableCoordinator(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := stoppedGroups(t, 40, false, "orders", "other")
		f.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: kerr.CoordinatorLoadInProgress, Count: -1})
		listed, took := f.listWithLatency(2 * time.Millisecond)
		assert.Less(t, took, 3*time.Second)
		require.Len(t, listed, 40)
		assert.Equal(t, []string{"orders", "other"}, listed[39].Topics)
	})
}
