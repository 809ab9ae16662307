//go:build integration

package integration

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// patience is the timeout of every wait. It is generous enough for a busy machine.
const patience = time.Minute

// fixture holds the resources of one test: its group, its topics, its workers and their logs.
type fixture struct {
	t               *testing.T
	addrs           []string
	embeddedCluster *testutil.Cluster // nil on a real Kafka
	run             string            // a random suffix for group and topic names
	group           string
	coordination    string
	ttl             time.Duration
	dir             string
	client          *kafka.Client
	admin           sarama.ClusterAdmin
	watcher         *marshal.Marshaler
	unwatched       bool // if set, the fixture does not add its own observing member to the group
	eventLog        *testutil.HandoutLog
	files           []*os.File

	fastReclaim, recreated bool            // passed on to testutil.Evidence
	losses                 []testutil.Loss // periods in which the coordination topic lost records

	mu        sync.Mutex
	processes []*workers.Process
	members   []*workers.Member
	loads     []*workers.Load
	produced  map[testutil.Place][]testutil.Span
	appends   []time.Duration // how long each write took when the fixture filled a topic
}

// setting changes a fixture before it connects to the brokers.
type setting func(*fixture)

// ttl sets the lease duration of the fixture's workers. The default is marshal.LeaseTTL.
func ttl(d time.Duration) setting { return func(s *fixture) { s.ttl = d } }

// ownCoordinationTopic gives the fixture its own coordination topic, which the test may truncate or corrupt.
func ownCoordinationTopic(s *fixture) { s.coordination = "marshal-" + s.run }

func newFixture(t *testing.T, settings ...setting) *fixture {
	t.Helper()
	s := &fixture{t: t, addrs: realBrokers(), run: strings.ToLower(rand.Text()[:8]), dir: t.TempDir(), ttl: marshal.LeaseTTL, produced: map[testutil.Place][]testutil.Span{}}
	s.group = strings.ReplaceAll(strings.TrimPrefix(t.Name(), "Test"), "/", "-") + "-" + s.run
	for _, set := range settings {
		set(s)
	}
	if s.addrs == nil {
		s.embeddedCluster = testutil.NewCluster(t)
		s.addrs = s.embeddedCluster.Addrs()
	}
	t.Cleanup(s.close)
	var err error
	s.eventLog, err = testutil.OpenHandoutLog(s.dir, "stage", "stage")
	require.NoError(t, err)
	s.client, err = kafka.Dial(s.within(patience), "stage", s.addrs, nil)
	require.NoError(t, err)
	cfg := sarama.NewConfig()
	cfg.Version = sarama.V3_6_0_0
	cfg.Admin.Retry.Max = 50
	s.admin, err = sarama.NewClusterAdmin(s.addrs, cfg)
	require.NoError(t, err)
	if !s.unwatched {
		s.watcher = s.marshaler("watcher")
	}
	return s
}

// marshaler joins the group in this process, without a consumer.
func (s *fixture) marshaler(client string, options ...marshal.Option) *marshal.Marshaler {
	s.t.Helper()
	log := logrus.New()
	f, err := os.OpenFile(workers.LogFile(s.dir, client), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	require.NoError(s.t, err)
	s.files = append(s.files, f)
	log.Out = f
	options = append(options, marshal.WithLease(s.ttl, 0), marshal.WithLogger(log))
	if s.coordination != "" {
		options = append(options, marshal.WithTopic(s.coordination))
	}
	m, err := marshal.NewMarshaler(client, s.group, s.addrs, options...)
	require.NoError(s.t, err)
	return m
}

func (s *fixture) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	s.t.Cleanup(cancel)
	return ctx
}

// close stops all workers and releases the fixture's resources. It also runs the checks that apply to
// every test: it verifies the group's records in the coordination topic, and checks that each partition
// had one owner at a time.
func (s *fixture) close() {
	failed := s.t.Failed()
	if failed {
		s.printLogs()
	}
	for _, l := range s.loads {
		_, _ = l.Stop() // a test that needs the result has stopped the load already
	}
	for _, p := range s.processes {
		_ = p.Signal(syscall.SIGCONT) // the process may have exited
		p.Kill()
	}
	for _, m := range s.members {
		_ = m.End()
	}
	if s.watcher != nil {
		s.watcher.Terminate()
	}
	if s.watcher != nil || len(s.processes) > 0 {
		s.verify()
		s.linearize()
	}
	if s.t.Failed() && !failed {
		s.printLogs()
	}
	for _, f := range s.files {
		_ = f.Close()
	}
	if s.admin != nil {
		_ = s.admin.Close()
	}
	if s.client != nil {
		_ = s.client.Close()
	}
	if s.eventLog != nil {
		_ = s.eventLog.Close()
	}
}

