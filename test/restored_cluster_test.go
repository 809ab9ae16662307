package test

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// restoreEnv is a broker that can come back with other data, under the same address and cluster ID. Its
// worker emits each message of t to "out", or makes it a dead letter in "dead" if its key is "bad".
type restoreEnv struct {
	*testEnv
	dir     string
	worker  *runWorker
	dropped atomic.Int64 // batches with a reused producer ID

	mu        sync.Mutex
	producers map[int64]bool // the producer IDs of all writes to "out" and "dead"
	reused    map[int64]bool // those that another producer has got since
}

func newRestoreEnv(t *testing.T) *restoreEnv {
	e := &restoreEnv{producers: map[int64]bool{}, reused: map[int64]bool{}}
	e.start(t, t.TempDir())
	e.createTopics()
	options := marshal.RunOptions{DeadLetterTopic: "dead"}
	e.worker = e.runWorker("a", marshal.ConsumerOptions{}, options, emitOrReject, marshal.WithLease(marshal.LeaseTTL, 0))
	time.Sleep(5 * time.Second)
	return e
}

func emitOrReject(ctx context.Context, m *marshal.Message) error {
	if string(m.Key) == "bad" {
		return marshal.Permanent(errDeclined)
	}
	return forward(ctx, m)
}

func (e *restoreEnv) start(t *testing.T, dir string) {
	e.testEnv, e.dir = &testEnv{t, testenv.NewBroker(t, testutil.WithDataDir(dir), testutil.WithPorts(9092))}, dir
	k := e.Kfake()
	k.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		resp := e.dropDuplicate(r.(*kmsg.ProduceRequest))
		return resp, nil, resp != nil
	})
}

func (e *restoreEnv) createTopics() {
	for name, partitions := range map[string]int32{"t": 2, "out": 1, "dead": 1} {
		require.NoError(e.t, e.CreateTopic(name, partitions, nil))
	}
}

// dropDuplicate acknowledges a batch with a reused producer ID, as Kafka does if the other producer has
// written the same sequence numbers. It returns nil for a batch that is to be stored.
func (e *restoreEnv) dropDuplicate(req *kmsg.ProduceRequest) kmsg.Response {
	topic := req.Topics[0]
	if topic.Topic != "out" && topic.Topic != "dead" {
		return nil
	}
	var batch kmsg.RecordBatch
	assert.NoError(e.t, batch.ReadFrom(topic.Partitions[0].Records))
	e.mu.Lock()
	defer e.mu.Unlock()
	e.producers[batch.ProducerID] = true
	if !e.reused[batch.ProducerID] {
		return nil
	}
	e.dropped.Add(1)
	resp := req.ResponseKind().(*kmsg.ProduceResponse)
	resp.Topics = []kmsg.ProduceResponseTopic{{
		Topic: topic.Topic, Partitions: []kmsg.ProduceResponseTopicPartition{kmsg.NewProduceResponseTopicPartition()},
	}}
	return resp
}

// reuseProducerIDs gives all producer IDs so far to other producers.
func (e *restoreEnv) reuseProducerIDs() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.reused, e.producers = e.producers, map[int64]bool{}
}

func (e *restoreEnv) producerCount() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.producers)
}

// hideCoordination keeps the coordination topic unreadable for a while, so that the worker reads its input first.
func (e *restoreEnv) hideCoordination(d time.Duration) {
	fault := e.Fault(kfake.Fault{Keys: testutil.Reads, Topic: marshal.MarshalTopic, Err: kerr.OffsetNotAvailable, Count: -1})
	time.Sleep(d)
	fault.Remove()
}

// written returns the numbers of outputs and dead letters.
func (e *restoreEnv) written() [2]int64 {
	return [2]int64{testenv.EndOffset(e.t, e.Cluster, "out"), testenv.EndOffset(e.t, e.Cluster, "dead")}
}

// eachOutage runs a test for a quick and a slow return of the broker. stop stops the broker for that long.
func eachOutage(t *testing.T, test func(t *testing.T, e *restoreEnv, stop func())) {
	for _, c := range rounds.First(2, []struct {
		how    string
		outage time.Duration
	}{
		{"shutdown", 0}, {"power cut", 2 * marshal.LeaseTTL},
		{"shutdown", time.Second}, {"power cut", time.Second},
		{"shutdown", 2 * marshal.LeaseTTL}, {"power cut", 0},
	}) {
		simulateSubtest(t, fmt.Sprint(c.how, " for ", c.outage), func(t *testing.T) {
			e := newRestoreEnv(t)
			test(t, e, func() {
				if c.how == "power cut" {
					memnet.Of(t).HideCloses()
				}
				e.Close()
				time.Sleep(c.outage)
			})
		})
	}
}

