package test

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// strayChecksSince returns how many times a consumer that started after began can have checked Kafka's
// offsets for commits by other clients. Each check commits the offsets that are due or that differ,
// regardless of CommitInterval.
func strayChecksSince(began time.Time) int { return int(time.Since(began) / (5 * time.Second)) }

// groupConsumer joins Kafka's own consumer group with the test's group ID, and commits up to an offset.
func (b *testEnv) groupConsumer(topic string, upTo int64) *kgo.Client {
	b.t.Helper()
	client := b.Kgo(kgo.ClientID("console"), kgo.ConsumerGroup(testGroup),
		kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(), kgo.FetchMaxWait(50*time.Millisecond))
	b.t.Cleanup(client.Close)
	b.groupReads(client, upTo)
	return client
}

// groupReads makes a client of Kafka's own consumer group read and commit up to an offset.
func (b *testEnv) groupReads(client *kgo.Client, upTo int64) {
	b.t.Helper()
	for ctx := within(b.t, patience); ; {
		fetches := client.PollRecords(ctx, 1)
		require.NoError(b.t, fetches.Err())
		if records := fetches.Records(); len(records) > 0 && records[0].Offset == upTo-1 {
			require.NoError(b.t, client.CommitRecords(ctx, records...))
			return
		}
	}
}

// commitOffset commits an offset as an administrator's tool does.
func (b *testEnv) commitOffset(offset kafka.Committed) {
	b.t.Helper()
	client, err := kafka.Dial(within(b.t, patience), "admin", b.Addrs(), b.Config("admin"))
	require.NoError(b.t, err)
	defer client.Close()
	commits := []kafka.Committed{offset}
	require.NoError(b.t, client.CommitOffsets(within(b.t, patience), testGroup, commits))
	require.NoError(b.t, commits[0].Err)
}

// workerAt starts a worker that commits t/0 up to an offset and is then idle.
func (b *testEnv) workerAt(offset int64, options ...marshal.Option) (*marshal.Marshaler, *marshal.Consumer) {
	b.t.Helper()
	m := b.marshaler("first", options...)
	c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: time.Minute, RestartGrace: time.Millisecond}, "t")
	for range offset {
		msg, err := c.FetchMessage(within(b.t, patience))
		require.NoError(b.t, err)
		require.NoError(b.t, msg.Commit())
	}
	for range 3 { // a new owner repeats its first commit twice
		require.NoError(b.t, c.Flush(within(b.t, patience)))
	}
	return m, c
}

// requireStartAt starts a new worker, and requires it to start t/0 at offset. Unless warning is empty,
// the worker must also log a warning that contains it.
func (b *testEnv) requireStartAt(offset int64, warning string) {
	b.t.Helper()
	log, seen := testenv.CaptureLogs(b.t)
	msg, err := b.consumer(b.marshaler("next", marshal.WithLogger(log)), marshal.ConsumerOptions{}, "t").FetchMessage(within(b.t, patience))
	require.NoError(b.t, err)
	require.Equal(b.t, offset, msg.Offset)
	require.NoError(b.t, msg.Commit())
	eventually(b.t, warning, func() bool { return warning == "" || seen.Has("warning", warning) })
}

