package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

var fullSize = flag.Int("neighbours", 0, "the number of workers in other groups for TestCommandsOnGigabyteShard, which takes minutes and gigabytes")

// agedFleet is a fleet whose group shares its shard (a partition of the coordination topic) with
// neighbours. Those are workers of other groups, whose records are generated to give the shard a long
// history.
type agedFleet struct {
	*fleet
	broker    *testenv.Broker
	shard     int32
	bandwidth int64
}

func newAgedFleet(t *testing.T) *agedFleet {
	b := testenv.NewBroker(t, testutil.WithTopic("orders", 6), testutil.WithTopic("dead", 1))
	b.ProduceNumbered("orders", 6, 0, 20)
	return &agedFleet{&fleet{t, b.Cluster}, b, lease.ShardOf("orders"), testenv.Gigabit}
}

// runJob lets the group "orders" consume its topic and stop.
func (f *agedFleet) runJob() {
	m, _ := f.member("job")
	f.waitUntilCaughtUp(m, 1)
	m.Terminate()
}

// linkNetwork makes a command connect through a link, which limits the bandwidth and counts the bytes downloaded.
type linkNetwork struct{ *testenv.Link }

func (linkNetwork) Listen(string, string) (net.Listener, error) { return nil, errors.ErrUnsupported }

// metered holds the output of a command, the bytes that it downloaded and the time that it took.
type metered struct {
	out, errs string
	bytes     int64
	took      time.Duration
}

// meter runs a command, checks its exit code, and measures its cost.
func (f *agedFleet) meter(code int, command string) metered {
	f.t.Helper()
	link, began := f.broker.NewLink(f.bandwidth, 2*time.Millisecond), time.Now()
	var out, errs bytes.Buffer
	ctx := context.WithValue(f.t.Context(), networkKey{}, linkNetwork{link})
	got := run(ctx, append(strings.Fields(command), "-brokers", f.Addrs()[0]), &out, &errs)
	assert.Equal(f.t, code, got, "%s: %s", command, &errs)
	m := metered{out.String(), errs.String(), link.Downloaded(), time.Since(began)}
	f.t.Logf("%s: %.1f MB, %v", command, float64(m.bytes)/1e6, m.took.Round(time.Millisecond))
	return m
}

// checkQueries runs read-only commands for a stopped, a running and a misspelled group, and for all
// groups. It checks their output, and that none exceeds maxBytes or maxTime.
func (f *agedFleet) checkQueries(running string, maxBytes int64, maxTime time.Duration) {
	f.t.Logf("the shard has %d MB", f.broker.ShardBytes(f.shard)/1e6)
	typo := testenv.GroupsInShard(f.shard, "orders", 1)[0]
	for _, q := range []struct {
		command, want string
		code          int
	}{
		{"state -group orders", "no members", 0},
		{"why -group orders -topic orders -partition 0", "job", 0},
		{"deadletters -group orders -dead-letter-topic dead", "no waiting", 0},
		{"state -group " + running, "alive", 0},
		{"why -group " + typo, `"orders"`, 3},
		{"state", "GROUP orders", 0},
		{"groups", "orders ", 0},
	} {
		m := f.meter(q.code, q.command)
		assert.Contains(f.t, m.out+m.errs, q.want, q.command)
		assert.LessOrEqual(f.t, m.bytes, maxBytes, q.command)
		assert.LessOrEqual(f.t, m.took, maxTime, q.command)
	}
}

func TestCommandsReadALongCoordinationHistoryOnceAndUseItsIndex(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newAgedFleet(t)
		names := testenv.GroupsInShard(f.shard, "busy", 2)
		neighbours := f.broker.NewNeighbours(100, names...)
		f.runJob()
		neighbours.Age(3*time.Hour, 22_000)
		size := f.broker.ShardBytes(f.shard)
		f.checkQueries(names[0], size*12/10, 5*time.Second)
		neighbours.Upgrade()
		f.checkQueries(names[0], size/3, 5*time.Second)
		assert.Greater(t, f.meter(0, "groups -all").bytes, size)
	})
}

