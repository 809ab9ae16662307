package test

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// moveTime is long enough for workers to follow a DNS name to another cluster, and to join there.
const moveTime = 15 * time.Second

// failover is a source cluster whose DNS name can be moved to its mirror. The source has the messages
// "0" to "599" in t/0. The mirror has "500" to "1199", so its offsets are 500 lower.
type failover struct {
	*testEnv
	mirror *testEnv
	name   *testenv.Mirror
}

func newFailover(t *testing.T) *failover {
	name := testenv.NewMirror(t, testutil.WithTopic("t", 1), testutil.WithTopic("out", outPartitions), testutil.WithTopic("dead", 1))
	f := &failover{testEnv: &testEnv{t, name.A}, mirror: &testEnv{t, name.B}, name: name}
	f.ProduceNumbered("t", 1, 0, 600)
	f.mirror.ProduceNumbered("t", 1, 500, 700)
	t.Cleanup(func() { assert.Empty(t, f.mirror.problems(), "the mirror's coordination topic") })
	return f
}

// nameDialer dials the movable DNS name in place of the source cluster's address.
type nameDialer struct{ name *testenv.Mirror }

func (d nameDialer) Dial(network, addr string) (net.Conn, error) {
	if addr == d.name.A.Addrs()[0] {
		addr = d.name.Addrs()[0]
	}
	return d.name.Dial(network, addr)
}

// follows returns the option with which a client follows the DNS name when it moves.
func (f *failover) follows() marshal.Option { return marshal.WithSaramaConfig(f.followerConfig()) }

func (f *failover) followerConfig() *sarama.Config {
	config := f.name.Config("follower")
	config.Net.Proxy.Dialer = nameDialer{f.name}
	return config
}

// lose shuts the source cluster off, copies its offsets to the mirror, and moves the DNS name there.
func (f *failover) lose() {
	f.name.Lose(f.name.A)
	f.CopyOffsets(f.name.B, testGroup, -500)
	f.name.MoveName(f.name.B)
}

func (f *failover) failOver() {
	f.lose()
	time.Sleep(moveTime)
}

// payloads collects the numbers in message values.
type payloads struct {
	mu  sync.Mutex
	all []int64
}

func (v *payloads) add(value []byte) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n, _ := strconv.ParseInt(string(value), 10, 64)
	v.all = append(v.all, n)
}

func (v *payloads) sorted() []int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Sorted(slices.Values(v.all))
}

// readUntilSilent returns the committed records of a topic, even if a transaction is still open.
func (b *testEnv) readUntilSilent(topic string) (all []*kgo.Record) {
	client := b.Kgo(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer client.Close()
	for ctx := within(b.t, time.Second); ctx.Err() == nil; {
		all = append(all, client.PollFetches(ctx).Records()...)
	}
	return all
}

func TestFailoverResumesAtTheMirroredOffset(t *testing.T) {
	for name, o := range map[string]marshal.ConsumerOptions{
		"default":     {},
		"whole topic": {ClaimEntireTopic: true, FinishedRanges: true},
		"latest":      {StartOffset: marshal.StartLatest, OnOutOfRange: marshal.ResetToLatest},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newFailover(t)
			f.SetOffset("t", 0, 0)
			log, logs := testenv.CaptureLogs(t)
			c := f.consumer(f.marshaler("a", f.follows(), marshal.WithLogger(log)), o, "t")
			events := listen(t, c)
			var handled payloads
			go func() {
				for m := range c.ConsumeChannel() {
					handled.add(m.Value)
					assert.NoError(t, c.Commit(m))
				}
			}()
			f.WaitCommitted("t", 0, 600)
			f.failOver()
			require.Equal(t, upTo(1200), handled.sorted())
			f.mirror.WaitCommitted("t", 0, 700)
			assert.NoError(t, c.Healthy())
			assert.Equal(t, 1, logs.Count("warning", `now using cluster "B" instead of "A"`))
			assert.Zero(t, logs.Count("error", ""))
			assert.Len(t, events.Of(marshal.HistoryDiffers), 1)
			assert.Empty(t, events.Of(marshal.TopicChanged))
		})
	}
}

func TestFailoverNeedsNoResponseFromTheLostCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		m, err := marshal.NewMarshaler("a", testGroup, f.name.Addrs(), marshal.WithSaramaConfig(f.name.Config("a")), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()
		k := collect(t, f.consumer(m, marshal.ConsumerOptions{}, "t"))
		f.WaitCommitted("t", 0, 600)
		f.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze})
		f.CopyOffsets(f.name.B, testGroup, -500)
		f.name.MoveName(f.name.B)
		time.Sleep(time.Minute)
		assert.Equal(t, slices.Concat(upTo(600), upTo(700)[100:]), k.Offsets("t", 0))
		assert.NoError(t, m.Healthy())
	})
}

