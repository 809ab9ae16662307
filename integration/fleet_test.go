//go:build integration && (chaos || soak)

package integration

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// fleet is a fixture for the long tests, which inject faults into many workers. It records the faults
// for the checkers.
type fleet struct {
	*fixture
	rng              *rand.Rand
	slots            []*slot
	loads            map[string][]*workers.Load // by topic
	loadedPartitions map[string]int32           // the number of partitions under load, by topic
	deliveryTail     *deliveryTail
	recoveryTimes    map[string][]time.Duration // by kind of fault, the time until every partition delivered again
	currentFault     string                     // the name of the fault in progress
}

// slot is one client ID in the fleet. When its process ends, a new process takes the slot.
type slot struct {
	client string
	topics []string
	change func(*workers.Worker)
	runs   int
	p      *workers.Process
}

// seconds reads a duration from the environment.
func (s *fixture) seconds(name string, otherwise int) time.Duration {
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(otherwise)))
	require.NoError(s.t, err)
	return time.Duration(n) * time.Second
}

func newFleet(s *fixture, seed uint64) *fleet {
	return &fleet{
		fixture: s, rng: rand.New(rand.NewPCG(seed, seed)), loads: map[string][]*workers.Load{}, loadedPartitions: map[string]int32{},
		deliveryTail: &deliveryTail{dir: s.dir, read: map[string]int64{}, last: map[testutil.Place]int64{}}, recoveryTimes: map[string][]time.Duration{},
	}
}

// pace is the time between two messages of a partition.
const pace = 50 * time.Millisecond

// startProducing starts a load on the partitions in [from, to) of a topic.
func (f *fleet) startProducing(topic string, from, to int32) {
	f.loads[topic] = append(f.loads[topic], workers.StartLoad(f.t.Context(), f.client, topic, from, to, pace))
	f.loadedPartitions[topic] = to
}

// stopProducing stops the loads of a topic, and records the offsets that they produced.
func (f *fleet) stopProducing(topic string) {
	f.t.Helper()
	for _, l := range f.loads[topic] {
		require.NoError(f.t, f.stopLoad(l))
	}
	delete(f.loads, topic)
	delete(f.loadedPartitions, topic)
}

// startNext starts a new worker process under the slot's client ID.
func (f *fleet) startNext(s *slot) {
	f.t.Helper()
	name := fmt.Sprintf("%s-%d", s.client, s.runs)
	s.runs++
	s.p = f.start(f.worker(name, s.topics, withClientID(s.client), func(w *workers.Worker) { w.Cuttable, w.Watched, w.Insists = true, true, true }, s.change))
}

func (f *fleet) randomSlot() *slot { return f.slots[f.rng.IntN(len(f.slots))] }

// between returns a random duration in [least, most).
func (f *fleet) between(least, most time.Duration) time.Duration {
	return least + f.rng.N(most-least)
}

// freeze stops a process for a while, or cuts its network.
func (f *fleet) freeze(s *slot, how, back func() error, d time.Duration) {
	f.t.Helper()
	f.eventLog.NoteOf(s.p.Process, testutil.Frozen)
	require.NoError(f.t, how())
	f.sleep(d)
	require.NoError(f.t, back())
	f.eventLog.NoteOf(s.p.Process, testutil.Woken)
}

func (s *slot) stop() error { return s.p.Signal(syscall.SIGSTOP) }
func (s *slot) cont() error { return s.p.Signal(syscall.SIGCONT) }

// inject runs one fault, and waits until every partition under load delivers again.
func (f *fleet) inject(name string, do func()) {
	f.t.Helper()
	f.currentFault = name
	do()
	healed := testutil.Now()
	f.poll(50*time.Millisecond, "every partition to be read after: "+name, func() bool { return f.readSince(healed) })
	took := time.Duration(testutil.Now() - healed)
	f.recoveryTimes[name] = append(f.recoveryTimes[name], took)
	f.t.Logf("%s: read again after %v", name, took.Round(10*time.Millisecond))
	f.currentFault = ""
}

// readSince reports whether every partition under load has delivered a message since the given time.
func (f *fleet) readSince(at int64) bool {
	f.t.Helper()
	require.NoError(f.t, f.deliveryTail.update())
	for topic, n := range f.loadedPartitions {
		for p := range n {
			if f.deliveryTail.last[testutil.Place{Topic: topic, Partition: p}] < at {
				return false
			}
		}
	}
	return true
}

// report prints the recovery times.
func (f *fleet) report() {
	for _, name := range slices.Sorted(maps.Keys(f.recoveryTimes)) {
		figure(f.t, "%s: every partition read again: %s", name, summarize(f.recoveryTimes[name]))
	}
}

// vitals returns the recent peak resource use of the given workers, by client ID. The duration says how
// far back to look. The processes must have run for at least that long.
func (f *fleet) vitals(last time.Duration, of []*slot) map[string]workers.Vitals {
	f.t.Helper()
	all := map[string]workers.Vitals{}
	for _, s := range of {
		vs, err := workers.ReadVitals(f.dir, s.p.Process)
		require.NoError(f.t, err)
		var most workers.Vitals
		for _, v := range vs {
			if v.At > testutil.Now()-last.Nanoseconds() {
				most = workers.Vitals{Goroutines: max(most.Goroutines, v.Goroutines), Files: max(most.Files, v.Files), RSS: max(most.RSS, v.RSS)}
			}
		}
		require.NotZero(f.t, most.RSS, "the vitals of %s", s.p.Process)
		all[s.client] = most
	}
	return all
}

// deliveryTail follows the delivery logs of a directory as they grow.
type deliveryTail struct {
	dir  string
	read map[string]int64 // the bytes read so far, by file
	last map[testutil.Place]int64
}

func (s *deliveryTail) update() error {
	names, err := filepath.Glob(filepath.Join(s.dir, "*.handouts"))
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := s.follow(name); err != nil {
			return err
		}
	}
	return nil
}

func (s *deliveryTail) follow(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.Seek(s.read[name], io.SeekStart); err != nil {
		return err
	}
	in := bufio.NewReader(file)
	for {
		line, err := in.ReadBytes('\n')
		if err != nil {
			return nil // the next call reads the rest
		}
		s.read[name] += int64(len(line))
		fields := bytes.Fields(line) // h <before> <after> <topic> <partition> ...
		if len(fields) < 5 || string(fields[0]) != "h" {
			continue
		}
		after, err := strconv.ParseInt(string(fields[2]), 10, 64)
		if err != nil {
			return err
		}
		partition, err := strconv.ParseInt(string(fields[4]), 10, 32)
		if err != nil {
			return err
		}
		place := testutil.Place{Topic: string(fields[3]), Partition: int32(partition)}
		s.last[place] = max(s.last[place], after)
	}
}