// awaitRecord waits until the coordination topic has a record whose description contains text.
func (b *testEnv) awaitRecord(text string) {
	b.t.Helper()
	cluster, err := marshal.Dial("log", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	defer cluster.Terminate()
	require.Eventually(b.t, func() bool {
		for record := range cluster.Log(b.t.Context(), testGroup) {
			if strings.Contains(record.Text, text) {
				return true
			}
		}
		return false
	}, patience, 100*time.Millisecond, text)
}

// A stray consumer is a client of Kafka's own consumer group that uses the same group ID as the workers.
func TestStrayConsumerDoesNotChangeTheStartOffset(t *testing.T) {
	const ignoring = "ignoring offset"
	for name, run := range map[string]func(*testEnv, *marshal.Marshaler, *marshal.Consumer, *kgo.Client){
		"the stray left before the worker": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer, stray *kgo.Client) {
			stray.Close()
			m.Terminate()
			b.requireStartAt(39, "")
		},
		"the stray is still running": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer, _ *kgo.Client) {
			m.Terminate()
			b.requireStartAt(39, ignoring)
		},
		"the stray committed again while the worker was down": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer, stray *kgo.Client) {
			m.Terminate()
			b.groupReads(stray, 99)
			stray.Close()
			b.requireStartAt(39, ignoring)
		},
		"the worker kept its claims": func(b *testEnv, m *marshal.Marshaler, c *marshal.Consumer, stray *kgo.Client) {
			c.Terminate(false)
			m.Terminate()
			stray.Close()
			b.requireStartAt(39, ignoring)
		},
		"the worker crashed before it noticed": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer, _ *kgo.Client) {
			b.Crash(m)
			b.requireStartAt(39, ignoring)
		},
		"the worker crashed after it noticed": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer, stray *kgo.Client) {
			b.awaitRecord("sees another client")
			b.Crash(m)
			stray.Close()
			b.requireStartAt(39, ignoring)
		},
		"the next worker joins from a snapshot": func(b *testEnv, m *marshal.Marshaler, c *marshal.Consumer, stray *kgo.Client) {
			c.Terminate(true)
			stray.Close()
			b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}}))
			b.awaitRecord("snapshot by")
			b.requireStartAt(39, ignoring)
		},
		"a later reset still works": func(b *testEnv, m *marshal.Marshaler, _ *marshal.Consumer, stray *kgo.Client) {
			m.Terminate()
			stray.Close()
			b.commitOffset(kafka.Committed{Topic: "t", Offset: 50})
			b.requireStartAt(50, "11 messages are skipped")
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 100)
			m, c := b.workerAt(39)
			run(b, m, c, b.groupConsumer("t", 90))
			b.Faults().Clear()
		})
	}
}

func TestOffsetResetAfterACrashIsAdoptedWithAWarning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		m, _ := b.workerAt(39)
		b.Crash(m)
		b.commitOffset(kafka.Committed{Topic: "t", Offset: 9})
		b.requireStartAt(9, "30 messages are repeated")
		b.Faults().Clear()
	})
}

func TestOffsetResetOfARunningGroupIsOverwritten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		log, seen := testenv.CaptureLogs(t)
		b.workerAt(10, marshal.WithLogger(log))
		b.commitOffset(kafka.Committed{Topic: "t", Offset: 2})
		b.WaitCommitted("t", 0, 10)
		eventually(t, "a warning", func() bool { return seen.Has("warning", "marshal seek") })
	})
}

func TestExpiredOffsetsAreRestored(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		b.workerAt(10)
		commits := b.Faults().Add(testutil.Fault{Client: "first", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Freeze})
		b.DeleteGroup() // DeleteGroup checks that the offset is gone
		commits.Remove()
		b.WaitCommitted("t", 0, 10)
	})
}

func TestWorkersStandByUntilTheConsumerGroupHasLeft(t *testing.T) {
	for name, ranBefore := range map[string]bool{"first migration": false, "after a rollback": true} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 100)
			if ranBefore {
				m, _ := b.workerAt(10)
				m.Terminate()
			}
			old := b.groupConsumer("t", 40)
			standBy := func(client string) (*marshal.Marshaler, *testenv.Collector) {
				m := b.marshaler(client)
				read := collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
				eventually(t, "standby", func() bool { return strings.Contains(partitionState(m, "t", 0).Pending, "standing by") })
				healthy(t, m)
				return m, read
			}
			m, _ := standBy("a")
			b.Crash(m) // This worker only waited for the consumer group to leave, so the next worker must wait too.
			_, read := standBy("b")
			b.groupReads(old, 70)
			old.Close()
			eventually(t, "the remaining messages", func() bool { return read.Count() >= 30 })
			assert.Equal(t, upTo(100)[70:], read.Offsets("t", 0))
			b.Faults().Clear()
		})
	}
}

// Kafka refuses all of Marshal's commits here, because its own consumer group is active. The old
// group's last offset therefore stays in place.
func TestConsumerGroupOnAnotherTopicNeitherStopsNorRewindsWorkers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		b.CreateFilled("other", 1)
		b.groupConsumer("t", 40).Close()
		b.groupConsumer("other", 1)
		m := b.marshaler("a")
		msg, err := b.consumer(m, marshal.ConsumerOptions{}, "t").ReadMessage(within(t, patience))
		require.NoError(t, err)
		require.EqualValues(t, 40, msg.Offset)
		b.Crash(m)
		b.requireStartAt(41, "")
		b.Faults().Clear()
	})
}

