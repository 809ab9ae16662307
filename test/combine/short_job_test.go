package combine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// shortJob is a group that runs briefly every half hour. Its handler never finishes key k0.
type shortJob struct {
	*fixture
	shard    int32
	handled  atomic.Int64
	runStart int64 // the end offset of the group's shard before the latest run
}

func withShortJob(t *testing.T, partitions int32, f func(*testing.T, *shortJob)) {
	withFixture(t, partitions, func(t *testing.T, s *fixture) { f(t, &shortJob{fixture: s, shard: lease.ShardOf("g")}) })
}

func (j *shortJob) handle(_ context.Context, _ *process, batch []*marshal.Message) error {
	if string(batch[0].Key) == "k0" {
		return marshal.Postpone(time.Hour)
	}
	j.handled.Add(1)
	return batch[0].Emit(marshal.Output{Topic: "out"})
}

// run starts workers together, and ends each one after d.
func (j *shortJob) run(d time.Duration, end func(*process), ids ...string) {
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() {
			p := j.start(id, j.handle)
			time.Sleep(d)
			end(p)
		})
	}
	wg.Wait()
}

// waitForNextRun waits for half an hour. It then deletes all coordination records but those of the
// latest run, as retention would.
func (j *shortJob) waitForNextRun() {
	time.Sleep(30 * time.Minute)
	j.trim()
}

// trim deletes the records that were in the group's shard at the previous call of trim.
func (j *shortJob) trim() {
	must(j.t, j.k.DeleteRecords(marshal.MarshalTopic, j.shard, j.runStart))
	var err error
	_, j.runStart, err = j.k.Offsets(marshal.MarshalTopic, j.shard)
	must(j.t, err)
}

// records returns the coordination records that retention has left. The group must be alone in its shard.
func (j *shortJob) records() (records []lease.Record) {
	first, _, err := j.k.Offsets(marshal.MarshalTopic, j.shard)
	must(j.t, err)
	for i, value := range testenv.GroupRecords(j.t, j.k, "g") {
		records = append(records, testenv.Decode(value))
		records[i].Offset = first + int64(i)
	}
	return records
}

// base returns the state from which a new reader of the coordination topic starts.
func (j *shortJob) base() *history.Log {
	records := j.records()
	scan := history.NewScan(lease.TopicID{}, records[0].Offset)
	for i := range records {
		scan.Add(&records[i], nil)
	}
	base, found := scan.Base()
	require.True(j.t, found, "retention has left no snapshot or other base to start from")
	return history.NewLog(base)
}

// fillSnapshots records finished ranges for a topic that no worker reads. A snapshot in the format of
// earlier releases has limited room for ranges. Six such partitions fill it, so that the ranges of the
// topic "t" do not fit.
func (j *shortJob) fillSnapshots(partitions int32) {
	var seq uint64
	write := func(rec lease.Record) int64 {
		seq++
		rec.Instance, rec.Seq = lease.InstanceID{1}, seq
		offset, err := j.k.Produce(marshal.MarshalTopic, j.shard, testutil.Message{Key: []byte("g"), Value: wire.AppendRecord(nil, &rec)})
		must(j.t, err)
		return offset
	}
	write(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "filler", MaxVersion: extension.Level}})
	epoch := write(lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{{Topic: "a", Partition: lease.WholeTopic}}}})
	for p := range partitions {
		write(lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: "a", TopicID: lease.TopicID{1}, Partitions: []int32{p}, Epochs: []int64{epoch}, Next: []int64{0},
			Finished: []string{strings.Repeat("r", 32<<10-33)},
		}}}})
	}
	write(lease.Record{Kind: lease.KindLeave})
}

// join adds a member that reads nothing.
func (j *shortJob) join() *marshal.Marshaler {
	m, err := joinGroup(&link{k: j.k}, "idle", "idle", j.fixture)
	must(j.t, err)
	return m
}

