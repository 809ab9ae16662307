//go:build unix

package pgtest

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// Partitions is the number of partitions of a fleet's topic.
const Partitions = 4

// Timestamps are those of different messages at one offset. Two are as close as Kafka's can be. The
// zero time is that of a message without a timestamp.
var Timestamps = []time.Time{time.UnixMilli(1_800_000_000_000), time.UnixMilli(1_800_000_000_001), {}}

// Main runs the tests, or calls worker if a Fleet started this process.
func Main(m *testing.M, worker func() error) {
	flag.Parse()
	if *faultDir == "" {
		m.Run()
	} else if err := worker(); err != nil {
		log.Fatal(err)
	}
}

// Fleet is an embedded Kafka broker and the worker processes that consume from it. A worker is the
// test binary itself, which must call Main and have the flags -id, -broker, -database and -lease.
type Fleet struct {
	t            *testing.T
	kafka        *testutil.Cluster
	group, topic string
	faultDir     string
	args         []string
	workers      []*exec.Cmd
	logs         []string // paths
	wantExits    []string
}

// StartFleet is NewFleet with one worker.
func StartFleet(t *testing.T, db *pgxpool.Pool, group, topic string, args ...string) *Fleet {
	f := NewFleet(t, db, group, topic, args...)
	f.StartWorker()
	return f
}

// NewFleet starts a broker with the topic and its dead-letter topic.
func NewFleet(t *testing.T, db *pgxpool.Pool, group, topic string, args ...string) *Fleet {
	f := &Fleet{t: t, group: group, topic: topic, faultDir: t.TempDir()}
	f.kafka = testutil.NewCluster(t, testutil.WithTopic(topic, Partitions), testutil.WithTopic(topic+".dlq", 1))
	f.args = append(args, "-faults", f.faultDir, "-broker", f.kafka.Addrs()[0], "-database", db.Config().ConnString(), "-lease", "2s")
	return f
}

// Brokers returns the broker's address.
func (f *Fleet) Brokers() []string { return f.kafka.Addrs() }

// StartWorker adds a worker.
func (f *Fleet) StartWorker() {
	self, err := os.Executable()
	require.NoError(f.t, err)
	ctx, cancel := context.WithTimeout(f.t.Context(), 3*Timeout)
	f.t.Cleanup(cancel)
	name := fmt.Sprint("worker-", len(f.workers))
	cmd := exec.CommandContext(ctx, self, append([]string{"-id", name}, f.args...)...)
	f.logs = append(f.logs, startProcess(f.t, name, cmd, syscall.SIGKILL))
	f.workers = append(f.workers, cmd)
}

// Produce appends messages to a partition of the topic.
func (f *Fleet) Produce(partition int32, messages ...testutil.Message) {
	_, err := f.kafka.Produce(f.topic, partition, messages...)
	require.NoError(f.t, err)
}

// Survive adds a worker, arms the fault and calls produce, whose messages must trigger it. It waits
// until the other workers have finished those messages, and then resumes the worker if it is frozen.
func (f *Fleet) Survive(fault Fault, produce func()) {
	f.t.Helper()
	f.StartWorker()
	armed := filepath.Join(f.faultDir, fault.Name)
	require.NoError(f.t, os.WriteFile(armed, nil, 0o600))
	produce()
	f.AwaitCommits()
	require.NoFileExists(f.t, armed)
	if fault.Signal == syscall.SIGKILL {
		f.wantExits = append(f.wantExits, "signal: killed")
	}
	f.signalAll(syscall.SIGCONT)
}

// AwaitCommits waits until the group has committed every message.
func (f *Fleet) AwaitCommits() {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		for p := range int32(Partitions) {
			_, end, err := f.kafka.Offsets(f.topic, p)
			require.NoError(t, err)
			committed, _, err := f.kafka.Committed(f.group, f.topic, p)
			require.NoError(t, err)
			assert.Equal(t, end, max(committed, 0), "partition %d", p)
		}
	}, Timeout, Tick)
}

// AwaitLateResult waits until a worker that was frozen before a statement (see StatementFault) has
// resumed, and the server has responded with this command tag.
func (f *Fleet) AwaitLateResult(tag string) {
	f.t.Helper()
	require.Eventually(f.t, func() bool {
		return slices.ContainsFunc(f.logs, func(path string) bool {
			text, err := os.ReadFile(path)
			return err == nil && strings.Contains(string(text), lateResult+tag+"\n")
		})
	}, Timeout, Tick, "no resumed worker got the result %q", tag)
}

// Stop sends SIGTERM, and checks that every worker exits cleanly unless a fault killed it.
func (f *Fleet) Stop() {
	f.t.Helper()
	f.signalAll(syscall.SIGTERM)
	var exits []string
	for _, w := range f.workers {
		if err := w.Wait(); err != nil {
			exits = append(exits, err.Error())
		}
	}
	assert.Equal(f.t, f.wantExits, exits)
}

func (f *Fleet) signalAll(sig syscall.Signal) {
	for _, w := range f.workers {
		_ = w.Process.Signal(sig) // it may have been killed
	}
}

// DeadLetters returns the sorted values of the dead letters. It returns each value once, because a
// crash can repeat a dead letter.
func (f *Fleet) DeadLetters() []string {
	_, end, err := f.kafka.Offsets(f.topic+".dlq", 0)
	require.NoError(f.t, err)
	consumer, err := sarama.NewConsumer(f.kafka.Addrs(), f.kafka.Config("test"))
	require.NoError(f.t, err)
	defer consumer.Close()
	letters, err := consumer.ConsumePartition(f.topic+".dlq", 0, 0)
	require.NoError(f.t, err)
	defer letters.Close()
	var values []string
	for range end {
		select {
		case m := <-letters.Messages():
			values = append(values, string(m.Value))
		case <-time.After(Timeout):
			require.FailNow(f.t, "timed out reading the dead letters")
		}
	}
	slices.Sort(values)
	return slices.Compact(values)
}