func TestOffsetForAnotherTopicIDAppliesOnlyOnAMirrorCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newEnvWith(t, testutil.WithKfake(kfake.ClusterID("east")))
		source.CreateFilled("t", 100)
		source.workerAt(90)
		offset, metadata, err := source.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		copyTo := func(cluster string) *testEnv {
			b := newEnvWith(t, testutil.WithKfake(kfake.ClusterID(cluster)))
			b.CreateFilled("t", 100)
			b.commitOffset(kafka.Committed{Topic: "t", Offset: offset, Metadata: metadata})
			return b
		}
		copyTo("west").requireStartAt(90, "mirrored")
		copyTo("east").requireStartAt(0, "re-created")
	})
}

func TestLeaderEpochCommittedByAnotherClientIsNotMistakenForTruncation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		b.commitOffset(kafka.Committed{Topic: "t", Offset: 90, Reached: 1})
		b.lostFrom(0)
		b.requireStartAt(90, "")
	})
}

func TestReadCommittedStartsAndSeeksAtTheLastStableOffset(t *testing.T) {
	later := time.Now().Add(time.Hour)
	for name, test := range map[string]struct {
		start marshal.StartOffset
		seek  func(context.Context, *marshal.Consumer) error
	}{
		"StartLatest": {start: marshal.StartLatest},
		"StartAt":     {start: marshal.StartAt(later)},
		"Seek":        {seek: func(ctx context.Context, c *marshal.Consumer) error { return c.Seek(ctx, "t", 0, sarama.OffsetNewest) }},
		"SeekTime":    {seek: func(ctx context.Context, c *marshal.Consumer) error { return c.SeekTime(ctx, "t", later) }},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 3)
			producer := b.Kgo(kgo.TransactionalID("tx"), kgo.DefaultProduceTopic("t"))
			defer producer.Close()
			produce := func() {
				for range 5 {
					require.NoError(t, producer.ProduceSync(t.Context(), kgo.StringRecord("x")).FirstErr())
				}
			}
			require.NoError(t, producer.BeginTransaction())
			produce()
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{IsolationLevel: sarama.ReadCommitted, StartOffset: test.start}, "t")
			if test.seek != nil {
				require.NoError(t, test.seek(t.Context(), c))
			}
			eventually(t, "the partition to start", func() bool { _, started := c.Position("t", 0); return started })
			require.True(t, isAtOffset(c, 3, 0))
			produce()
			require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))
			read := collect(t, c)
			eventually(t, "the whole transaction", func() bool { return read.Count() == 10 })
		})
	}
}

func TestStartLatestAppliesToPartitionsWithoutAnOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, bySeek := range []bool{false, true} {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			m := b.marshaler("a")
			if bySeek {
				require.NoError(t, m.Seek(t.Context(), "t", 1, 4))
			} else {
				b.commitOffset(kafka.Committed{Topic: "t", Partition: 1, Offset: 4})
			}
			c := b.consumer(m, marshal.ConsumerOptions{StartOffset: marshal.StartLatest}, "t")
			eventually(t, "four partitions", func() bool { return len(c.Stats().Partitions) == 4 })
			for id, want := range []int64{10, 4, 10, 10} {
				assert.Equal(t, want, c.Stats().Partitions[id].Position, "partition %d, by Seek: %v", id, bySeek)
			}
		}
	})
}

func TestTopicRecreatedAfterACrashIsReadFromItsStart(t *testing.T) {
	for name, c := range map[string]struct {
		start     func() marshal.StartOffset
		maxClaims int // MaximumClaims of the worker that crashes
	}{
		"StartLatest": {start: func() marshal.StartOffset { return marshal.StartLatest }},
		"StartAt":     {start: func() marshal.StartOffset { return marshal.StartAt(time.Now()) }},
		"StartLatest, and partitions that never started": {func() marshal.StartOffset { return marshal.StartLatest }, 1},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			crashed := b.marshaler("a")
			first := b.consumer(crashed, marshal.ConsumerOptions{StartOffset: c.start(), MaximumClaims: c.maxClaims}, "t")
			eventually(t, "the partitions to start", func() bool { return len(first.Stats().Partitions) == cmp.Or(c.maxClaims, 4) })
			time.Sleep(time.Second)
			b.Crash(crashed)
			require.NoError(t, b.RecreateTopic("t", 4, nil))
			b.ProduceNumbered("t", 4, 0, 25)
			time.Sleep(time.Minute)

			k := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{StartOffset: c.start()}, "t"))
			eventually(t, "all messages", func() bool { return k.Count() == 100 })
		})
	}
}

