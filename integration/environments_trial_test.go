//go:build integration && environments

package integration

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const (
	trialPoll   = 200 * time.Millisecond
	franzSuffix = "-franz" // keeps franz-go's group id and client id apart from Marshal's
)

// A trial takes a Marshal group and a franz-go group, both with their defaults, through the same steps
// on the same topic. An environment changes its settings and then calls runSteps.
type trial struct {
	*fixture

	data                  string // the topic that both groups read
	width                 int32  // the number of partitions of the data topic
	topicConfig           map[string]string
	interval              time.Duration // between two messages of a partition
	initial               int           // how many workers of each group start at once
	brokers, franzBrokers []string
	connection            workers.Connection
	racks                 []string // given to the workers in turn

	beforeStart  func() // called when the data topic exists and is still empty
	whileRunning func() // called while the initial workers are reading
	whileStopped func() // called when all workers have left

	franz      *franzGroup
	byName     map[string]*workers.Process
	firstStart durations
	timings    []string
}

// durations is how long a step took in each group.
type durations struct{ marshal, franz time.Duration }

func newTrial(t *testing.T) *trial {
	// The fixture's own observing member (the watcher) is left out, so that the workers must create the
	// coordination topic and detect a crash themselves.
	s := newFixture(t, ownCoordinationTopic, func(s *fixture) { s.unwatched = true })
	data := "data-" + s.run
	return &trial{
		fixture: s, data: data, width: 4, interval: 200 * time.Millisecond, initial: 1,
		brokers: s.addrs, franzBrokers: s.addrs, racks: []string{""},
		beforeStart: func() {}, whileRunning: func() {}, whileStopped: func() {},
		franz: s.franzGroup(s.group+franzSuffix, data), byName: map[string]*workers.Process{},
	}
}

// runSteps runs a first start, a join, a handover, a restart and a crash, then checks the guarantees.
func (r *trial) runSteps() {
	r.create(r.data, r.width, r.topicConfig)
	r.wait("the group coordinator", func() bool { // a new cluster creates __consumer_offsets on demand
		return r.client.FetchOffsets(r.within(patience), r.group, []kafka.Committed{{Topic: r.data}}) == nil
	})
	r.beforeStart()
	r.load(r.data, r.width, r.interval)
	all := int(r.width)

	var initial []string
	for i := range r.initial {
		initial = append(initial, fmt.Sprint("initial-", i))
	}
	r.firstStart = r.startBoth("start", all/r.initial, initial...)
	r.whileRunning()
	r.startBoth("join", all/(r.initial+1), "joiner")

	r.stopBoth(initial...)
	r.awaitReads("handover", testutil.Now(), all, "joiner")

	r.stopBoth("joiner")
	r.whileStopped()
	r.startBoth("restart", all, "restarted")
	assert.Zero(r.t, r.countLogged(evictedText), "evictions before the crash")

	// Only Marshal crashes: the consumer group would wait out a session timeout of 45 seconds.
	r.kill(r.byName["restarted"])
	r.startMarshal("successor")
	r.poll(trialPoll, "the failover", func() bool { return r.reads("successor", 0) == all })

	r.drain()
	r.term(r.byName["successor"])
	for _, d := range r.checkDeliveries().Repeats {
		assert.Equal(r.t, testutil.AfterKill, d.Cause, "redelivery of %v offsets %v", d.Place, d.Offsets)
	}
	assert.Zero(r.t, r.countLogged("level=error"), "errors logged")
	r.logWarnings(initial[0], "joiner", "restarted")
}

// logWarnings shows the warnings that an operator would see from some workers.
func (r *trial) logWarnings(names ...string) {
	for _, name := range names {
		log, err := os.ReadFile(workers.LogFile(r.dir, name))
		require.NoError(r.t, err)
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, "level=warning") {
				r.t.Log(strings.TrimSpace(line))
			}
		}
	}
}

// startMarshal starts a worker process and returns its connection settings.
func (r *trial) startMarshal(name string) workers.Connection {
	w := r.worker(name, []string{r.data})
	w.Brokers, w.Connection, w.Options = r.brokers, r.connection, marshal.ConsumerOptions{}
	w.Connection.Rack = r.racks[len(r.byName)%len(r.racks)]
	r.byName[name] = r.start(w)
	return w.Connection
}

// startBoth adds workers to the Marshal group and the franz-go group, and waits until each new worker
// has read from the given number of partitions.
func (r *trial) startBoth(step string, partitions int, names ...string) durations {
	r.t.Helper()
	since := testutil.Now()
	for _, name := range names {
		c := r.startMarshal(name)
		if c.ClientID != "" {
			c.ClientID += franzSuffix
		}
		r.franz.start(name, r.franzBrokers, c)
	}
	took := r.awaitReads(step, since, partitions, names...)
	r.timings = append(r.timings, fmt.Sprintf("%s %.1f/%.1f s", step, took.marshal.Seconds(), took.franz.Seconds()))
	return took
}

// stopBoth shuts workers of both groups down gracefully.
func (r *trial) stopBoth(names ...string) {
	r.t.Helper()
	var leaving sync.WaitGroup
	defer leaving.Wait()
	for _, name := range names {
		require.NoError(r.t, r.byName[name].Signal(syscall.SIGTERM))
		leaving.Go(func() { r.franz.stop(name) })
	}
	for _, name := range names {
		require.NoError(r.t, r.byName[name].Wait(r.within(patience)))
	}
}

// awaitReads waits until each named worker, in both the Marshal group and the franz-go group, has read
// from the given number of partitions.
func (r *trial) awaitReads(step string, since int64, partitions int, names ...string) (took durations) {
	r.t.Helper()
	done := func(group string, reads func(string, int64) int, d *time.Duration) bool {
		waiting := func(name string) bool { return reads(name, since) < partitions }
		if *d == 0 && !slices.ContainsFunc(names, waiting) {
			*d = time.Duration(testutil.Now() - since)
			r.t.Logf("%s: %s reads after %v", step, group, d.Round(time.Millisecond))
		}
		return *d > 0
	}
	r.poll(trialPoll, "both groups to read after the "+step, func() bool {
		ours := done("Marshal", r.reads, &took.marshal)
		return done("franz-go", r.franz.reads, &took.franz) && ours
	})
	return took
}

// drain stops the load and waits until both groups have consumed all of it.
func (r *trial) drain() {
	r.t.Helper()
	require.NoError(r.t, r.stopLoad(r.loads[0]))
	for p := range r.produced {
		r.poll(trialPoll, fmt.Sprint("Marshal to commit the end of ", p), func() bool {
			return r.kafkaOffset(p.Topic, p.Partition) == r.end(p)
		})
		r.wait(fmt.Sprint("franz-go to receive all of ", p), func() bool { return r.franz.offset(p.Partition) == r.end(p) })
	}
}