func TestFailoverWorksWhicheverMirrorBrokersTheDNSNamesResolveTo(t *testing.T) {
	const partitions = 6
	for _, nodes := range [][]int{{0, 0, 0}, {1, 2, 0}} {
		simulateSubtest(t, fmt.Sprint(nodes), func(t *testing.T) {
			clusters := testenv.NewMirrorOf(t, 3, 3, testutil.WithTopic("t", partitions))
			source, mirror := &testEnv{t, clusters.A}, &testEnv{t, clusters.B}
			for p := range int32(partitions) {
				require.NoError(t, source.Kfake().MoveTopicPartition("t", p, p%3))
				require.NoError(t, mirror.Kfake().MoveTopicPartition("t", p, p%3))
			}
			source.ProduceNumbered("t", partitions, 0, 10)
			mirror.ProduceNumbered("t", partitions, 0, 20)
			c := source.consumer(source.marshaler("a", marshal.WithSaramaConfig(clusters.Config("a"))), marshal.ConsumerOptions{}, "t")
			k := collect(t, c)
			for p := range int32(partitions) {
				source.WaitCommitted("t", p, 10)
			}

			clusters.Lose(clusters.A)
			source.CopyOffsets(clusters.B, testGroup, 0)
			for i, name := range source.Addrs() {
				clusters.Route(name, mirror.Addrs()[nodes[i]])
			}
			time.Sleep(moveTime)
			for p := range int32(partitions) {
				assert.Equal(t, upTo(20), k.Offsets("t", p), "partition %d", p)
			}
			assert.NoError(t, c.Healthy())
		})
	}
}

func TestFailoverCarriesNoOutputOrProducerIDToTheMirror(t *testing.T) {
	for _, once := range []bool{false, true} {
		simulateSubtest(t, fmt.Sprint("ExactlyOnce ", once), func(t *testing.T) {
			f := newFailover(t)
			w := f.runWorker("a", marshal.ConsumerOptions{ExactlyOnce: once}, marshal.RunOptions{DeadLetterTopic: "dead"},
				func(_ context.Context, m *marshal.Message) error {
					if m.Offset%100 == 0 {
						return marshal.Permanent(errDeclined)
					}
					return m.Emit(marshal.Output{Topic: "out", Key: m.Value, Value: m.Value})
				}, f.follows())
			f.WaitCommitted("t", 0, 600)
			for _, topic := range []string{"out", "dead"} {
				f.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: topic, Err: kerr.RequestTimedOut, Count: -1})
			}
			f.ProduceNumbered("t", 1, 600, 50) // the outputs of these messages are still being retried at the failover
			time.Sleep(time.Second)
			f.CopyOffsets(f.name.B, testGroup+".marshal-txn", -450)
			f.failOver()

			var written payloads
			oldProducers := map[int64]bool{}
			for _, topic := range []string{"out", "dead"} {
				for _, r := range f.readUntilSilent(topic) {
					oldProducers[r.ProducerID] = true
				}
				for _, r := range f.mirror.readUntilSilent(topic) {
					written.add(r.Value)
					require.NotContains(t, oldProducers, r.ProducerID)
				}
			}
			assert.Equal(t, upTo(1200)[600:], written.sorted())
			assert.NoError(t, w.Healthy())
		})
	}
}

func TestARunningHandlerLosesItsClaimAtAFailover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		var handled payloads
		causes := make(chan error, 1)
		w := f.runWorker("a", marshal.ConsumerOptions{}, marshal.RunOptions{}, func(ctx context.Context, m *marshal.Message) error {
			if m.Offset == 550 && string(m.Value) == "550" {
				<-ctx.Done()
				causes <- context.Cause(ctx)
			}
			handled.add(m.Value)
			return nil
		}, f.follows(), marshal.WithLease(30*time.Second, 0)) // the lease is still valid at the move
		f.WaitCommitted("t", 0, 550)
		f.failOver()
		assert.ErrorIs(t, awaitValue(t, causes, "the end of the handler's context"), marshal.ErrClaimLost)
		assert.Equal(t, upTo(1200), slices.Compact(handled.sorted()), "the source's finished ranges must not apply")
		assert.Equal(t, upTo(550), handled.sorted()[:550], "nothing below the mirrored offset is repeated")
		assert.NoError(t, w.Healthy())
	})
}