func TestLoggerExplainsWhyARecreatedTopicIsReadFromItsStart(t *testing.T) {
	written := time.Date(1999, 12, 31, 23, 0, 0, 0, time.UTC) // an hour before the fake clock starts
	later := marshal.StartAt(written.Add(time.Minute))
	for name, c := range map[string]struct {
		marshal.ConsumerOptions
		topics   []string
		restarts bool
	}{
		"StartAt":                  {marshal.ConsumerOptions{StartOffset: later}, []string{"t"}, false},
		"StartAt, after a restart": {marshal.ConsumerOptions{StartOffset: later}, []string{"t"}, true},
		"StartAt with a pattern":   {marshal.ConsumerOptions{StartOffset: later, TopicPattern: regexp.MustCompile("^t$")}, nil, true},
		"StartLatest":              {marshal.ConsumerOptions{StartOffset: marshal.StartLatest}, []string{"t"}, true},
		"StartEarliest":            {marshal.ConsumerOptions{}, []string{"t"}, true},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 1, nil))
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", marshal.WithLogger(log))
			k := collect(t, b.consumer(m, c.ConsumerOptions, c.topics...))
			b.WaitCommitted("t", 0, 0)
			if time.Sleep(3 * time.Second); c.restarts {
				m.Terminate()
			}
			require.NoError(t, b.RecreateTopic("t", 1, nil))
			for range 10 {
				_, err := b.Produce("t", 0, testutil.Message{Value: []byte("x"), Time: written})
				require.NoError(t, err)
			}
			if c.restarts {
				m = b.marshaler("b", marshal.WithLogger(log))
				k = collect(t, b.consumer(m, c.ConsumerOptions, c.topics...))
			}
			eventually(t, "all messages", func() bool { return k.Count() == 10 })
			m.Terminate()

			usual, warnings := 1, 1 // Expected numbers of log lines. The first start always logs "starting at StartOffset".
			if c.StartOffset == marshal.StartEarliest {
				usual, warnings = 2, 0
			}
			assert.Equal(t, usual, seen.Count("info", "starting at StartOffset"))
			assert.Equal(t, warnings, seen.Count("warning", "not at StartOffset, because the topic was re-created; use `marshal seek`"))
		})
	}
}

func TestLoggerExplainsWhyANewPartitionIgnoresStartLatest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		log, seen := testenv.CaptureLogs(t)
		b.consumer(b.marshaler("a", marshal.WithLogger(log)), marshal.ConsumerOptions{StartOffset: marshal.StartLatest}, "t")
		b.WaitCommitted("t", 0, 10)
		b.AddPartitions("t", 2)
		assert.True(t, seen.WaitFor("info", "t [1]; starting at the oldest record and not at StartOffset, because these partitions are newer"))
		assert.Equal(t, 1, seen.Count("info", "starting at StartOffset"))
	})
}

func TestWorkerStartsIfTheBrokerRefusesToDescribeGroups(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		b.Kfake().ControlKey(int16(kmsg.DescribeGroups), func(req kmsg.Request) (kmsg.Response, error, bool) {
			b.Kfake().KeepControl()
			resp := req.ResponseKind().(*kmsg.DescribeGroupsResponse)
			resp.Groups = []kmsg.DescribeGroupsResponseGroup{{Group: testGroup, ErrorCode: int16(sarama.ErrInvalidRequest)}}
			return resp, nil, true
		})
		b.requireStartAt(0, "cannot check")
	})
}

// commitUpToAndStop creates topic t with three partitions, has a single member commit the first n
// messages of each, and terminates that member.
func (b *testEnv) commitUpToAndStop(n int64, o marshal.ConsumerOptions) {
	b.t.Helper()
	require.NoError(b.t, b.CreateTopic("t", 3, nil))
	b.ProduceNumbered("t", 3, 0, 10)
	m := b.marshaler("a")
	o.DrainTimeout = 20 * time.Millisecond
	o.CommitInterval = time.Minute // only Terminate commits, and it waits for the response, so no commit can reach Kafka later
	k := collectBut(b.t, b.consumer(m, o, "t"), func(m *marshal.Message) bool { return m.Offset >= n })
	eventually(b.t, "all messages", func() bool { return k.Count() == 30 })
	m.Terminate()
	k.Stop()
}

