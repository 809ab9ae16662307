package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// These tests cover a commit by a client that does not join the group, after a worker has crashed. It is a
// reset only if no worker of the topic kept running.

// defaultLease undoes the short lease of testEnv.marshaler.
var defaultLease = marshal.WithLease(marshal.LeaseTTL, 0)

// commitsFirstTen starts a consumer that commits only the first ten messages of each partition.
func (b *testEnv) commitsFirstTen(m *marshal.Marshaler, topics ...string) *testenv.Collector {
	c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, topics...)
	return collectBut(b.t, c, func(msg *marshal.Message) bool { return msg.Offset >= 10 })
}

func TestRestartedWorkerIgnoresAnotherClientsCommitIfAPeerKeptRunning(t *testing.T) {
	// The first delay leaves no time for a heartbeat of the peer before it evicts the crashed worker.
	for _, delay := range rounds.First(1, []time.Duration{marshal.LeaseTTL - 100*time.Millisecond, 0, 5 * time.Second}) {
		simulateSubtest(t, fmt.Sprint("restart after ", delay), func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 100)
			peer, crashing := b.marshaler("a", defaultLease), b.marshaler("b", defaultLease)
			b.commitsFirstTen(peer, "t")
			b.commitsFirstTen(crashing, "t")
			waitForBalance(t, 4, peer, crashing)
			time.Sleep(5 * time.Second)
			b.Crash(crashing)
			defer b.Faults().Clear()
			for _, in := range peer.State().Instances {
				if in.Client == "b" {
					time.Sleep(time.Until(in.LastHeartbeat.Add(delay)))
				}
			}
			b.resetOffsets(map[int32]int64{0: 100, 1: 100, 2: 100, 3: 100})

			logger, logs := testenv.CaptureLogs(t)
			restarted := b.marshaler("b", defaultLease, marshal.WithSaramaConfig(b.Config("b again")), marshal.WithLogger(logger))
			c := b.consumer(restarted, marshal.ConsumerOptions{}, "t")
			read := collect(t, c)
			time.Sleep(2 * marshal.LeaseTTL)
			require.Len(t, ownedPartitions(c), 2)
			for _, p := range ownedPartitions(c) {
				assert.Equal(t, upTo(100)[10:], read.Offsets("t", p.Partition))
			}
			assert.Equal(t, 2, logs.Count("warning", "ignoring offset 100, which another client committed"))
		})
	}
}

func TestOffsetResetIsAdoptedIfNoWorkerOfItsTopicKeptRunning(t *testing.T) {
	// Each case sets up another member. It returns what to do before the crash and after the reset, or nil.
	for name, other := range rounds.Cases(t, map[string]func(b *testEnv, m *marshal.Marshaler) (beforeCrash, afterReset func()){
		"a member without a consumer": func(*testEnv, *marshal.Marshaler) (_, _ func()) { return nil, nil },
		"a worker of another topic that the crashed one also read": func(b *testEnv, m *marshal.Marshaler) (_, _ func()) {
			b.commitsFirstTen(m, "other")
			return nil, nil
		},
		"a second worker that crashes too": func(b *testEnv, m *marshal.Marshaler) (_, _ func()) {
			b.commitsFirstTen(m, "t")
			return func() { b.Crash(m) }, nil
		},
		"a member that starts its first consumer after the reset": func(b *testEnv, m *marshal.Marshaler) (_, _ func()) {
			return nil, func() { b.commitsFirstTen(m, "t") }
		},
		"a member that then writes a snapshot": func(b *testEnv, m *marshal.Marshaler) (_, _ func()) {
			return nil, func() {
				b.commitsFirstTen(m, "t")
				time.Sleep(100 * time.Millisecond) // for its subscription to be read
				b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}}))
				b.awaitRecord("snapshot by")
			}
		},
		"a member that stops its consumer for the reset": func(b *testEnv, m *marshal.Marshaler) (_, _ func()) {
			c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "t")
			return func() { c.Terminate(true) }, func() { b.commitsFirstTen(m, "t") }
		},
	}, "a member without a consumer", "a second worker that crashes too", "a member that then writes a snapshot") {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t", "other")
			b.ProduceNumbered("t", 4, 0, 100)
			beforeCrash, afterReset := other(b, b.marshaler("a", defaultLease))
			crashing := b.marshaler("b", defaultLease)
			b.commitsFirstTen(crashing, "t", "other")
			time.Sleep(5 * time.Second)
			if beforeCrash != nil {
				beforeCrash()
			}
			time.Sleep(3 * time.Second)
			b.Crash(crashing)
			defer b.Faults().Clear()
			b.resetOffsets(map[int32]int64{0: 50, 1: 50, 2: 50, 3: 50})
			if afterReset != nil {
				afterReset()
				time.Sleep(time.Second)
			}

			restarted := b.marshaler("b", defaultLease, marshal.WithSaramaConfig(b.Config("b again")))
			b.commitsFirstTen(restarted, "t", "other")
			time.Sleep(3 * marshal.LeaseTTL)
			for p := range int32(4) {
				assert.EqualValues(t, 50, partitionState(restarted, "t", p).Next, "partition %d", p)
			}
		})
	}
}