// printLogs prints the last 30 lines of each application log, and the group's state.
func (s *fixture) printLogs() {
	names, _ := filepath.Glob(filepath.Join(s.dir, "*.log"))
	for _, name := range names {
		text, _ := os.ReadFile(name)
		lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
		s.t.Logf("%s:\n%s", filepath.Base(name), bytes.Join(lines[max(0, len(lines)-30):], []byte("\n")))
	}
	if s.watcher != nil {
		s.t.Log(s.watcher.State().String())
	}
}

// topic creates a topic, and returns its name, which has the fixture's random suffix.
func (s *fixture) topic(name string, partitions int32, configs map[string]string) string {
	s.t.Helper()
	name += "-" + s.run
	s.create(name, partitions, configs)
	return name
}

func (s *fixture) create(name string, partitions int32, configs map[string]string) {
	s.t.Helper()
	detail := &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1, ConfigEntries: map[string]*string{}}
	if len(realBrokers()) == 3 {
		detail.ReplicationFactor = 3
	}
	for k, v := range configs {
		detail.ConfigEntries[k] = &v
	}
	s.wait("the topic "+name, func() bool { // a deleted topic of that name may linger for a while
		err := s.admin.CreateTopic(name, detail, false)
		return err == nil || s.partitions(name) == int(partitions)
	})
	s.wait("leaders of "+name, func() bool { return s.partitions(name) == int(partitions) })
}

// partitions counts the partitions of a topic that have a leader.
func (s *fixture) partitions(name string) int {
	topics, err := s.client.Topics(s.within(patience), name)
	if err != nil || topics[name].Err != nil {
		return 0
	}
	n := 0
	for _, p := range topics[name].Partitions {
		if p.Leader >= 0 {
			n++
		}
	}
	return n
}

// fill appends n messages to each of the given number of partitions of a topic, starting with partition 0.
func (s *fixture) fill(topic string, partitions int32, n int) {
	s.t.Helper()
	s.fillInBatches(topic, partitions, n, 1000)
}

// fillInBatches is fill with a given batch size. An append whose response was lost may have been
// written. The offset of the next append reveals that, because there is no other producer.
func (s *fixture) fillInBatches(topic string, partitions int32, n, batch int) {
	s.t.Helper()
	var filling sync.WaitGroup
	for p := range partitions {
		filling.Go(func() {
			producer := s.client.NewProducer(topic, p)
			defer producer.Close()
			place := testutil.Place{Topic: topic, Partition: p}
			for left := n; left > 0; {
				ms := make([]kafka.Message, min(left, batch))
				for i := range ms {
					ms[i].Value = []byte("message")
				}
				begun := time.Now()
				first, err := producer.Append(s.within(patience), ms)
				if err == nil {
					s.recordAppendTime(time.Since(begun))
				}
				for tries := 0; err != nil && tries < 100; tries++ { // the partition's leader may not be ready
					s.sleep(50 * time.Millisecond)
					first, err = producer.Append(s.within(patience), ms)
				}
				if !assert.NoError(s.t, err, "an append to %s/%d", topic, p) {
					return
				}
				s.wrote(place, s.end(place), first+int64(len(ms)))
				left -= len(ms)
			}
		})
	}
	filling.Wait()
}

// wrote records that the offsets in [from, to) have been produced.
func (s *fixture) wrote(p testutil.Place, from, to int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.produced[p] = append(s.produced[p], testutil.Span{From: from, To: to})
}

// end returns the offset after the last message that is recorded as produced to a partition.
func (s *fixture) end(p testutil.Place) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.produced[p]); n > 0 {
		return s.produced[p][n-1].To
	}
	return 0
}

// recordAppendTime records how long an append took.
func (s *fixture) recordAppendTime(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.appends = append(s.appends, d)
}

// load produces to all partitions of a topic until finish or awaitCommitted is called.
func (s *fixture) load(topic string, partitions int32, every time.Duration) {
	s.loads = append(s.loads, workers.StartLoad(context.Background(), s.client, topic, 0, partitions, every))
}