func TestAShortLivedGroupKeepsItsFinishedRangesDespiteRetention(t *testing.T) {
	stop := (*process).stop
	park := func(p *process) {
		p.allowedErr = marshal.ErrTerminated
		p.c.Terminate(false)
		p.stop()
	}
	for name, c := range rounds.Cases(t, map[string]struct {
		length     time.Duration
		end        func(*process)
		workers    int
		freshIDs   bool
		createTime bool
		filled     int32
		options    marshal.ConsumerOptions
	}{
		"a second":              {length: time.Second, end: stop, workers: 1},
		"closed at once":        {end: stop, workers: 1, filled: 30},
		"crashes":               {length: 200 * ms, end: crash, workers: 2, freshIDs: true, filled: 7},
		"crashes and reclaims":  {length: 1200 * ms, end: crash, workers: 1, filled: 7, options: marshal.ConsumerOptions{FastReclaim: true}},
		"parked":                {length: time.Second, end: park, workers: 1, filled: 7},
		"ExactlyOnce":           {length: time.Second, end: stop, workers: 3, options: marshal.ConsumerOptions{ExactlyOnce: true}},
		"without LogAppendTime": {length: time.Second, end: stop, workers: 1, createTime: true},
	}, "closed at once", "crashes") {
		t.Run(name, func(t *testing.T) {
			withShortJob(t, 3, func(t *testing.T, j *shortJob) {
				if c.createTime {
					must(t, j.k.CreateTopic(marshal.MarshalTopic, 32, map[string]string{"cleanup.policy": "delete"}))
				}
				j.co = c.options
				for p := range int32(3) {
					j.put(p, 11, distinctKey)
				}
				j.run(time.Second, stop, "w0")
				j.fillSnapshots(c.filled)
				for run := range 3 {
					j.waitForNextRun()
					ids := make([]string, c.workers)
					for i := range ids {
						if ids[i] = fmt.Sprint("w", i); c.freshIDs {
							ids[i] += fmt.Sprint("-", run)
						}
					}
					j.run(c.length, c.end, ids...)
				}
				j.waitForNextRun()
				state := j.base().Extension()
				for p := range c.filled {
					assert.NotEmpty(t, state.RecordedRanges(lease.Key{Topic: "a", Partition: p}), "a/%d", p)
				}
				for p := range int32(3) {
					j.put(p, 2, distinctKey)
				}
				j.run(15*time.Second, stop, "w0")
				assert.EqualValues(t, 33, j.handled.Load())
			})
		})
	}
}

func TestAShortLivedGroupKeepsItsCrashHistoryDespiteRetention(t *testing.T) {
	withShortJob(t, 1, func(t *testing.T, j *shortJob) {
		j.put(0, 2, distinctKey)
		j.run(2*time.Second, crash, "a")
		evictor := j.join()
		time.Sleep(11 * time.Second)
		evictor.Terminate()
		for range 3 {
			j.waitForNextRun()
			j.join().Terminate()
		}
		crashes, _ := j.base().Extension().Crashes(lease.Key{Topic: "t"})
		assert.Equal(t, 1, crashes.Count)
	})
}

// Until a group has a snapshot, readers start from the beginning of its shard. Those records may be
// about to expire, so a new group needs a starting point of its own.
func TestANewGroupSurvivesTheExpiryOfOlderRecordsInItsShard(t *testing.T) {
	withShortJob(t, 1, func(t *testing.T, j *shortJob) {
		must(t, j.k.CreateTopic(marshal.MarshalTopic, 32, map[string]string{"cleanup.policy": "delete"}))
		_, err := j.k.Produce(marshal.MarshalTopic, j.shard, testutil.Message{Key: []byte("other"), Value: testenv.ForeignHeartbeat()})
		must(t, err)
		j.trim()
		j.join().Terminate()
		j.trim()
		j.base()
	})
}

func TestWorkersThatStartTogetherWriteOneSnapshot(t *testing.T) {
	withShortJob(t, 1, func(t *testing.T, j *shortJob) {
		j.join().Terminate()
		j.waitForNextRun()
		j.run(100*ms, (*process).stop, strings.Split("abcdefgh", "")...)
		assert.Len(t, slices.DeleteFunc(j.records(), func(r lease.Record) bool { return r.Kind != lease.KindSnapshot }), 1)
	})
}

// dropChunks leaves the Produce requests that carry a snapshot's chunks unanswered, until restore is called.
func (j *shortJob) dropChunks() (restore func()) {
	var restored atomic.Bool
	j.k.Kfake().ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		j.k.Kfake().KeepControl()
		var batch kmsg.RecordBatch
		var first kmsg.Record
		readable := batch.ReadFrom(r.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records) == nil && first.ReadFrom(batch.Records) == nil
		return nil, nil, readable && !restored.Load() && testenv.Decode(first.Value).Kind == lease.KindSnapshot
	})
	return func() { restored.Store(true) }
}

func TestSnapshotOfACrashedMemberIsWrittenByTheNextMember(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Minute} {
		withShortJob(t, 1, func(t *testing.T, j *shortJob) {
			j.join().Terminate()
			j.fillSnapshots(7)
			j.waitForNextRun()
			restore := j.dropChunks()
			j.run(100*ms, (*process).kill, "a")
			time.Sleep(pause)
			restore()
			j.join().Terminate()
			j.trim()
			assert.NotEmpty(t, j.base().Extension().RecordedRanges(lease.Key{Topic: "a", Partition: 6}))
		})
	}
}

func TestCloseReturnsNoErrorIfWritingASnapshotTimesOut(t *testing.T) {
	for timeout, want := range map[time.Duration]time.Duration{time.Second: 900 * ms, time.Hour: 5 * time.Second} {
		withShortJob(t, 1, func(t *testing.T, j *shortJob) {
			j.join().Terminate()
			j.waitForNextRun()
			j.dropChunks()
			m := j.join()
			began := time.Now()
			assert.NoError(t, m.Close(testenv.Within(t, timeout)))
			assert.InDelta(t, want, time.Since(began), float64(50*ms))
			assert.True(t, j.logged("cannot write a snapshot"))
		})
	}
}
