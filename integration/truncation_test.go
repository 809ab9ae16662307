//go:build integration

package integration

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// These tests cover elections under an owner that has read no record, so that no record batch has told it a
// leader epoch. Each runs several groups at once, because restarting brokers takes most of the time.

// handOver replaces a group's only worker.
func (s *fixture) handOver(from *workers.Process, to workers.Worker) {
	s.t.Helper()
	s.join(to)
	s.awaitHeartbeat(to.Client, time.Now())
	s.term(from)
}

// awaitHeartbeat waits for a heartbeat that a client sends more than a second after since. A member that has
// only just joined gets no handover. It would claim the partitions instead.
func (s *fixture) awaitHeartbeat(client string, since time.Time) {
	s.t.Helper()
	s.wait("a heartbeat of "+client, func() bool {
		return slices.ContainsFunc(s.watcher.State().Instances, func(in marshal.InstanceState) bool {
			return in.Client == client && in.LastHeartbeat.Sub(since) > time.Second
		})
	})
}

// awaitCommitBy waits until Kafka's copy of the offset of a topic's first partition is from a client.
func (s *fixture) awaitCommitBy(client, topic string) {
	s.t.Helper()
	s.wait("a commit by "+client, func() bool {
		stored := []kafka.Committed{{Topic: topic}}
		err := s.client.FetchOffsets(s.within(patience), s.group, stored)
		return err == nil && strings.Contains(stored[0].Metadata, " client="+client+" ")
	})
}

// ownerChange says how and when partitions pass from worker a to worker b.
type ownerChange string

const (
	earlyHandover      ownerChange = "handover before the leader fails"
	leaderlessHandover ownerChange = "handover without a leader"
	zoneFailure        ownerChange = "owner killed with the leader"
	pausedHandover     ownerChange = "handover of a paused topic after the election"
)

// keptMessages is the length of each partition when its follower stops.
const keptMessages = 60

// truncatedGroup is a group that reads messages which an unclean election then removes.
type truncatedGroup struct {
	*pipeline
	read   workers.Reading
	change ownerChange

	// In a busy group, both workers read four partitions under a steady load. In the others, worker a reads
	// one partition, which gets a fixed number of lost messages.
	busy bool
	lost int // if not busy

	replacing int              // the number of messages that each partition gets after the election
	a         *workers.Process // nil for pausedHandover
	pausing   *workers.Member  // worker a of pausedHandover, which runs in this process
	tokens    []int64          // the latest of each partition before the election
}

func newTruncatedGroup(t *testing.T, read workers.Reading, change ownerChange) *truncatedGroup {
	g := &truncatedGroup{read: read, change: change, busy: change == zoneFailure || change == pausedHandover}
	partitions := int32(4)
	if g.replacing = 1000; !g.busy {
		partitions, g.lost, g.replacing = 1, 40, 70
	}
	s := newFixture(t)
	s.createOn("in-"+s.run, partitions, 1, 2)
	g.pipeline = newPipeline(s, partitions, nil)
	g.fill(g.in, partitions, keptMessages)
	return g
}

func (g *truncatedGroup) member(name string) workers.Worker {
	return g.worker(name, []string{g.in}, func(w *workers.Worker) { w.Read, w.Options.ExactlyOnce = g.read, g.read == runEmit })
}

// awaitLostCommits waits until the group has committed, in each partition, messages that the follower lacks.
func (g *truncatedGroup) awaitLostCommits() {
	g.awaitBalanced(2, int(g.inputs))
	for p := range g.inputs {
		place := testutil.Place{Topic: g.in, Partition: p}
		g.awaitView("a commit beyond the follower's end", func(v view) bool { return v.next[place] > keptMessages })
	}
}

// noteTokens notes the latest fencing tokens. A rewind starts a claim with a higher one.
func (g *truncatedGroup) noteTokens() {
	for p := range g.inputs {
		_, token := g.delivered(testutil.Place{Topic: g.in, Partition: p}, 0)
		g.tokens = append(g.tokens, token)
	}
}

// checkRewind checks that each partition was rewound with a warning, and that each new message arrived once.
func (g *truncatedGroup) checkRewind() {
	end := keptMessages + int64(g.replacing)
	for p := range g.inputs {
		name := fmt.Sprintf("%s, reading with %s, partition %d", g.change, g.read, p)
		warning := fmt.Sprintf("%s/%d is beyond the end of the log (truncated to %d by a leader election); rewinding to %[3]d", g.in, p, keptMessages)
		assert.Positive(g.t, g.countLogged(warning), "%s: warnings of the rewind", name)

		got, _ := g.delivered(testutil.Place{Topic: g.in, Partition: p}, g.tokens[p])
		want := offsetRange(keptMessages, end)
		if g.read == runEmit {
			want = append(offsetRange(0, keptMessages+int64(g.lost)), want...)
			for _, o := range g.committedOutputs() {
				// The load's messages are numbered. All of them are lost, and some were never read.
				if o.partition == p && o.value == "message" {
					got = append(got, o.offset)
				}
			}
		}
		slices.Sort(got)
		slices.Sort(want)
		assert.True(g.t, slices.Equal(want, got), "%s: want each of %d messages once, got %d", name, len(want), len(got))
	}
}