// worker returns the configuration of a worker in the fixture's group.
func (s *fixture) worker(process string, topics []string, change ...func(*workers.Worker)) workers.Worker {
	w := workers.Worker{
		Brokers: s.addrs, Process: process, Client: process, Group: s.group, Topics: topics, Dir: s.dir, Coordination: s.coordination, TTL: s.ttl,
	}
	w.Options.DrainTimeout, w.Options.WatchInterval = 2*time.Second, time.Second
	for _, c := range change {
		c(&w)
	}
	s.fastReclaim = s.fastReclaim || w.Options.FastReclaim
	return w
}

// withClientID sets a worker's client ID, which defaults to its process name.
func withClientID(client string) func(*workers.Worker) {
	return func(w *workers.Worker) { w.Client = client }
}

// start starts a worker process.
func (s *fixture) start(w workers.Worker) *workers.Process {
	s.t.Helper()
	p, err := workers.Start(w)
	require.NoError(s.t, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.processes = append(s.processes, p)
	return p
}

// join starts a worker in this process.
func (s *fixture) join(w workers.Worker) *workers.Member {
	s.t.Helper()
	m, err := workers.Open(w)
	require.NoError(s.t, err)
	m.Go()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.members = append(s.members, m)
	return m
}

// leave stops a worker that join started.
func (s *fixture) leave(m *workers.Member) {
	s.t.Helper()
	require.NoError(s.t, m.End())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.members = slices.DeleteFunc(s.members, func(o *workers.Member) bool { return o == m })
}

// kill records the kill for the checkers, and then kills the process with SIGKILL.
func (s *fixture) kill(p *workers.Process) {
	s.eventLog.NoteOf(p.Process, testutil.Killed)
	p.Kill()
}

// term ends a process by SIGTERM and waits for it.
func (s *fixture) term(p *workers.Process) {
	s.t.Helper()
	require.NoError(s.t, p.Signal(syscall.SIGTERM))
	require.NoError(s.t, p.Wait(s.within(patience)))
}

// view is a summary of the group's state.
type view struct {
	members int                       // including idle members, but not the watcher
	parked  int                       // members that left with their partitions reserved for a restart
	holds   map[string]int            // the number of claims, by client ID
	owner   map[testutil.Place]string // the owner's client ID, or empty if there is no owner
	run     map[testutil.Place]string // the owner's instance ID

	next  map[testutil.Place]int64   // the committed offset
	parts map[testutil.Place][]int64 // the committed offsets of a topic that is claimed as a whole
}

func (s *fixture) groupView() view {
	v := view{
		holds: map[string]int{}, owner: map[testutil.Place]string{}, run: map[testutil.Place]string{},
		next: map[testutil.Place]int64{}, parts: map[testutil.Place][]int64{},
	}
	state := s.watcher.State()
	for _, i := range state.Instances {
		switch {
		case i.Client == "watcher":
		case i.Parked:
			v.parked++
		default:
			v.members++
			v.holds[i.Client] += 0
		}
	}
	for _, k := range state.Keys {
		p := testutil.Place{Topic: k.Topic, Partition: k.Partition}
		v.owner[p], v.run[p], v.next[p], v.parts[p] = "", k.Instance, k.Next, k.Parts
		if k.Instance != "" {
			v.owner[p] = k.Client
			v.holds[k.Client]++
		}
	}
	return v
}

// free counts the partitions and whole topics that have no owner.
func (v view) free() int {
	n := 0
	for _, client := range v.owner {
		if client == "" {
			n++
		}
	}
	return n
}

// even reports whether the group has exactly these numbers of members and partitions, and the
// partitions are spread evenly. A topic that is claimed as a whole counts as one partition.
func (v view) even(members, partitions int) bool {
	if v.members != members || len(v.holds) != members || len(v.owner) != partitions || v.free() > 0 {
		return false
	}
	counts := slices.Collect(maps.Values(v.holds))
	return slices.Max(counts)-slices.Min(counts) <= 1
}

// restarted reports whether a new instance of the client owns every partition that the client owned in
// the earlier view.
func (v view) restarted(was view, client string) bool {
	for k, owner := range was.owner {
		if owner == client && (v.owner[k] != client || v.run[k] == was.run[k]) {
			return false
		}
	}
	return true
}

// wait waits for a condition.
func (s *fixture) wait(what string, ok func() bool) {
	s.t.Helper()
	s.poll(20*time.Millisecond, what, ok)
}

func (s *fixture) poll(every time.Duration, what string, ok func() bool) {
	s.t.Helper()
	limit, again := time.NewTimer(patience), time.NewTicker(every)
	defer limit.Stop()
	defer again.Stop()
	for !ok() {
		for _, p := range s.running() {
			require.NoError(s.t, p.Failed())
		}
		select {
		case <-again.C:
		case <-limit.C:
			require.FailNow(s.t, "timed out waiting for "+what)
		}
	}
}

func (s *fixture) running() []*workers.Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.processes)
}

