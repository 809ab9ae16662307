package test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests cover elections under an owner that has read no record, so that no record batch has told
// it a leader epoch. integration/truncation_test.go has the same cases on real brokers.

// electionEnv is a cluster of three brokers whose topic t has one partition of 100 messages, all of epoch 0. It
// checks the last epoch of a fetch as Kafka does, and redirects a client that states its rack to a follower.
//
// The embedded broker cannot truncate a log. The offsets above a truncation therefore stand for new messages.
type electionEnv struct {
	*testEnv
	logger marshal.Option
	logs   *testenv.Logs

	mu             sync.Mutex
	leader         int32 // -1 while there is none
	epoch          int32
	firstEpochEnd  int64 // where the leader's records of epoch 0 end
	rewound        bool  // a fetch has gone back below 100, so the old batches now stand for those of the new epoch
	followerEpochs []int32
}

func newElectionEnv(t *testing.T) *electionEnv {
	e := &electionEnv{testEnv: newEnvWith(t, testutil.WithBrokers(3))}
	logger, logs := testenv.CaptureLogs(t)
	e.logger, e.logs = marshal.WithLogger(logger), logs
	e.CreateFilled("t", 100)
	k := e.Kfake()
	e.leader = k.LeaderFor("t", 0)
	k.SetFollowers("t", 0, []int32{0, 1, 2})
	id := k.TopicInfo("t").TopicID
	k.ControlKey(int16(kmsg.Fetch), func(r kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		req := r.(*kmsg.FetchRequest)
		if len(req.Topics) != 1 || req.Topics[0].TopicID != id {
			return nil, nil, false
		}
		part, handled := e.respond(k.CurrentNode(), req.Rack, req.Topics[0].Partitions[0])
		resp := req.ResponseKind().(*kmsg.FetchResponse)
		resp.Topics = []kmsg.FetchResponseTopic{{TopicID: id, Partitions: []kmsg.FetchResponseTopicPartition{part}}}
		return resp, nil, handled
	})
	e.OnResponse(e.correct)
	return e
}

// correct makes the other responses about t agree with the fetches.
func (e *electionEnv) correct(r kmsg.Response) {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch resp := r.(type) {
	case *kmsg.MetadataResponse:
		for _, topic := range resp.Topics {
			if e.leader < 0 && topic.Topic != nil && *topic.Topic == "t" {
				p := &topic.Partitions[0]
				p.Leader, p.LeaderEpoch, p.ErrorCode = -1, e.epoch+1, kerr.LeaderNotAvailable.Code
			}
		}
	case *kmsg.OffsetForLeaderEpochResponse:
		for _, topic := range resp.Topics {
			if p := &topic.Partitions[0]; topic.Topic == "t" && p.ErrorCode == 0 {
				p.LeaderEpoch, p.EndOffset = 0, e.firstEpochEnd
			}
		}
	}
}

// respond returns a broker's response to a fetch, or false if the embedded broker's own is right.
func (e *electionEnv) respond(broker int32, rack string, asked kmsg.FetchRequestTopicPartition) (kmsg.FetchResponseTopicPartition, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	p, last := kmsg.NewFetchResponseTopicPartition(), asked.LastFetchedEpoch
	p.HighWatermark, p.LastStableOffset = asked.FetchOffset, asked.FetchOffset
	e.rewound = e.rewound || e.epoch > 0 && asked.FetchOffset < 100
	switch {
	case e.leader < 0:
		p.ErrorCode = kerr.NotLeaderForPartition.Code
	case asked.CurrentLeaderEpoch != e.epoch:
		return p, false
	case broker != e.leader:
		e.followerEpochs = append(e.followerEpochs, last)
		return p, false
	case rack != "": // Kafka redirects before it checks the epoch
		p.PreferredReadReplica = (e.leader + 1) % 3
	case last == 0 && e.epoch > 0 && asked.FetchOffset > e.firstEpochEnd && !e.rewound,
		last > 0 && last < e.epoch: // the epochs in between have no records
		p.DivergingEpoch.Epoch, p.DivergingEpoch.EndOffset = 0, e.firstEpochEnd
	default:
		return p, false
	}
	return p, true
}

// loseLeader leaves the partition without a leader until the next election.
func (e *electionEnv) loseLeader() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.leader = -1
}

// elect makes the next broker the leader. It has the records of epoch 0 below end.
func (e *electionEnv) elect(end int64) {
	next := (e.Kfake().LeaderFor("t", 0) + 1) % 3
	e.mu.Lock()
	e.leader, e.epoch, e.firstEpochEnd = next, e.epoch+1, end
	e.mu.Unlock()
	require.NoError(e.t, e.Kfake().MoveTopicPartition("t", 0, next))
}