func TestCallsThatWaitDuringAFailoverChangeNothingOnTheMirror(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		m := f.marshaler("a", f.follows())
		claim, err := m.Claim(t.Context(), "t", 0)
		require.NoError(t, err)
		require.NoError(t, claim.Progress(t.Context(), 510))
		f.WaitCommitted("t", 0, 510)
		f.Faults().Add(testutil.Fault{Client: "follower", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Cut})
		require.NoError(t, claim.Release(t.Context(), 520)) // The commit of offset 520 to Kafka fails, so it is still waiting for a retry at the failover.

		f.Faults().Add(testutil.Fault{Client: "follower", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Cut})
		errs := make(chan error, 3)
		go func() { errs <- m.Seek(t.Context(), "t", 0, 590) }()
		go func() {
			_, err := m.Admin().Skip(t.Context(), testGroup, "t", 0, 560, marshal.ControlOptions{})
			errs <- err
		}()
		time.Sleep(time.Second)
		f.lose()
		time.Sleep(5 * time.Second)
		errs <- m.CommitOffsets("t", 0, 580)
		for range cap(errs) {
			assert.ErrorContains(t, awaitValue(t, errs, "a call's result"), "another Kafka cluster")
		}
		time.Sleep(5 * time.Second)
		k := collect(t, f.consumer(m, marshal.ConsumerOptions{}, "t"))
		f.mirror.WaitCommitted("t", 0, 700)
		assert.Equal(t, upTo(700)[10:], k.Offsets("t", 0))
	})
}

// Each API call must bind its context to the current cluster. One that forgets to would fail after a
// failover; see internal/kafka/stay.go.
func TestEveryCallWorksAfterAFailover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f, ctx := newFailover(t), within(t, time.Minute)
		w := f.runWorker("a", marshal.ConsumerOptions{BalanceByLoad: true}, marshal.RunOptions{}, forward, f.follows())
		dial := func(options ...marshal.Option) *marshal.KafkaCluster {
			c, err := marshal.Dial("tool", f.Addrs(), append(options, f.follows(), marshal.WithLogger(testutil.Logger(t)))...)
			require.NoError(t, err)
			t.Cleanup(c.Terminate)
			return c
		}
		succeeds := func(_ marshal.ControlResult, err error) { t.Helper(); require.NoError(t, err) }
		observer, idle, m, admin := dial(marshal.WithAllGroups()), dial(), w.m, w.m.Admin()
		claim, err := m.Claim(ctx, "dead", 0)
		require.NoError(t, err)
		f.WaitCommitted("t", 0, 600)
		succeeds(admin.Pause(ctx, testGroup, "t", 0, marshal.ControlOptions{})) // This pause stays on the source cluster.
		f.lose()
		other, err := idle.NewMarshaler("b", "other")
		require.NoError(t, err)
		f.mirror.WaitCommitted("t", 0, 700)

		assert.ErrorIs(t, context.Cause(claim.Context()), marshal.ErrClaimLost)
		claim, err = m.Claim(ctx, "dead", 0)
		require.NoError(t, err)
		assert.NoError(t, m.CommitOffsets("dead", 0, 0))
		assert.NoError(t, claim.Release(ctx, 0))
		assert.Equal(t, 1, m.Partitions("t"))
		assert.Contains(t, m.Topics(), "t")
		offsets, err := m.GetPartitionOffsets("t", 0)
		assert.NoError(t, err)
		assert.EqualValues(t, 700, offsets.Latest)
		lag, err := w.ReadLag(ctx)
		assert.NoError(t, err)
		assert.Zero(t, lag)
		assert.NoError(t, w.Flush(ctx))
		replayed, err := admin.ReplayMessage(ctx, testGroup, "t", 0, 3, marshal.ReplayOptions{})
		assert.NoError(t, err)
		assert.EqualValues(t, 1, replayed.Handled)
		succeeds(admin.Pause(ctx, testGroup, "t", 0, marshal.ControlOptions{}))
		assert.NoError(t, w.SeekTime(ctx, "t", time.Now()))
		assert.NoError(t, w.Seek(ctx, "t", 0, 5))
		assert.NoError(t, other.Seek(ctx, "t", 0, 5))
		f.consumer(other, marshal.ConsumerOptions{ExactlyOnce: true, StartOffset: marshal.StartLatest}, "out")
		assert.True(t, slices.ContainsFunc(f.log(idle, testGroup), func(r marshal.LogRecord) bool { return r.Kind == "snapshot" }))
		eventually(t, "the observer's view of the mirror", func() bool {
			return slices.ContainsFunc(observer.State()[0].Keys, func(k marshal.KeyState) bool { return k.Next == 5 })
		})
		w.stop()
		assert.NoError(t, m.Close(ctx))
	})
}