func TestNoOutputIsDroppedAfterKafkaIsErasedOrRestored(t *testing.T) {
	for _, how := range []string{"erased", "restored"} {
		t.Run(how, func(t *testing.T) {
			eachOutage(t, func(t *testing.T, e *restoreEnv, stop func()) {
				data := t.TempDir()
				if how == "restored" {
					e.Close()
					require.NoError(t, os.CopyFS(data, os.DirFS(e.dir)))
					e.start(t, e.dir)
				}
				e.produceKeys(0, "good", "bad")
				e.WaitCommitted("t", 0, 2)
				time.Sleep(marshal.HeartbeatInterval)

				stop()
				e.reuseProducerIDs()
				e.start(t, data)
				defer e.worker.stop()
				if how == "erased" {
					e.createTopics()
				} else { // other groups make the log longer than it was, so that its end reveals nothing
					_, err := e.Produce(marshal.MarshalTopic, lease.ShardOf(testGroup), make([]testutil.Message, 100)...)
					require.NoError(t, err)
				}
				e.produceKeys(1, "good", "bad")
				e.hideCoordination(2 * time.Second)
				time.Sleep(2 * marshal.LeaseTTL)
				e.WaitCommitted("t", 1, 2)
				assert.Equal(t, [2]int64{1, 1}, e.written())
			})
		})
	}
}

// A broker may also store such a batch, and then drop one of the producer that now has the ID.
func TestBatchInDoubtIsNotRepeatedToAnErasedCluster(t *testing.T) {
	eachOutage(t, func(t *testing.T, e *restoreEnv, stop func()) {
		e.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.LoseAnswers})
		e.produceKeys(0, "good", "bad")
		eventually(t, "both writes", func() bool { return e.written() == [2]int64{1, 1} })

		stop()
		e.reuseProducerIDs()
		e.start(t, t.TempDir())
		defer e.worker.stop()
		e.createTopics()
		e.produceKeys(1, "good", "bad")
		e.hideCoordination(2 * time.Second)
		time.Sleep(2 * marshal.LeaseTTL)
		e.WaitCommitted("t", 1, 2)
		assert.Equal(t, [2]int64{1, 1}, e.written())
		assert.Zero(t, e.dropped.Load())
	})
}

// The responses to an output and a dead letter are lost, and the broker then restarts with all its data.
func TestOutageKeepsTheProducerIDsOfBatchesInDoubt(t *testing.T) {
	eachOutage(t, func(t *testing.T, e *restoreEnv, stop func()) {
		e.produceKeys(0, "good", "bad")
		e.WaitCommitted("t", 0, 2)
		before := e.producerCount()
		e.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.LoseAnswers})
		e.produceKeys(0, "good", "bad")
		eventually(t, "both writes", func() bool { return e.written() == [2]int64{2, 2} })

		stop()
		e.start(t, e.dir)
		defer e.worker.stop()
		e.hideCoordination(2 * time.Second)
		e.produceKeys(0, "good", "bad")
		e.WaitCommitted("t", 0, 6)
		assert.Equal(t, [2]int64{3, 3}, e.written())
		assert.Equal(t, before, e.producerCount())
	})
}

// A broker that has kept its connections cannot have been restored.
func TestOutputsGoOnWhileOnlyTheCoordinationTopicIsUnreadable(t *testing.T) {
	for name, outage := range map[string]func(*isolationEnv){
		"its leader is dead": func(e *isolationEnv) {
			e.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{1}, Do: testutil.Cut})
		},
		"it has no leader": func(e *isolationEnv) { e.leaderless(marshal.MarshalTopic, lease.ShardOf(testGroup)) },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			e := newIsolationEnv(t, "")
			e.moveLeader("out", 0, 2)
			w := e.runWorker("a", quickCommits, marshal.RunOptions{}, forward, marshal.WithLease(marshal.LeaseTTL, 0))
			w.awaitPosition(10)
			time.Sleep(time.Second)
			outage(e)
			for n := range int64(6) {
				time.Sleep(time.Second)
				e.produceKeys(0, "a")
				time.Sleep(50 * time.Millisecond)
				position, _ := w.Position("t", 0)
				assert.Equal(t, 11+n, position)
			}
			_ = w.m.Close(within(t, time.Millisecond)) // Terminate would wait 10 s for the coordination topic
		})
	}
}
