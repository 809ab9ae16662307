// Package examples tests the example programs as real processes against the embedded broker.
package examples

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

const timeout, tick = time.Minute, 50 * time.Millisecond

type process struct {
	t       *testing.T
	cmd     *exec.Cmd
	logFile string
}

func start(t *testing.T, binary string, args ...string) *process {
	log, err := os.Create(filepath.Join(t.TempDir(), "output"))
	require.NoError(t, err)
	defer log.Close()
	cmd := exec.CommandContext(t.Context(), binary, args...)
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	return &process{t, cmd, log.Name()}
}

func (p *process) output() string {
	text, err := os.ReadFile(p.logFile)
	assert.NoError(p.t, err)
	return string(text)
}

// await waits until the output matches pattern and returns the submatches.
func (p *process) await(pattern string) []string {
	p.t.Helper()
	re := regexp.MustCompile(pattern)
	require.EventuallyWithT(p.t, func(t *assert.CollectT) { assert.Regexp(t, re, p.output()) }, timeout, tick)
	return re.FindStringSubmatch(p.output())
}

// stop sends SIGTERM and expects a clean exit.
func (p *process) stop() {
	p.t.Helper()
	require.NoError(p.t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(p.t, p.cmd.Wait(), p.output())
}

func newBroker(t *testing.T) *testutil.Cluster {
	return testutil.NewCluster(t, testutil.WithTopic("orders", 2), testutil.WithTopic("orders.dlq", 1))
}

func produce(t *testing.T, broker *testutil.Cluster, value string, partitions ...int32) {
	for _, partition := range partitions {
		_, err := broker.Produce("orders", partition, testutil.Text(value))
		assert.NoError(t, err)
	}
}

func assertNoLag(t *testing.T, broker *testutil.Cluster) {
	t.Helper()
	for partition := range int32(2) {
		_, end, err := broker.Offsets("orders", partition)
		require.NoError(t, err)
		committed, _, err := broker.Committed("billing", "orders", partition)
		require.NoError(t, err)
		assert.Equal(t, end, committed, "partition %d", partition)
	}
}

func TestReadmeQuotesTheWorkerExampleExactly(t *testing.T) {
	readme, err := os.ReadFile("../README.md")
	require.NoError(t, err)
	source, err := os.ReadFile("worker/main.go")
	require.NoError(t, err)
	_, program, _ := strings.Cut(string(source), "\n") // without the doc comment
	assert.Contains(t, string(readme), "```go\n"+program+"```")
}

func TestWorkersShareThePartitions(t *testing.T) {
	t.Parallel()
	worker, broker := build(t, "worker"), newBroker(t)
	a := start(t, worker, "-id", "a", "-broker", broker.Addrs()[0])
	produce(t, broker, "order", 0, 1)
	a.await(": order")

	b := start(t, worker, "-id", "b", "-broker", broker.Addrs()[0])
	produced := 2
	require.Eventually(t, func() bool {
		produce(t, broker, "order", 0, 1)
		produced += 2
		return strings.Contains(b.output(), ": order")
	}, timeout, tick)
	produce(t, broker, "shared", 0, 1)
	const shared = `partition (\d) offset \d+: shared`
	assert.NotEqual(t, a.await(shared)[1], b.await(shared)[1])

	a.stop()
	produce(t, broker, "alone", 0, 1)
	b.await(`(?s): alone.*: alone`)
	b.stop()
	assert.Equal(t, produced, strings.Count(a.output()+b.output(), ": order\n"))
	assertNoLag(t, broker)
}

func TestAChannelWorkerHandsOverOnSIGTERM(t *testing.T) {
	t.Parallel()
	binary, broker := build(t, "channel"), newBroker(t)
	var want []string
	var traffic sync.WaitGroup
	busy, stopTraffic := context.WithCancel(t.Context())
	defer traffic.Wait()
	defer stopTraffic()
	traffic.Go(func() {
		for offset, pace := 0, time.Tick(5*time.Millisecond); busy.Err() == nil; offset++ {
			produce(t, broker, "order", 0, 1)
			want = append(want, fmt.Sprintf("partition 0 offset %d: order", offset), fmt.Sprintf("partition 1 offset %d: order", offset))
			<-pace
		}
	})
	a := start(t, binary, "-id", "a", "-broker", broker.Addrs()[0], "-state-interval", "100ms")
	a.await(": order")
	b := start(t, binary, "-id", "b", "-broker", broker.Addrs()[0])
	b.await(": order")
	a.await(`orders/\d next \d+: b `)

	a.stop()
	b.await("partition 0 offset")
	b.await("partition 1 offset")
	stopTraffic()
	traffic.Wait()
	produce(t, broker, "last", 0, 1)
	b.await(`(?s): last.*: last`)
	b.stop()
	got := regexp.MustCompile(`partition \d offset \d+: order`).FindAllString(a.output()+b.output(), -1)
	assert.Equal(t, slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(got)))
	assertNoLag(t, broker)
	handovers := 0
	for _, value := range testenv.GroupRecords(t, broker, "billing") {
		if record := testenv.Decode(value); record.Kind == lease.KindRelease && record.Release.Successor != (lease.InstanceID{}) {
			handovers++
		}
	}
	assert.Equal(t, 2, handovers, "one when b joins, and one when a stops")
}

// firstMessage is a sarama handler that marks one message of partition 0 and ends the session.
type firstMessage struct{ value string }

func (*firstMessage) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*firstMessage) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h *firstMessage) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	if claim.Partition() != 0 {
		<-s.Context().Done()
	} else if msg, ok := <-claim.Messages(); ok {
		h.value = string(msg.Value)
		s.MarkMessage(msg, "")
	}
	return nil
}

func consumeWithSarama(t *testing.T, broker *testutil.Cluster) string {
	config := broker.Config("old-worker")
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.MaxWaitTime = 100 * time.Millisecond // the session ends only after its last fetch
	group, err := sarama.NewConsumerGroup(broker.Addrs(), "billing", config)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	var handler firstMessage
	assert.NoError(t, group.Consume(ctx, []string{"orders"}, &handler))
	require.NoError(t, group.Close())
	return handler.value
}

func TestMigrationFromSaramaAndRollbackKeepCommittedOffsets(t *testing.T) {
	t.Parallel()
	broker := newBroker(t)
	produce(t, broker, "old", 0, 1)
	require.Equal(t, "old", consumeWithSarama(t, broker)) // partition 1 stays uncommitted
	binary := build(t, "migration")
	args := []string{"-id", "a", "-broker", broker.Addrs()[0], "-cutover", time.Now().Format(time.RFC3339Nano)}
	produce(t, broker, "switching", 0, 1)

	worker := start(t, binary, args...)
	worker.await(`(?s): switching.*: switching`)
	worker.stop()
	assert.NotContains(t, worker.output(), ": old\n")
	assertNoLag(t, broker)

	produce(t, broker, "rollback", 0)
	require.Equal(t, "rollback", consumeWithSarama(t, broker))

	produce(t, broker, "second attempt", 0)
	worker = start(t, binary, args...)
	worker.await(": second attempt")
	worker.stop()
	assert.NotContains(t, worker.output(), ": rollback\n")
	assertNoLag(t, broker)
}
