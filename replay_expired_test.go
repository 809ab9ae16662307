package marshal

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/testutil"
)

// deliveries is a handler that gives up on each message, unless it is replayed. It keeps copies of both kinds.
type deliveries struct {
	mu               sync.Mutex
	failed, replayed []sarama.ConsumerMessage
}

func (d *deliveries) handle(ctx context.Context, m *Message) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if IsReplay(ctx) {
		d.replayed = append(d.replayed, m.Clone().ConsumerMessage)
		return nil
	}
	d.failed = append(d.failed, m.Clone().ConsumerMessage)
	return errBug
}

func (d *deliveries) handleBatch(ctx context.Context, ms []*Message) error {
	failed := BatchErrors{}
	for _, m := range ms {
		failed[m] = d.handle(ctx, m)
	}
	return failed.Err()
}

// sorted returns the messages by offset.
func (d *deliveries) sorted() (failed, replayed []sarama.ConsumerMessage) {
	d.mu.Lock()
	defer d.mu.Unlock()
	byOffset := func(a, b sarama.ConsumerMessage) int { return int(a.Offset - b.Offset) }
	return slices.SortedFunc(slices.Values(d.failed), byOffset), slices.SortedFunc(slices.Values(d.replayed), byOffset)
}

// expire waits until the n messages of partition 0 are dead letters, and deletes those below an offset.
func (b *replayEnv) expire(n int, below int64) {
	b.t.Helper()
	b.WaitCommitted("t", 0, int64(n))
	eventually(b.t, "the dead letters", func() bool {
		r, _ := b.admin.Replay(within(b.t, patience), testGroup, DeadLetterFilter{}, ReplayOptions{DryRun: true})
		return r.Selected == n
	})
	require.NoError(b.t, b.DeleteRecords("t", 0, below))
}

func (b *replayEnv) replayAll() ReplayResult {
	b.t.Helper()
	r, err := b.admin.Replay(within(b.t, 3*patience), testGroup, DeadLetterFilter{}, ReplayOptions{})
	require.NoError(b.t, err)
	return r
}

func TestExpiredMessageIsReplayedAsItWasDelivered(t *testing.T) {
	for _, mode := range []string{"Run", "RunBatch", "ExactlyOnce"} {
		simulateSubtest(t, mode, func(t *testing.T) {
			b := newReplayEnv(t, 1)
			require.NoError(t, b.RecreateTopic("dead", 3, nil))
			messages := []testutil.Message{
				{},
				{Key: []byte{}, Value: []byte{}, Time: time.UnixMilli(-1)},
				{Key: []byte("k"), Time: time.UnixMilli(0)},
				{Value: []byte("v"), Time: time.Now().Add(-time.Hour), Headers: []kmsg.Header{
					{Key: "null"}, {Key: "empty", Value: []byte{}}, {Key: "twice", Value: []byte("1")}, {Key: "twice", Value: []byte("2")},
					{Key: "marshal-custom", Value: []byte("kept")},
				}},
				{Key: []byte("copy of a dead letter"), Headers: []kmsg.Header{{Key: "own", Value: []byte("kept")}, {Key: "marshal-topic", Value: []byte("earlier")}}},
				{Key: []byte("not expired")},
			}
			for _, m := range messages {
				_, err := b.Produce("t", 0, m)
				require.NoError(t, err)
			}
			var d deliveries
			c := b.consumer(b.marshaler("a"), ConsumerOptions{ExactlyOnce: mode == "ExactlyOnce"}, "t")
			var wg sync.WaitGroup
			t.Cleanup(wg.Wait)
			wg.Go(func() {
				if o := (RunOptions{DeadLetterTopic: "dead"}); mode == "RunBatch" {
					_ = c.RunBatch(t.Context(), d.handleBatch, BatchOptions{}, o)
				} else {
					_ = c.Run(t.Context(), d.handle, o)
				}
			})
			b.expire(len(messages), 5)

			require.Equal(t, len(messages), b.replayAll().Handled)
			failed, replayed := d.sorted()
			failed[4].Headers = failed[4].Headers[:1] // the dead letter has replaced those of the earlier round
			assert.Equal(t, failed, replayed)
			assert.Zero(t, b.replayAll().Selected)
		})
	}
}

func TestExpiredMessageThatFailsAgainCanBeReplayedAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReplayEnv(t, 1)
		b.produce(0, 1)
		b.run(b.marshaler("a"), ConsumerOptions{}, func(context.Context, *Message) error { return errBug })
		b.expire(1, 1)
		for range deadletter.MaxRounds + 1 {
			require.Equal(t, 1, b.replayAll().FailedAgain)
		}
	})
}