func TestFailoverReloadsTopicsFromTheMirror(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		f.CreateFilled("t.source", 0)
		f.mirror.CreateFilled("t.mirror", 0)
		f.AddPartitions("t", 2)
		f.mirror.AddPartitions("t", 2)
		_, err := f.mirror.Fill("t", 1, 3, 1)
		require.NoError(t, err)
		c := f.consumer(f.marshaler("a", f.follows()), marshal.ConsumerOptions{StartOffset: marshal.StartLatest, TopicPattern: regexp.MustCompile(`^t`)})
		k := collect(t, c)
		f.WaitCommitted("t", 0, 600)
		_, metadata, err := f.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		f.mirror.CommitOffset(testGroup, "t", 0, 100, metadata) // the offset of t/1 has not been synced
		f.name.Lose(f.name.A)
		f.name.MoveName(f.name.B)
		time.Sleep(moveTime)
		assert.Equal(t, []string{"t", "t.mirror"}, c.Topics())
		assert.Equal(t, upTo(700)[100:], k.Offsets("t", 0))
		assert.Equal(t, upTo(3), k.Offsets("t", 1))
		assert.NoError(t, c.Healthy())
	})
}

func TestFailoverRefusesACompactedCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		require.NoError(t, f.mirror.CreateTopic(marshal.MarshalTopic, 32, map[string]string{"cleanup.policy": "compact"}))
		c := f.consumer(f.marshaler("a", f.follows()), marshal.ConsumerOptions{}, "t")
		k := collect(t, c)
		f.WaitCommitted("t", 0, 600)
		f.failOver()
		assert.ErrorContains(t, c.Healthy(), "cleanup.policy")
		assert.Equal(t, 600, k.Count())
		require.NoError(t, f.mirror.DeleteTopic(marshal.MarshalTopic))
		f.mirror.WaitCommitted("t", 0, 700)
		assert.Equal(t, 1200, k.Count())
	})
}

// Marshal waits 5 s for the topic's settings, however short the Net timeouts are.
func TestFailoverGetsPastLateSettingsDespiteShortNetTimeouts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		require.NoError(t, f.mirror.CreateTopic(marshal.MarshalTopic, 32, nil))
		f.mirror.Faults().Add(testutil.Fault{Client: "follower", Keys: []kmsg.Key{kmsg.DescribeConfigs}, Do: testutil.DelayRequests})
		config := f.followerConfig()
		config.Net.DialTimeout, config.Net.ReadTimeout = time.Second, time.Second
		collect(t, f.consumer(f.marshaler("a", marshal.WithSaramaConfig(config)), marshal.ConsumerOptions{}, "t"))
		f.WaitCommitted("t", 0, 600)
		f.failOver()
		f.mirror.WaitCommitted("t", 0, 700)
	})
}

func TestFailbackResumesOnTheOriginalCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		var handled payloads
		for _, client := range []string{"a", "b"} {
			f.runWorker(client, marshal.ConsumerOptions{}, marshal.RunOptions{}, func(_ context.Context, m *marshal.Message) error {
				handled.add(m.Value)
				return nil
			}, f.follows())
		}
		f.WaitCommitted("t", 0, 600)
		f.failOver()
		f.mirror.WaitCommitted("t", 0, 700)
		f.ProduceNumbered("t", 1, 600, 700)
		f.mirror.CopyOffsets(f.name.A, testGroup, 500)
		f.name.Restore(f.name.A)
		f.name.MoveName(f.name.A) // the mirror stays up
		f.WaitCommitted("t", 0, 1300)
		assert.Equal(t, upTo(1300), handled.sorted())
	})
}

func TestAReaderAbandonsItsOffsetAtAFailover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFailover(t)
		for _, b := range []*testEnv{f.testEnv, f.mirror} { // nothing but the cluster ID reveals the change
			b.OnResponse(func(r kmsg.Response) {
				if metadata, ok := r.(*kmsg.MetadataResponse); ok {
					for i := range metadata.Topics {
						metadata.Topics[i].TopicID = [16]byte{}
					}
				}
			})
		}
		log, logs := testenv.CaptureLogs(t)
		usual := f.reader(marshal.ReaderConfig{}, f.follows(), marshal.WithLogger(log))
		strict := f.reader(marshal.ReaderConfig{OnOutOfRange: marshal.FailOutOfRange}, f.follows())
		expectOffsets(t, usual, 0, 590)
		expectOffsets(t, strict, 0, 590)
		f.failOver()

		expectOffsets(t, usual, 0, 690)
		expectReadLag(t, usual, 10)
		assert.Equal(t, 1, logs.Count("warning", "reading the partition from the start"))
		assert.NoError(t, usual.Healthy())

		expectReadError(t, strict, marshal.ErrOffsetOutOfRange)
		assert.ErrorContains(t, strict.Healthy(), `now using cluster "B"`)
		require.NoError(t, strict.SetOffsetAt(t.Context(), time.Now()))
		require.NoError(t, strict.SetOffset(marshal.LastOffset))
		require.NoError(t, strict.SetOffset(90))
		expectOffsets(t, strict, 90, 700)
	})
}