// awaitView waits until the group's state satisfies ok.
func (s *fixture) awaitView(what string, ok func(view) bool) {
	s.t.Helper()
	s.poll(5*time.Millisecond, what, func() bool { return ok(s.groupView()) })
}

// awaitBalanced waits until the partitions are spread evenly over the members; see view.even.
func (s *fixture) awaitBalanced(members, partitions int) {
	s.t.Helper()
	s.awaitView("a balanced assignment", func(v view) bool { return v.even(members, partitions) })
}

// sleep lets the workers run for a while.
func (s *fixture) sleep(d time.Duration) {
	<-time.After(d)
}

// finish stops the load, waits until the workers have committed all of it, and stops them.
func (s *fixture) finish() {
	s.t.Helper()
	for _, m := range s.members {
		m.Hurry()
	}
	for _, p := range s.processes {
		if p.Alive() {
			require.NoError(s.t, p.Hurry())
		}
	}
	s.awaitCommitted()
	for _, m := range slices.Clone(s.members) {
		s.leave(m)
	}
	var alive []*workers.Process
	for _, p := range s.processes {
		if p.Alive() {
			require.NoError(s.t, p.Signal(syscall.SIGTERM))
			alive = append(alive, p)
		}
	}
	for _, p := range alive {
		require.NoError(s.t, p.Wait(s.within(patience)))
	}
}

// stopLoad stops a load and records the offsets that it produced.
func (s *fixture) stopLoad(l *workers.Load) error {
	produced, err := l.Stop()
	for p, spans := range produced {
		for _, span := range spans {
			s.wrote(p, span.From, span.To)
		}
	}
	return err
}

// stopLoads calls stopLoad for each of the fixture's loads.
func (s *fixture) stopLoads() error {
	var errs []error
	for _, l := range s.loads {
		errs = append(errs, s.stopLoad(l))
	}
	s.loads = nil
	return errors.Join(errs...)
}

// awaitCommitted stops the load, and waits until the group's state shows all of it as committed.
func (s *fixture) awaitCommitted() {
	s.t.Helper()
	require.NoError(s.t, s.stopLoads())
	s.awaitView("all messages to be committed", func(v view) bool {
		for p, spans := range s.produced {
			end := spans[len(spans)-1].To
			whole := v.parts[testutil.Place{Topic: p.Topic, Partition: -1}]
			if v.next[p] < end && (len(whole) <= int(p.Partition) || whole[p.Partition] < end) {
				return false
			}
		}
		return true
	})
}

// checkDeliveries runs testutil.Judge on the workers' delivery logs, and fails the test on a violation.
func (s *fixture) checkDeliveries() *testutil.Verdict {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	v := testutil.Judge(testutil.Evidence{Logs: logs, Produced: s.produced, CommitWithin: 4 * time.Second})
	s.t.Logf("delivery check: %s", v.Line())
	require.NoError(s.t, v.Err())
	return v
}

// These are parts of the lines that Marshal logs when a member is evicted.
const (
	evictedText  = "was evicted by" // logged by the other members
	rejoinedText = "joining again as a new instance"
)

// countLogged counts the occurrences of a text in the fixture's application logs, from this process and
// from the worker processes.
func (s *fixture) countLogged(text string) int {
	names, err := filepath.Glob(filepath.Join(s.dir, "*.log"))
	require.NoError(s.t, err)
	n := 0
	for _, name := range names {
		log, err := os.ReadFile(name)
		require.NoError(s.t, err)
		n += bytes.Count(log, []byte(text))
	}
	return n
}

// topics returns the topics that the first worker process reads.
func (s *fixture) topics() []string { return s.running()[0].Topics }