func TestMessageThatCompactionHasRemovedIsNotRebuilt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReplayEnv(t, 1)
		require.NoError(t, b.RecreateTopic("t", 1, map[string]string{"cleanup.policy": "compact,delete"}))
		for _, key := range []string{"expired", "kept", "replaced", "replaced", "last"} {
			_, err := b.Produce("t", 0, testutil.Message{Key: []byte(key), Value: []byte("v")})
			require.NoError(t, err)
		}
		b.run(b.marshaler("a"), ConsumerOptions{}, new(deliveries).handle)
		b.expire(5, 1)
		b.Kfake().Compact()
		r, err := b.admin.Replay(within(t, patience), testGroup, DeadLetterFilter{}, ReplayOptions{Force: true})
		require.NoError(t, err)
		assert.Equal(t, 4, r.Handled)
		assert.Equal(t, []UnreplayedMessage{{"t", 0, 2, "gone"}}, r.NotReplayed)
		assert.Empty(t, r.Notes)
	})
}

func TestOnlyTheRequestedDeadLetterYieldsAMessage(t *testing.T) {
	changes := map[string]func(m *sarama.ConsumerMessage, group *string){
		"nothing":   func(*sarama.ConsumerMessage, *string) {},
		"value":     func(m *sarama.ConsumerMessage, _ *string) { m.Value = []byte("another") },
		"key":       func(m *sarama.ConsumerMessage, _ *string) { m.Key = []byte("another") },
		"timestamp": func(m *sarama.ConsumerMessage, _ *string) { m.Timestamp = m.Timestamp.Add(time.Millisecond) },
		"topic":     func(m *sarama.ConsumerMessage, _ *string) { m.Topic = "another" },
		"partition": func(m *sarama.ConsumerMessage, _ *string) { m.Partition++ },
		"offset":    func(m *sarama.ConsumerMessage, _ *string) { m.Offset++ },
		"group":     func(_ *sarama.ConsumerMessage, group *string) { *group = "another" },
	}
	for name, change := range changes {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newReplayEnv(t, 1)
			b.produce(0, 1)
			var d deliveries
			b.run(b.marshaler("a"), ConsumerOptions{}, d.handle)
			b.expire(1, 1)
			items := b.waiting()
			failed, _ := d.sorted()
			m, group := &failed[0], testGroup
			change(m, &group)
			letter := testutil.Message{Key: m.Key, Value: m.Value}
			for _, h := range deadletter.Headers(m, deadletter.Failure{Group: group}) {
				letter.Headers = append(letter.Headers, kmsg.Header{Key: string(h.Key), Value: h.Value})
			}
			require.NoError(t, b.RecreateTopic("dead", 1, nil))
			_, err := b.Produce("dead", 0, letter)
			require.NoError(t, err)
			assert.Equal(t, []extension.ReplayOutcome{extension.ReplayGone}, b.replay(items), "the request is for the earlier topic")

			items[0].Letter = b.waiting()[0].Letter // as on a broker that cannot tell the topics apart
			want := extension.ReplayGone
			if name == "nothing" {
				want = extension.ReplayHandled
			}
			assert.Equal(t, []extension.ReplayOutcome{want}, b.replay(items))
		})
	}
}

func TestDeadLetterTopicThatOnlyAnOperatorCanRepairHoldsUpNothing(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*replayEnv)
		log     string
	}{
		"denied": {func(b *replayEnv) {
			b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "dead", Err: kerr.TopicAuthorizationFailed, Count: -1})
		}, "grant Read on topic dead"},
		"deleted": {func(b *replayEnv) { require.NoError(b.t, b.DeleteTopic("dead")) }, "unknown topic"},
		"expired": {func(b *replayEnv) { require.NoError(b.t, b.DeleteRecords("dead", 0, 1200)) }, "no longer has that dead letter"},
		"corrupt": {func(b *replayEnv) {
			b.OnBatch("dead", 0, func(batch []byte) []byte { batch[len(batch)-2]++; return batch })
		}, "checksum does not match"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			const n, expired = 1200, 1100 // several requests
			b := newReplayEnv(t, 1)
			b.produce(0, n)
			m := b.marshaler("a")
			b.run(m, ConsumerOptions{}, func(ctx context.Context, m *Message) error {
				if m.Offset < n && !IsReplay(ctx) {
					return errBug
				}
				return nil
			})
			b.expire(n, expired)
			items, heard := b.waiting(), listen(t, m)
			c.prepare(b)

			began := time.Now()
			var wg sync.WaitGroup
			wg.Go(func() {
				time.Sleep(time.Second)
				b.produce(0, 1)
				b.WaitCommitted("t", 0, n+1)
				assert.Less(t, time.Since(began), 10*time.Second, "a new message was held up")
			})
			outcomes := map[extension.ReplayOutcome]int{}
			for _, o := range b.replay(items) {
				outcomes[o]++
			}
			assert.WithinRange(t, time.Now(), began, began.Add(time.Second))
			assert.Equal(t, map[extension.ReplayOutcome]int{extension.ReplayGone: expired, extension.ReplayHandled: n - expired}, outcomes)
			heard.WaitText(t, Trouble, c.log)
			wg.Wait()
			assert.NoError(t, m.Healthy())
		})
	}
}