// Broker 2 stops, and misses messages that the groups commit. Then broker 1 is killed and broker 2 is elected
// uncleanly, so new messages reuse those offsets. Each group changes owners at another point of that sequence.
func TestUncleanElectionRewindsANewOwner(t *testing.T) {
	requireBrokers(t, threeBrokers)
	var groups []*truncatedGroup
	for _, change := range []ownerChange{earlyHandover, leaderlessHandover, zoneFailure, pausedHandover} {
		for _, read := range []workers.Reading{workers.Channel, workers.Run, runEmit} {
			groups = append(groups, newTruncatedGroup(t, read, change))
		}
	}
	each := func(change ownerChange, do func(*truncatedGroup)) {
		for _, g := range groups {
			if g.change == change {
				do(g)
			}
		}
	}

	kafkaScript(t, "stop", "2")
	for _, g := range groups {
		g.awaitInSync(g.in, 1)
		g.fill(g.in, 1, g.lost)
		if g.change == pausedHandover {
			g.pausing = g.join(g.member("a"))
		} else {
			g.a = g.start(g.member("a"))
		}
	}
	for _, g := range groups {
		if g.busy {
			g.load(g.in, g.inputs, 50*time.Millisecond)
		} else {
			g.awaitCommitted() // so that worker b gets no partition when it joins
		}
		g.join(g.member("b"))
	}
	joined := time.Now()
	for _, g := range groups {
		g.awaitLostCommits()
		g.awaitHeartbeat("b", joined)
	}
	each(earlyHandover, func(g *truncatedGroup) { g.term(g.a) })
	each(earlyHandover, func(g *truncatedGroup) { g.awaitCommitBy("b", g.in) })
	each(pausedHandover, func(g *truncatedGroup) { g.pausing.Consumer.Pause(g.in) }) // it never fetches from the new leader
	// Under load, the offsets in a worker's last heartbeat usually differ from those it has committed to Kafka.
	each(zoneFailure, func(g *truncatedGroup) { g.kill(g.a) })
	for _, g := range groups {
		require.NoError(t, g.stopLoads())
	}
	kafkaScript(t, "kill", "1")
	for _, g := range groups {
		g.noteTokens()
	}

	kafkaScript(t, "up", "2")
	each(leaderlessHandover, func(g *truncatedGroup) {
		g.wait("the loss of the leader", func() bool { return g.partitions(g.in) == 0 })
	})
	leaderless := time.Now()
	each(leaderlessHandover, func(g *truncatedGroup) {
		g.awaitHeartbeat("b", leaderless) // the outage may have made it join again
		g.term(g.a)
	})
	each(leaderlessHandover, func(g *truncatedGroup) {
		if g.read != runEmit { // ExactlyOnce starts a partition only once a leader has confirmed its checkpoint
			g.awaitCommitBy("b", g.in)
		}
	})
	var refilling sync.WaitGroup
	for _, g := range groups {
		refilling.Go(func() {
			g.electUnclean(g.in, int(g.inputs), 2)
			g.fill(g.in, g.inputs, g.replacing)
		})
	}
	refilling.Wait()
	awaitBroker := startKafkaScript(t, "up", "1")
	each(pausedHandover, func(g *truncatedGroup) {
		g.awaitHeartbeat("b", leaderless)
		g.leave(g.pausing)
	})
	awaitBroker()

	for _, g := range groups {
		g.finish()
		g.checkRewind()
	}
}

// Partition 0 is quiet, partition 1 has had its records deleted, and partition 2 has never had any.
func TestRollingBrokerRestartRepeatsNothingAfterAHandover(t *testing.T) {
	requireBrokers(t, threeBrokers)
	const partitions, old = 3, 10
	type group struct {
		*fixture
		data, rack string
	}
	var groups []group
	for _, rack := range []string{"", "rack1", "rack2", "rack3"} {
		s := newFixture(t)
		g := group{s, s.topic("t", partitions, nil), rack}
		inRack := func(w *workers.Worker) { w.Connection.Rack = rack }
		s.fill(g.data, 2, old)
		first := s.start(s.worker("a", []string{g.data}, inRack))
		s.awaitCommitted()
		kafkaScript(t, "delete-records", g.data, "1", fmt.Sprint(old))
		s.handOver(first, s.worker("b", []string{g.data}, inRack))
		s.awaitCommitBy("b", g.data)
		groups = append(groups, g)
	}
	for i := range 3 {
		kafkaScript(t, "restart", fmt.Sprint(i+1))
		for _, g := range groups {
			g.awaitInSync(g.data, 1, 2, 3)
		}
		groups[0].sleep(3 * time.Second)
	}
	for _, g := range groups {
		g.fill(g.data, partitions, 1)
		g.finish()
		for p, end := range []int64{old + 1, old + 1, 1} {
			got, _ := g.delivered(testutil.Place{Topic: g.data, Partition: int32(p)}, 0)
			assert.Equal(t, offsetRange(0, end), got, "partition %d, rack %q", p, g.rack)
		}
		log, err := os.ReadFile(workers.LogFile(g.dir, "b"))
		require.NoError(t, err)
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, "level=warning") { // a broker that is down can cause some
				t.Logf("rack %q: %s", g.rack, strings.TrimSpace(line))
				assert.NotRegexp(t, "(?i)rewinding|out.of.range", line)
			}
		}
	}
}
