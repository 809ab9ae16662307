//go:build integration

package integration

import (
	"fmt"
	"os"
	"slices"
	"strings"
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

// handOver replaces a group's only worker. It waits for a heartbeat of the new one first, because a member that has
// only just joined gets no handover. It would claim the partitions, and take their leader epochs from Kafka.
func (s *fixture) handOver(from *workers.Process, to workers.Worker) {
	s.t.Helper()
	s.join(to)
	joined := time.Now()
	s.wait("a heartbeat of "+to.Client, func() bool {
		return slices.ContainsFunc(s.watcher.State().Instances, func(in marshal.InstanceState) bool {
			return in.Client == to.Client && in.LastHeartbeat.Sub(joined) > time.Second
		})
	})
	s.term(from)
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

// Broker 2 misses the last 40 of 100 messages, which the group commits. After an unclean election, 70 new
// messages get the offsets from 60 on.
func TestUncleanElectionRewindsAfterAHandover(t *testing.T) {
	requireBrokers(t, threeBrokers)
	const kept, lost, others = 60, 40, 70
	type group struct {
		*pipeline
		read       workers.Reading
		leaderless bool // the handover comes while the partition has no leader
		first      *workers.Process
		token      int64 // of the first worker
	}
	worker := func(g *group, name string) workers.Worker {
		return g.worker(name, []string{g.in}, func(w *workers.Worker) { w.Read, w.Options.ExactlyOnce = g.read, g.read == runEmit })
	}
	var groups []*group
	for _, read := range []workers.Reading{workers.Channel, workers.Run, runEmit} {
		for _, leaderless := range []bool{false, true} {
			s := newFixture(t)
			s.createOnTwoBrokers("in-" + s.run)
			g := &group{pipeline: newPipeline(s, 1, nil), read: read, leaderless: leaderless}
			g.fill(g.in, 1, kept)
			groups = append(groups, g)
		}
	}
	kafkaScript(t, "stop", "2")
	for _, g := range groups {
		g.awaitInSync(g.in, 1)
		g.fill(g.in, 1, lost)
		g.first = g.start(worker(g, "a"))
	}
	for _, g := range groups {
		g.awaitCommitted()
		_, g.token = g.delivered(testutil.Place{Topic: g.in}, 0)
		if !g.leaderless {
			g.handOver(g.first, worker(g, "b"))
			g.awaitCommitBy("b", g.in)
		}
	}

	kafkaScript(t, "kill", "1")
	kafkaScript(t, "up", "2")
	for _, g := range groups {
		if g.leaderless {
			g.wait("the loss of the leader", func() bool { return g.partitions(g.in) == 0 })
			g.handOver(g.first, worker(g, "b"))
			if g.read != runEmit { // ExactlyOnce starts a partition only once a leader has confirmed its checkpoint
				g.awaitCommitBy("b", g.in)
			}
		}
	}
	for _, g := range groups {
		g.electUnclean(g.in, 1, 2)
		g.fill(g.in, 1, others)
	}
	kafkaScript(t, "up", "1")

	for _, g := range groups {
		name := fmt.Sprintf("reading with %s, handover without a leader: %t", g.read, g.leaderless)
		g.finish()
		assert.Positive(t, g.countLogged("(truncated to 60 by a leader election); rewinding to 60"), name)
		if g.read != runEmit {
			got, _ := g.delivered(testutil.Place{Topic: g.in}, g.token)
			assert.ElementsMatch(t, offsetRange(kept, kept+others), got, name)
			continue
		}
		var inputs []int64
		for _, o := range g.committedOutputs() {
			inputs = append(inputs, o.offset)
		}
		assert.ElementsMatch(t, append(offsetRange(0, kept+lost), offsetRange(kept, kept+others)...), inputs, name)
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
