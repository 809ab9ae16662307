package test

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

var startRecords = flag.Int("start-records", 60_000, "the records in an old shard; a week of 10 busy workers has 6,000,000")

// maxIndexedStartBytes is the most bytes that a starting worker may download from a quiet shard
// (partition) of the coordination topic, if an index record there says where each group's records are.
const maxIndexedStartBytes = 3_000_000

// oldShard is the test group's partition of the coordination topic. The group shares it with
// neighbours: generated workers of other groups, which write no index.
type oldShard struct {
	*testEnv
	neighbours *testenv.Neighbours
	shard      int32
	others     []string // unused names of groups in the shard
}

func newOldShard(t *testing.T, options ...testutil.Option) *oldShard {
	s := &oldShard{testEnv: newEnvWith(t, append(options, testutil.WithTopic("t", 4))...), shard: lease.ShardOf(testGroup)}
	s.SkipAudit = "the shard is too long"
	s.others = testenv.GroupsInShard(s.shard, "service", 4)
	s.neighbours = s.NewNeighbours(10, testenv.GroupsInShard(s.shard, "neighbour", 2)...)
	s.MarkAppendTime(s.shard)
	return s
}

// age lets three days pass, and returns the number of bytes that other groups wrote to the shard in that time.
func (s *oldShard) age() float64 {
	before := s.ShardBytes(s.shard)
	s.neighbours.Age(72*time.Hour, *startRecords)
	return float64(s.ShardBytes(s.shard) - before)
}

// slowLink returns a link over which reading the shard takes 100 s.
func (s *oldShard) slowLink() *testenv.Link {
	return s.NewLink(s.ShardBytes(s.shard)/100, 2*time.Millisecond)
}

func (s *oldShard) fastLink() *testenv.Link { return s.NewLink(testenv.Gigabit, 2*time.Millisecond) }

func (s *oldShard) connect(link *testenv.Link, options ...marshal.Option) *marshal.KafkaCluster {
	options = append([]marshal.Option{marshal.WithSaramaConfig(link.Config("worker")), marshal.WithLogger(testutil.Logger(s.t))}, options...)
	c, err := marshal.Dial("worker", s.Addrs(), options...)
	require.NoError(s.t, err)
	s.t.Cleanup(c.Terminate)
	return c
}

// startedWorker is a worker, with the bytes that it downloaded and the time that it took to start.
type startedWorker struct {
	*marshal.Marshaler
	stop  func()
	bytes float64
	took  time.Duration
}

func (s *oldShard) start(link *testenv.Link, group string, options ...marshal.Option) startedWorker {
	s.t.Helper()
	began, c := time.Now(), s.connect(link, options...)
	m, err := c.NewMarshaler("worker", group)
	require.NoError(s.t, err)
	w := startedWorker{m, c.Terminate, float64(link.Downloaded()), time.Since(began)}
	s.t.Logf("%s started in %v, and read %.1f of %.1f MB", group, w.took, w.bytes/1e6, float64(s.ShardBytes(s.shard))/1e6)
	return w
}

// index starts and stops a worker of another group. That worker writes an index of the shard.
func (s *oldShard) index() { s.start(s.fastLink(), s.others[0]).stop() }

// runAndPause runs the test group, which commits offsets to Kafka, and stops it with a group pause in effect.
func (s *oldShard) runAndPause() {
	s.ProduceNumbered("t", 4, 0, 1)
	w := s.start(s.fastLink(), testGroup)
	k := collect(s.t, s.consumer(w.Marshaler, marshal.ConsumerOptions{}, "t"))
	eventually(s.t, "the messages", func() bool { return k.Count() == 4 })
	k.Stop()
	_, err := w.Admin().Pause(within(s.t, patience), testGroup, "t", 0, marshal.ControlOptions{})
	require.NoError(s.t, err)
	w.stop()
}

func TestANewGroupReadsAnOldShardOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newOldShard(t)
		size := s.age()
		logger, logs := testenv.CaptureLogs(t)
		link := s.slowLink()
		c := s.connect(link, marshal.WithLogger(logger))
		var joins sync.WaitGroup
		for _, client := range []string{"a", "b"} { // Only one of the two workers searches the shard for the group's history. The other waits for the result.
			joins.Go(func() {
				_, err := c.NewMarshaler(client, testGroup)
				assert.NoError(t, err)
			})
		}
		joins.Wait()
		t.Logf("read %.1f of %.1f MB", float64(link.Downloaded())/1e6, size/1e6)
		assert.Less(t, float64(link.Downloaded()), 1.2*size)
		assert.InDelta(t, 8, logs.Count("info", "searching the coordination topic"), 4)
	})
}

func TestStartupSearchOfALongShardAvoidsRereadingRecords(t *testing.T) {
	for name, test := range rounds.Cases(t, map[string]func(*testing.T){
		"the user's limit":  searchStopsAtDeadlineAndNextSearchReadsLess,
		"retention":         retentionDoesNotRestartASearch,
		"a stopped group":   stoppedGroupReadsLaterRecordsOnce,
		"busy neighbours":   joinOnBusyShardReadsOnlyBackToItsSnapshot,
		"large checkpoints": aJoinReadsLargeCheckpointsAtMostTwice,
	}, "the user's limit") {
		simulateSubtest(t, name, test)
	}
}