// requireResumeAt adds one message to each partition, starts a consumer, and requires that each
// partition resumes exactly at its offset in from.
func (b *testEnv) requireResumeAt(m *marshal.Marshaler, o marshal.ConsumerOptions, from ...int64) {
	b.t.Helper()
	b.ProduceNumbered("t", 3, 0, 1)
	_, end, err := b.Offsets("t", 0)
	require.NoError(b.t, err)
	k := collect(b.t, b.consumer(m, o, "t"))
	total := 0
	for _, at := range from {
		total += int(end - at)
	}
	eventually(b.t, fmt.Sprintf("%d messages", total), func() bool { return k.Count() >= total })
	for p, at := range from {
		assert.Equal(b.t, upTo(end)[at:], k.Offsets("t", int32(p)), "partition %d", p)
	}
}

func TestOffsetResetOfAStoppedGroupIsAdopted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, c := range []struct {
			name  string
			reset map[int32]int64
			from  []int64
		}{
			{"to earlier offsets", map[int32]int64{0: 1, 1: 2, 2: 0}, []int64{1, 2, 0}},
			{"to later offsets", map[int32]int64{0: 7, 1: 8, 2: 10}, []int64{7, 8, 10}},
			{"of some partitions only", map[int32]int64{1: 2}, []int64{5, 2, 5}},
			{"to the current offset", map[int32]int64{0: 5}, []int64{5, 5, 5}},
		} {
			for _, whole := range []bool{false, true} {
				b := newEnv(t)
				o := marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond}
				b.commitUpToAndStop(5, o)
				log, seen := testenv.CaptureLogs(t)
				m := b.marshaler("b", marshal.WithLogger(log))
				b.resetOffsets(c.reset)
				b.requireResumeAt(m, o, c.from...)
				for p, at := range c.reset {
					warning := fmt.Sprintf("t/%d was set from outside to %d", p, at)
					if c.from[p] != 5 {
						eventually(t, c.name+": "+warning, func() bool { return seen.Has("warning", warning) })
					}
					b.WaitCommitted("t", p, 11)
					assert.Equal(t, c.from[p] != 5, seen.Has("warning", warning), "%s: %s", c.name, warning)
				}
				m.Terminate()
				b.requireResumeAt(b.marshaler("c"), o, 11, 11, 11) // the next member must not apply the reset again
			}
		}
	})
}

// If a group's history in the coordination topic is gone, its only committed offsets are those in Kafka.
func TestOffsetResetIsAdoptedAfterCoordinationTopicRecreation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t)
			o := marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond}
			b.commitUpToAndStop(5, o)
			require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
			m := b.marshaler("b")
			require.Empty(t, m.State().Keys, "the earlier state must be gone")
			b.resetOffsets(map[int32]int64{0: 2, 2: 9})
			b.requireResumeAt(m, o, 2, 5, 9)
			for p := range int32(3) {
				b.WaitCommitted("t", p, 11)
			}
		}
	})
}

func TestWorkerStartsAtAnotherClientsOffsetEvenIfItsFirstCommitFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		b.commitOffset(kafka.Committed{Topic: "t", Offset: 40})
		b.Kfake().ControlKey(int16(kmsg.OffsetCommit), func(req kmsg.Request) (kmsg.Response, error, bool) {
			resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
			resp.Topics = []kmsg.OffsetCommitResponseTopic{{
				Topic: "t", Partitions: []kmsg.OffsetCommitResponseTopicPartition{{ErrorCode: int16(sarama.ErrInvalidRequest)}},
			}}
			return resp, nil, true
		})
		b.requireStartAt(40, "")
	})
}

func TestTakeoverAfterACrashIgnoresAnOffsetCommittedByAnotherClient(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		owner, c := b.workerAt(39)
		survivor := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t")
		_, err := c.ReadMessage(within(t, patience)) // the survivor sees the owner's heartbeat
		require.NoError(t, err)
		b.Crash(owner)
		defer b.Faults().Clear()
		b.commitOffset(kafka.Committed{Topic: "t", Offset: 90})
		msg, err := survivor.ReadMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 40, msg.Offset)
	})
}

func TestOffsetResetIsOverwrittenEvenIfTheCommitMetadataIsUnchanged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		b.workerAt(10)
		_, metadata, err := b.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		b.commitOffset(kafka.Committed{Topic: "t", Offset: 2, Metadata: metadata})
		b.WaitCommitted("t", 0, 10)
	})
}