func TestHungDeadLetterBrokerDelaysOnlyTheExpiredMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, each = 8, 20
		b := &replayEnv{testEnv: newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic("t", partitions), testutil.WithTopic("dead", 4))}
		m := b.marshaler("a")
		b.admin = b.marshaler("operator").Admin()
		for topic, node := range map[string]int32{"t": 0, "dead": 1, MarshalTopic: 0} {
			for _, p := range b.Kfake().PartitionInfos(topic) {
				require.NoError(t, b.Kfake().MoveTopicPartition(topic, p.Partition, node))
			}
		}
		for p := range int32(partitions) {
			b.produce(p, each)
		}
		c, _ := b.run(m, ConsumerOptions{}, new(deliveries).handle)
		for p := range int32(partitions) {
			b.WaitCommitted("t", p, each)
			if p > 0 {
				require.NoError(t, b.DeleteRecords("t", p, each/2))
			}
		}
		fault := b.Faults().Add(testutil.Fault{Client: "a", Nodes: []int32{1}, Keys: []kmsg.Key{kmsg.Fetch}, Do: testutil.Freeze})
		time.AfterFunc(time.Second, func() { assert.EqualValues(t, each, c.Stats().Handled, "nothing of partition 0 has expired") })
		time.AfterFunc(30*time.Second, fault.Remove)
		assert.Equal(t, partitions*each, b.replayAll().Handled)
	})
}

func TestReplayWaitsForANewLeaderOfTheDeadLetterTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReplayEnv(t, 1)
		b.produce(0, 3)
		var d deliveries
		m := b.marshaler("a")
		b.run(m, ConsumerOptions{}, d.handle)
		b.expire(3, 2)
		items := b.waiting()
		fault := b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "dead", Err: kerr.NotLeaderForPartition, Count: -1})
		time.AfterFunc(30*time.Second, func() {
			_, replayed := d.sorted()
			assert.Empty(t, replayed, "a later message has passed the expired ones")
			assert.ErrorContains(t, m.Healthy(), "not the leader")
			why, err := b.admin.Why(t.Context(), testGroup, "t", 0)
			if assert.NoError(t, err) && assert.NotEmpty(t, why.Problems) {
				assert.Contains(t, why.Problems[0].Advice, "read from the dead-letter topic")
			}
			fault.Remove()
		})
		p, err := b.admin.replayItems(within(t, time.Minute), testGroup, items, ControlOptions{}, nil)
		require.NoError(t, err)
		assert.Equal(t, 3, p.Count(extension.ReplayHandled))
		assert.NoError(t, m.Healthy())
	})
}

// The dead letters are in another order than their messages, and the worker has room for only a few at a time.
func TestExpiredMessagesOfAnySizeAreReplayedInOrder(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n = 100
		b := newReplayEnv(t, 1)
		require.NoError(t, b.RecreateTopic("dead", 1+rand.Int32N(8), nil))
		for i := range n {
			_, err := b.Produce("t", 0, testutil.Message{Key: fmt.Append(nil, i%10), Value: make([]byte, 1<<rand.N(19))})
			require.NoError(t, err)
		}
		var d deliveries
		b.run(b.marshaler("a"), ConsumerOptions{MaxBufferedBytes: 1 << 20}, func(ctx context.Context, m *Message) error {
			time.Sleep(rand.N(10 * time.Millisecond))
			return d.handle(ctx, m)
		})
		b.expire(n, n)
		require.Equal(t, n, b.replayAll().Handled)
		failed, replayed := d.sorted()
		assert.True(t, assert.ObjectsAreEqual(failed, replayed))
		last := map[string]int64{}
		for _, m := range d.replayed {
			assert.LessOrEqual(t, last[string(m.Key)], m.Offset)
			last[string(m.Key)] = m.Offset
		}
	})
}

// An HTTP client returns a nil error with a status such as 400.
func TestPermanentWithoutAnErrorMakesADeadLetter(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReplayEnv(t, 1)
		b.produce(0, 1)
		b.run(b.marshaler("a"), ConsumerOptions{}, func(context.Context, *Message) error { return Permanent(nil) })
		b.expire(1, 0)
		for l, err := range b.admin.DeadLetters(within(t, patience), testGroup, DeadLetterFilter{}) {
			require.NoError(t, err)
			assert.Equal(t, 1, l.Attempts)
			assert.Contains(t, l.Error, "gave no error")
		}
		assert.Error(t, BatchErrors{new(Message): Permanent(nil)}.Err())
	})
}