func searchStopsAtDeadlineAndNextSearchReadsLess(t *testing.T) {
	s := newOldShard(t)
	size := s.age()
	c := s.connect(s.slowLink())
	_, err := c.NewMarshalerContext(within(t, 75*time.Second), "worker", testGroup)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.ErrorContains(t, err, "searching the coordination topic")
	assert.ErrorContains(t, err, "WithTopic")
	c.Terminate()
	assert.Less(t, s.start(s.fastLink(), testGroup).bytes, 0.8*size)
}

func retentionDoesNotRestartASearch(t *testing.T) {
	s := newOldShard(t)
	size := s.age()
	time.AfterFunc(50*time.Second, func() { assert.NoError(t, s.DeleteRecords(testenv.Topic, s.shard, int64(*startRecords/4))) })
	w := s.start(s.slowLink(), testGroup)
	assert.Less(t, w.bytes, 1.2*0.75*size)
	assert.Less(t, w.took, 90*time.Second)
	next := s.start(s.fastLink(), s.others[0])
	assert.Less(t, next.bytes, float64(maxIndexedStartBytes))
	assert.Less(t, next.took, time.Second)
}

func stoppedGroupReadsLaterRecordsOnce(t *testing.T) {
	s := newOldShard(t)
	s.neighbours.Age(72*time.Hour, *startRecords/2)
	s.runAndPause()
	since := s.age()
	w := s.start(s.fastLink(), testGroup)
	assert.Less(t, w.bytes, 1.2*since)
	assert.Len(t, w.State().Pauses, 1)
}

func joinOnBusyShardReadsOnlyBackToItsSnapshot(t *testing.T) {
	s := newOldShard(t)
	s.start(s.fastLink(), testGroup)
	records := max(130_000, min(*startRecords, 2_490_000)) // A snapshot is due after every 100,000 records.
	s.neighbours.Age(time.Duration(records/2000)*time.Second, records)
	assert.Less(t, s.start(s.fastLink(), testGroup).bytes, 20e6)
}

func TestStartupOnAnIndexedShardDownloadsLittle(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newOldShard(t)
		s.runAndPause()
		s.age()
		for range 3 { // Each restart of another group's worker extends the shard's index of groups.
			s.index()
			s.neighbours.Age(11*time.Minute, 1000)
		}
		var starts sync.WaitGroup
		for i := range 12 {
			starts.Go(func() {
				time.Sleep(time.Duration(i) * 3 * time.Millisecond)
				group := []string{testGroup, s.others[1]}[i%2]
				began, link := time.Now(), s.fastLink()
				m, err := s.connect(link).NewMarshaler(fmt.Sprint("worker-", i), group)
				if assert.NoError(t, err) {
					t.Logf("%s started in %v, and read %.1f MB", group, time.Since(began), float64(link.Downloaded())/1e6)
					assert.Less(t, time.Since(began), time.Second)
					assert.Less(t, link.Downloaded(), int64(maxIndexedStartBytes))
					assert.Equal(t, group == testGroup, len(m.State().Pauses) == 1)
					eventually(t, "the other members", func() bool { return memberCount(m) == 6 })
				}
			})
		}
		starts.Wait()
	})
}

func TestWorkerStartsAtOnceOnAnIdleTruncatedShardWithoutASnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newOldShard(t)
		owner := s.NewFakeMember(1)
		owner.Join("owner")
		require.NoError(t, s.DeleteRecords(testenv.Topic, s.shard, owner.Heartbeat()))
		time.Sleep(time.Hour)
		assert.Less(t, s.start(s.fastLink(), testGroup).took, time.Second)
	})
}

func aJoinReadsLargeCheckpointsAtMostTwice(t *testing.T) {
	s := newOldShard(t)
	owner, key := s.NewFakeMember(1), lease.Key{Topic: "t"}
	owner.Join("owner")
	epoch := owner.Claim(key)
	for next := range int64(100) {
		owner.Write(lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: "t", Partitions: []int32{0}, Epochs: []int64{epoch}, Next: []int64{next}, Finished: []string{string(make([]byte, 240<<10))},
		}}}})
		s.neighbours.Age(time.Second, 100)
	}
	w := s.start(s.fastLink(), testGroup)
	assert.Less(t, w.bytes, 1.7*float64(s.ShardBytes(s.shard)), "16 MiB stay in memory")
	assert.EqualValues(t, 99, partitionState(w.Marshaler, "t", 0).Next)
}

func TestAnObserverReadsAnOldShardOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newOldShard(t)
		s.runAndPause()
		size := s.age()
		s.neighbours.Run(10)
		observe := func(link *testenv.Link) float64 {
			c := s.connect(link, marshal.WithAllGroups())
			defer c.Terminate()
			states := c.State()
			require.GreaterOrEqual(t, len(states), 3)
			assert.Len(t, states[0].Pauses, 1, "the stopped group")
			require.Len(t, states[1].Instances, 5)
			assert.False(t, states[1].Instances[0].Overdue)
			t.Logf("read %.1f of %.1f MB", float64(link.Downloaded())/1e6, size/1e6)
			return float64(link.Downloaded())
		}
		assert.Less(t, observe(s.slowLink()), 1.2*size)
		s.index()
		assert.Less(t, observe(s.fastLink()), float64(maxIndexedStartBytes))
	})
}