// electionWorker is a member whose consumer commits every message of t.
type electionWorker struct {
	*marshal.Marshaler
	consumer *marshal.Consumer
	read     *collector
}

func (e *electionEnv) worker(client, rack string, o marshal.ConsumerOptions) electionWorker {
	config := e.Config(client)
	config.RackID = rack
	m := e.marshaler(client, marshal.WithSaramaConfig(config), e.logger)
	c := e.consumer(m, o, "t")
	if !o.ExactlyOnce {
		return electionWorker{m, c, collect(e.t, c)}
	}
	read := &collector{seen: map[string][]int64{}, tokens: map[string][]int64{}}
	ctx, cancel := context.WithCancel(context.Background())
	read.cancel = cancel
	read.wg.Go(func() {
		// Run ends with an error if the test terminates its member.
		_ = c.Run(ctx, func(_ context.Context, msg *marshal.Message) error { read.take(msg, false); return nil }, marshal.RunOptions{Concurrency: 1})
	})
	e.t.Cleanup(read.stop)
	return electionWorker{m, c, read}
}

// caughtUp returns a worker that has committed all 100 messages.
func (e *electionEnv) caughtUp(o marshal.ConsumerOptions) electionWorker {
	w := e.worker("first", "", o)
	e.WaitCommitted("t", 0, 100)
	return w
}

// replace hands the partition over from w to a new worker.
func (e *electionEnv) replace(w electionWorker, client, rack string, o marshal.ConsumerOptions) electionWorker {
	next := e.worker(client, rack, o)
	waitForBalance(e.t, 1, w.Marshaler, next.Marshaler)
	time.Sleep(testTTL / 4) // a member gets a handover only after its first heartbeat
	w.Terminate()
	eventually(e.t, "the handover", func() bool { return claimCount(next.Marshaler) == 1 })
	synctest.Wait() // for the partition to start
	return next
}

// requireRewind truncates the log to 60 and adds 70 messages. It requires w to deliver exactly those.
func (e *electionEnv) requireRewind(w electionWorker) {
	e.t.Helper()
	e.elect(60)
	e.ProduceNumbered("t", 1, 100, 30)
	e.WaitCommitted("t", 0, 130)
	require.Equal(e.t, upTo(130)[60:], w.read.offsets("t", 0))
	assert.True(e.t, e.logs.WaitFor("warning", "(truncated to 60 by a leader election); rewinding to 60"))
}

// stored returns Kafka's copy of the offset.
func (e *electionEnv) stored() kafka.Committed {
	offsets := []kafka.Committed{{Topic: "t"}}
	require.NoError(e.t, e.Client().FetchOffsets(within(e.t, patience), testGroup, offsets))
	return offsets[0]
}

func TestOwnerThatHasReadNoRecordRewindsAfterAnUncleanElection(t *testing.T) {
	for name, start := range map[string]func(*electionEnv, marshal.ConsumerOptions) electionWorker{
		"handover": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			return e.replace(e.caughtUp(o), "next", "", o)
		},
		"handover to a worker that fetches from a follower": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			return e.replace(e.caughtUp(o), "next", "rack", o)
		},
		"StartLatest": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			o.StartOffset = marshal.StartLatest
			return e.worker("next", "", o)
		},
		"another client's commit": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			e.SetOffset("t", 0, 100)
			return e.worker("next", "", o)
		},
		"seek": func(e *electionEnv, o marshal.ConsumerOptions) electionWorker {
			require.NoError(e.t, e.marshaler("tool").Seek(within(e.t, patience), "t", 0, sarama.OffsetNewest))
			return e.worker("next", "", o)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
				e := newElectionEnv(t)
				w := start(e, marshal.ConsumerOptions{ClaimEntireTopic: whole})
				time.Sleep(2 * time.Second)
				e.requireRewind(w)
			})
		})
	}
}

func TestHandoverWithoutALeaderKeepsTheLeaderEpoch(t *testing.T) {
	var o marshal.ConsumerOptions
	for name, then := range map[string]func(*electionEnv, electionWorker) electionWorker{
		"the owner stays": func(_ *electionEnv, w electionWorker) electionWorker { return w },
		"the owner flushes at once": func(e *electionEnv, w electionWorker) electionWorker {
			require.NoError(e.t, w.consumer.Flush(within(e.t, patience)))
			return w
		},
		"the owner is replaced at once": func(e *electionEnv, w electionWorker) electionWorker { return e.replace(w, "last", "", o) },
		"the group restarts at once": func(e *electionEnv, w electionWorker) electionWorker {
			w.Terminate()
			return e.worker("last", "", o)
		},
		"the owner keeps its claim for a restart": func(e *electionEnv, w electionWorker) electionWorker {
			require.True(e.t, w.consumer.Terminate(false))
			w.Terminate()
			return e.worker("next", "", o)
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			e := newElectionEnv(t)
			first := e.caughtUp(o)
			e.loseLeader()
			w := then(e, e.replace(first, "next", "", o))
			time.Sleep(10 * time.Second)
			assert.EqualValues(t, 1, e.stored().Reached, "Kafka's copy must still have leader epoch 0")
			e.requireRewind(w)
		})
	}
}