func TestCoordinationTopicSearchTimesOutOnlyIfTimeoutFlagIsSet(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newAgedFleet(t)
		f.runJob()
		f.broker.NewNeighbours(100, testenv.GroupsInShard(f.shard, "busy", 1)...).Age(time.Hour, 20_000)
		size := f.broker.ShardBytes(f.shard)
		f.bandwidth = size / 40
		for _, command := range []string{
			"state", "deadletters -group orders -dead-letter-topic dead", "seek -group orders -topic orders -earliest",
		} {
			assert.Regexp(t, "time ran out while searching.*WithTopic.*-timeout", f.meter(3, command+" -timeout 30s").errs)
			m := f.meter(0, command)
			assert.Less(t, m.bytes, size*3/2, "only the last few minutes of the shard should be read twice, to join the group")
			assert.Greater(t, m.took, 30*time.Second)
			assert.Contains(t, m.errs, "searching the coordination topic")
		}
	})
}

func TestVerifyAndLogShowProgressOnLargeShard(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newAgedFleet(t)
		f.broker.SkipAudit = "the shard is padded with junk"
		require.NoError(t, f.CreateTopic(testenv.Topic, lease.Shards, nil))
		_, err := f.broker.Fill(testenv.Topic, f.shard, 100, 50_000) // more than one fetch response can hold
		require.NoError(t, err)
		f.runJob()
		f.bandwidth = f.broker.ShardBytes(f.shard) / 40
		for _, command := range []string{"verify", "log"} {
			assert.Contains(t, f.meter(0, command+" -group orders").errs, "searching the coordination topic")
		}
	})
}

func TestGroupsAndStateReadManyGroupsInOnePass(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newAgedFleet(t)
		f.broker.NewNeighbours(31, testenv.GroupsInShard(f.shard, "service", 31)...).Age(time.Minute, 6000)
		for _, command := range []string{"groups", "state"} {
			m := f.meter(0, command)
			assert.Equal(t, 31, strings.Count(m.out, "service-"))
			assert.Less(t, m.bytes, f.broker.ShardBytes(f.shard)*12/10)
		}
	})
}

// TestCommandsOnGigabyteShard measures what the commands cost on a very large coordination topic. In
// the first subtest, workers of other groups each write once a second until the shard holds 1 GB. In
// the second, the topic has 992 groups.
func TestCommandsOnGigabyteShard(t *testing.T) {
	workers := *fullSize
	if workers == 0 {
		t.Skip("set -neighbours")
	}
	memnet.SimulateSubtest(t, "one shard", func(t *testing.T) {
		const records = 6_048_000
		f := newAgedFleet(t)
		names := testenv.GroupsInShard(f.shard, "busy", max(workers/10, 1))
		neighbours := f.broker.NewNeighbours(workers, names...)
		age := func(n int) { neighbours.Age(time.Duration(n/workers)*time.Second, n) }
		age(records / 7)
		f.runJob()
		age(records * 6 / 7)
		stop := neighbours.Run(workers)
		f.checkQueries(names[0], f.broker.ShardBytes(f.shard)*12/10, time.Minute)
		stop()
		neighbours.Upgrade()
		neighbours.Age(11*time.Minute, workers) // all groups write a snapshot
		age(570 * workers)                      // age the shard until just before its next index would be written
		neighbours.Run(workers)
		f.checkQueries(names[0], 50e6, 5*time.Second)
		for _, command := range []string{"state -group orders -at 1m", "pause -group orders -topic orders", "seek -group orders -topic orders -earliest"} {
			assert.Less(t, f.meter(0, command).bytes, int64(50e6))
		}
	})
	memnet.SimulateSubtest(t, "992 groups", func(t *testing.T) {
		f := newAgedFleet(t)
		var all []*testenv.Neighbours
		for shard := range int32(lease.Shards) {
			all = append(all, f.broker.NewNeighbours(31, testenv.GroupsInShard(shard, "service", 31)...))
		}
		var aging sync.WaitGroup
		for _, n := range all {
			aging.Go(func() { n.Age(29*time.Minute, 31*29*60) })
		}
		aging.Wait()
		size := lease.Shards * f.broker.ShardBytes(0)
		t.Logf("the topic has %d MB", size/1e6)
		list := func(maxBytes int64) {
			for _, command := range []string{"groups", "state"} {
				m := f.meter(0, command)
				assert.Equal(t, 992, strings.Count(m.out, "service-"))
				assert.Less(t, m.bytes, maxBytes)
			}
		}
		list(size * 12 / 10)
		m := f.meter(3, "why -group servce-77")
		assert.Contains(t, m.errs, "service-77")
		assert.Less(t, m.bytes, int64(50e6))
		for _, n := range all {
			n.Upgrade()
		}
		list(size / 2)
	})
}