// The partition starts only after the election, when a leader can confirm its checkpoint.
func TestExactlyOnceRewindsAfterAHandoverWithoutALeader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		o := marshal.ConsumerOptions{ExactlyOnce: true}
		first := e.caughtUp(o)
		e.loseLeader()
		w := e.replace(first, "next", "", o)
		time.Sleep(10 * time.Second)
		e.requireRewind(w)
	})
}

func TestFailOutOfRangeStopsANewOwnerAfterAnUncleanElection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		o := marshal.ConsumerOptions{OnOutOfRange: marshal.FailOutOfRange}
		w := e.replace(e.caughtUp(o), "next", "", o)
		time.Sleep(2 * time.Second)
		e.elect(60)
		e.ProduceNumbered("t", 1, 100, 30)
		eventually(t, "the error", func() bool { return w.consumer.Healthy() != nil })
		assert.ErrorIs(t, w.consumer.Healthy(), marshal.ErrOffsetOutOfRange)
		assert.Zero(t, w.read.count())

		require.NoError(t, w.consumer.Seek(within(t, patience), "t", 0, 60))
		e.WaitCommitted("t", 0, 130)
		assert.Equal(t, upTo(130)[60:], w.read.offsets("t", 0))
	})
}

// From the second election on, the leader reports a divergence, because the previous epoch has no records.
func TestCleanElectionsNeitherRewindNorDelayAQuietPartition(t *testing.T) {
	for _, rack := range []string{"", "rack"} {
		simulateSubtest(t, "rack="+rack, func(t *testing.T) {
			e := newElectionEnv(t)
			o := marshal.ConsumerOptions{RetryBackoffMin: 2 * time.Second, RetryBackoffMax: 2 * time.Second}
			w := e.replace(e.caughtUp(o), "next", rack, o)
			for range 3 {
				time.Sleep(10 * time.Second)
				e.elect(100)
			}
			elected := time.Now()
			e.ProduceNumbered("t", 1, 100, 1)
			eventually(t, "the new message", func() bool { return w.read.count() > 0 })
			assert.Less(t, time.Since(elected), o.RetryBackoffMin)
			assert.Equal(t, []int64{100}, w.read.offsets("t", 0))
			assert.Zero(t, e.logs.Count("warning", ""))

			e.mu.Lock()
			defer e.mu.Unlock()
			assert.Equal(t, rack != "", len(e.followerEpochs) > 0, "whether the follower was used")
			assert.False(t, slices.ContainsFunc(e.followerEpochs, func(epoch int32) bool { return 0 <= epoch && epoch < e.epoch }),
				"a follower must not get an epoch without records")
		})
	}
}

func TestHandoverDeliversWhileTheReadOfTheLeaderEpochHangs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		first := e.caughtUp(marshal.ConsumerOptions{})
		e.loseLeader()
		e.Faults().Add(testutil.Fault{Client: "next", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Freeze})
		w := e.replace(first, "next", "", marshal.ConsumerOptions{})
		time.Sleep(2 * time.Second)
		e.elect(100)
		elected := time.Now()
		e.ProduceNumbered("t", 1, 100, 1)
		eventually(t, "the new message", func() bool { return w.read.count() == 1 })
		assert.Less(t, time.Since(elected), time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		closing := time.Now()
		assert.ErrorIs(t, w.consumer.Close(ctx), context.DeadlineExceeded)
		assert.Equal(t, time.Second, time.Since(closing))
		e.Faults().Clear()
	})
}

func TestFlushNamesTheCauseIfTheLeaderEpochCannotBeRead(t *testing.T) {
	simulate(t, func(t *testing.T) {
		e := newElectionEnv(t)
		first := e.caughtUp(marshal.ConsumerOptions{})
		e.loseLeader()
		w := e.replace(first, "next", "", marshal.ConsumerOptions{CommitInterval: time.Minute})
		loading := e.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch, kmsg.OffsetCommit}, Err: kerr.CoordinatorLoadInProgress, Count: -1})
		defer loading.Remove()
		assert.ErrorContains(t, w.consumer.Flush(within(t, 2*time.Second)), "COORDINATOR_LOAD_IN_PROGRESS")
	})
}
