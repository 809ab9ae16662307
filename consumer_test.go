package marshal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/consume/stalls"
	"github.com/kafka-marshal/marshal/internal/consume/start"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestPartitionErrorIsReturnedAheadOfBufferedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 1000)
		b.OnBatch("t", 1, testenv.ChangeBatchAt(0, func(b []byte) []byte { b[len(b)-1] ^= 1; return b }))
		c := b.consumer(b.marshaler("a"), ConsumerOptions{DrainTimeout: time.Millisecond}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		for err != nil { // the corrupt partition started first
			msg, err = c.FetchMessage(within(t, patience))
		}
		require.Zero(t, msg.Partition)
		eventually(t, "a partition error", func() bool {
			c.dispatcher.mu.Lock()
			defer c.dispatcher.mu.Unlock()
			return len(c.dispatcher.problems) > 0
		})
		_, err = c.FetchMessage(within(t, patience))
		var problem *PartitionError
		require.ErrorAs(t, err, &problem, "the error must come before the 999 remaining messages")
		assert.EqualValues(t, 1, problem.Partition)
		msg, err = c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 1, msg.Offset)
	})
}

// The application stops receiving from ConsumeChannel while a message waits there, and keeps committing
// the messages that it has. No call may block.
func TestUnreadChannelBlocksNothingAndCommitsAreDurable(t *testing.T) {
	for name, end := range map[string]func(c *Consumer) bool{
		"with release":       func(c *Consumer) bool { return c.Terminate(true) },
		"without release":    func(c *Consumer) bool { return c.Terminate(false) },
		"with the marshaler": func(c *Consumer) bool { return c.m.Close(context.Background()) == nil },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 100)
			m := b.marshaler("a")
			c := b.consumer(m, ConsumerOptions{DrainTimeout: time.Minute}, "t")
			eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
			var held []*Message
			for msg := range c.ConsumeChannel() {
				if held = append(held, msg); len(held) == 250 { // spans at least three partitions
					break
				}
			}
			eventually(t, "the next message in the channel", func() bool { m := offer(c.dispatcher); return m != nil && m != held[len(held)-1] })
			var wg sync.WaitGroup
			call := func(what string, f func()) {
				wg.Go(func() {
					began := time.Now()
					f()
					assert.Less(t, time.Since(began), 2*time.Second, what)
				})
			}
			next := map[int32]int64{} // the offset after the last successful commit
			ctx := within(t, patience)
			call("Commit", func() {
				for _, msg := range held {
					if err := msg.Commit(); err == nil {
						next[msg.Partition] = msg.Offset + 1
					} else {
						assert.True(t, errors.Is(err, ErrClaimLost) || errors.Is(err, ErrTerminated), "%v", err)
					}
				}
			})
			call("Terminate", func() { assert.True(t, end(c)) })
			call("Flush", func() { _ = c.Flush(ctx) }) // returns ErrTerminated if the consumer has already terminated
			call("GetCurrentLag", func() { c.GetCurrentLag() })
			call("PrintState", func() { c.PrintState(); m.PrintState() })
			wg.Wait()
			_, open := <-c.ConsumeChannel()
			assert.False(t, open)
			m.Terminate()
			after := b.marshaler("b")
			for p, at := range next {
				assert.Equal(t, at, keyOf(after, "t", p).Next, "partition %d", p)
			}
		})
	}
}

func TestUnusedGroupsAreForgotten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		cluster, err := Dial("a", b.Addrs(), b.network(), longLease, WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer cluster.Terminate()
		kept := func() int { return len(cluster.follower.Groups()) }
		for i := range 10 {
			group := fmt.Sprint("tenant", i)
			one, err := cluster.NewMarshaler("a", group)
			require.NoError(t, err)
			two, err := cluster.NewMarshaler("b", group)
			require.NoError(t, err)
			one.Terminate()
			assert.Equal(t, 1, kept(), "the other member still uses the group")
			two.Terminate()
			assert.Zero(t, kept())
		}
	})
}

func TestTopicRecreatedWhileAPartitionStartsIsReadUnderItsNewID(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		begun := func() *partition {
			for _, cl := range c.running() {
				for _, p := range cl.partitions() {
					return p
				}
			}
			return nil
		}
		eventually(t, "the partition", func() bool { return begun() != nil })
		old := begun()
		require.NoError(t, b.RecreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 100, 10)
		var p *partition
		eventually(t, "the new topic ID", func() bool { p = begun(); return p != nil && p.topicID != old.topicID })
		c.m.group.mu.Lock()
		p.claim.restart(ErrClaimLost)
		c.m.group.mu.Unlock()
		startingClaim{p.claim, &startHost{c: c}}.Begin(0, start.Position{TopicID: old.topicID}, false) // as a starter would that looked up the offset before the topic was re-created
		c.starter.Wake()
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.Equal(t, "100", string(msg.Value))
		require.NoError(t, msg.Commit())
	})
}

func TestTerminateKeepsPartitionsWhileAnotherConsumerSubscribes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m := b.marshaler("a", WithLease(10*time.Second, 0))
		c := b.consumer(m, ConsumerOptions{RestartGrace: time.Minute, CommitInterval: 20 * time.Millisecond}, "t")
		eventually(t, "all partitions to be claimed", func() bool { return holds(m) == 4 && len(c.running()) == 4 })
		before := m.State().Keys
		b.ProduceNumbered("t", 4, 0, 1)
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Freeze})
		require.NoError(t, msg.Commit())
		require.NoError(t, f.Wait(within(t, patience), 1))
		var wg sync.WaitGroup
		wg.Go(func() { c.Terminate(false) })
		eventually(t, "the consumer to start its final flush", c.Terminated)
		_, err = m.NewConsumer([]string{"t"}, ConsumerOptions{})
		assert.ErrorIs(t, err, ErrAlreadyConsuming)
		b.consumer(m, ConsumerOptions{}, "u")
		eventually(t, "the other topic to be claimed too", func() bool {
			held := 0
			for _, k := range m.State().Keys {
				if k.Topic == "u" && k.Instance != "" {
					held++
				}
			}
			return held == 4
		})
		f.Remove()
		wg.Wait()
		eventually(t, "the partitions of both topics", func() bool { return holds(m) == 8 })
		for i, k := range m.State().Keys[:4] {
			assert.Equal(t, before[i].Epoch, k.Epoch, "%s/%d", k.Topic, k.Partition)
		}
	})
}

var quickCommits = ConsumerOptions{CommitInterval: 20 * time.Millisecond}

func TestHealthyIgnoresADeletedTopicAfterItsManualClaimIsReleased(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		h, err := m.Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		manual, err := m.manualConsumer()
		require.NoError(t, err)
		require.NoError(t, b.DeleteTopic("t"))
		eventually(t, "Healthy to report the missing topic", func() bool { manual.fetcher.RefreshMetadata(); return m.Healthy() != nil })
		require.NoError(t, h.Release(within(t, patience), -1))
		eventually(t, "Healthy to return nil", func() bool { manual.fetcher.RefreshMetadata(); return m.Healthy() == nil })
	})
}

// Terminate(false) collects the committed offsets itself, possibly while the Marshaler's loop does the
// same. This test relies on the race detector.
func TestCommittedOffsetsMayBeCollectedConcurrently(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), quickCommits, "t")
		eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
		hold(t, c, 12)
		var both sync.WaitGroup
		for range 2 {
			both.Go(func() {
				for range 2000 {
					var load lease.Load
					c.positions(nil, &load, true)
					assert.EqualValues(t, 12, load.InFlight)
				}
			})
		}
		both.Wait()
	})
}

func TestPauseAndResumeSequences(t *testing.T) {
	type call struct {
		pause bool
		parts []int32
	}
	for name, c := range map[string]struct {
		calls []call
		want  []bool // whether partitions 0, 1 and 2 are paused
	}{
		"nothing":                       {nil, []bool{false, false, false}},
		"one":                           {[]call{{true, []int32{1}}}, []bool{false, true, false}},
		"one, twice":                    {[]call{{true, []int32{1}}, {true, []int32{1}}}, []bool{false, true, false}},
		"two, one resumed":              {[]call{{true, []int32{0, 1}}, {false, []int32{0}}}, []bool{false, true, false}},
		"all":                           {[]call{{true, nil}}, []bool{true, true, true}},
		"all but one":                   {[]call{{true, nil}, {false, []int32{1}}}, []bool{true, false, true}},
		"all but one, that one again":   {[]call{{true, nil}, {false, []int32{1}}, {true, []int32{1}}}, []bool{true, true, true}},
		"all but one, then all":         {[]call{{true, nil}, {false, []int32{1}}, {true, nil}}, []bool{true, true, true}},
		"one, all resumed":              {[]call{{true, []int32{1}}, {false, nil}}, []bool{false, false, false}},
		"all, all resumed":              {[]call{{true, nil}, {false, nil}}, []bool{false, false, false}},
		"resumed without a pause":       {[]call{{false, []int32{1}}}, []bool{false, false, false}},
		"all but one, then all resumed": {[]call{{true, nil}, {false, []int32{1}}, {false, nil}}, []bool{false, false, false}},
	} {
		t.Run(name, func(t *testing.T) {
			ps := &pauses{except: map[int32]bool{}}
			for _, call := range c.calls {
				ps.set(call.pause, call.parts)
			}
			for id, want := range c.want {
				assert.Equal(t, want, ps.has(int32(id)), id)
			}
		})
	}
}

func TestPausedPartitionDeliversNothingAndKeepsItsClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		c.Pause("t", 1) // before it is claimed
		k := collect(t, c)
		eventually(t, "the messages of the other partitions", func() bool { return k.count() == 300 && len(c.startedPartitions()) == 4 })
		assert.True(t, c.Stats().Partitions[1].Paused)
		assert.False(t, c.Stats().Partitions[0].Paused)
		b.ProduceNumbered("t", 4, 100, 100)
		eventually(t, "the later messages of the other partitions", func() bool { return k.count() == 600 })
		assert.Empty(t, k.offsets("t", 1))
		at, held := c.Position("t", 1)
		assert.True(t, held, "the paused partition must keep its claim")
		assert.Zero(t, at)
		assert.Equal(t, 4, holds(m))
		epochs := m.State().Keys

		c.Resume("t", 1)
		eventually(t, "all messages", func() bool { return k.count() == 800 })
		assert.Equal(t, upTo(200), k.offsets("t", 1))
		for i, now := range m.State().Keys {
			assert.Equal(t, epochs[i].Epoch, now.Epoch, "no partition must have been claimed again")
		}
	})
}

func TestAPausedPartitionIsNotFetched(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t", "u")
		k := collect(t, c)
		c.Pause("t")
		b.ProduceNumbered("u", 4, 0, 10)
		eventually(t, "the other topic", func() bool { return k.count() == 40 })
		fetched := func() (n int64) {
			for _, cl := range c.running() {
				for _, p := range cl.partitions() {
					if p.topic == "t" {
						n += p.buffer.Status().Next
					}
				}
			}
			return n
		}
		eventually(t, "every partition", func() bool { return len(c.running()) == 8 })
		b.ProduceNumbered("t", 4, 0, 10) // a fetch that was in flight when the topic was paused may still return these
		for n := 10; n < 50; n += 10 {
			b.ProduceNumbered("u", 4, n, 10)
			eventually(t, "the other topic", func() bool { return k.count() == 4*(n+10) })
		}
		b.ProduceNumbered("t", 4, 10, 10)
		for n := 50; n < 90; n += 10 {
			b.ProduceNumbered("u", 4, n, 10)
			eventually(t, "the other topic", func() bool { return k.count() == 4*(n+10) })
		}
		assert.LessOrEqual(t, fetched(), int64(40))
		c.Resume("t")
		eventually(t, "all messages", func() bool { return k.count() == 360+80 })
	})
}

func TestPauseOfATopicAppliesToPartitionsAddedLater(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		k := collect(t, c)
		c.Pause("t")
		c.Resume("t", 5)
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 0, 10)
		eventually(t, "the new partitions", func() bool { return len(c.startedPartitions()) == 6 })
		eventually(t, "the messages of the resumed partition", func() bool { return k.count() == 10 })
		_, held := c.Position("t", 4)
		assert.True(t, held)
		assert.Equal(t, upTo(10), k.offsets("t", 5))
		c.Resume("t")
		eventually(t, "all messages", func() bool { return k.count() == 60 })
	})
}

func TestPauseWithdrawsTheMessageInTheChannel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		messages := c.ConsumeChannel()
		eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == 0 })
		c.Pause("t", 0)
		select {
		case m := <-messages:
			assert.Fail(t, "a paused partition delivered a message", "%d", m.Offset)
		case <-time.After(50 * time.Millisecond):
		}
		c.Resume("t", 0)
		for want := range int64(10) {
			select {
			case m := <-messages:
				assert.Equal(t, want, m.Offset)
			case <-time.After(patience):
				require.Fail(t, "no message arrived")
			}
		}
	})
}

// waitForTopicClaims reads TopicClaims until it reports exactly the given topics.
func waitForTopicClaims(t *testing.T, c *Consumer, topics ...string) {
	t.Helper()
	want := map[string]bool{}
	for _, topic := range topics {
		want[topic] = true
	}
	eventually(t, "TopicClaims to report exactly the expected topics", func() bool {
		select {
		case got, open := <-c.TopicClaims():
			require.True(t, open)
			if !assert.ObjectsAreEqual(want, got) {
				return false
			}
			now, err := c.GetCurrentTopicClaims()
			require.NoError(t, err)
			return assert.ObjectsAreEqual(want, now)
		default:
			return false
		}
	})
}

func TestTopicClaimsTracksOwnedTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		whole := ConsumerOptions{ClaimEntireTopic: true, RestartGrace: time.Minute}
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, whole, "t", "u")
		waitForTopicClaims(t, c1, "t", "u")
		m2 := b.marshaler("b", shortLease)
		c2 := b.consumer(m2, whole, "t", "u")
		var one, other string
		eventually(t, "one topic each", func() bool {
			first, err := c1.GetCurrentTopicClaims()
			require.NoError(t, err)
			second, err := c2.GetCurrentTopicClaims()
			require.NoError(t, err)
			for topic := range first {
				one = topic
			}
			for topic := range second {
				other = topic
			}
			return len(first) == 1 && len(second) == 1 && one != other
		})
		waitForTopicClaims(t, c1, one)
		waitForTopicClaims(t, c2, other)

		// The second member loses its claim, and then rejoins.
		m2.group.mu.Lock()
		m2.end("forced by the test")
		m2.group.mu.Unlock()
		waitForTopicClaims(t, c2)
		m2.group.mu.Lock()
		m2.rejoin()
		m2.group.mu.Unlock()
		require.True(t, c1.Terminate(true))
		assert.Empty(t, <-c1.TopicClaims(), "the last map must be empty")
		_, open := <-c1.TopicClaims()
		assert.False(t, open)
		waitForTopicClaims(t, c2, "t", "u")

		// After Terminate(false), the topics stay claimed.
		require.True(t, c2.Terminate(false))
		_, open = <-c2.TopicClaims()
		assert.False(t, open, "the channel must close without another map")
		kept, err := c2.GetCurrentTopicClaims()
		require.NoError(t, err)
		assert.Equal(t, map[string]bool{"t": true, "u": true}, kept)
	})
}

func TestTopicClaimsReplacesAnUnreadMapWithTheLatest(t *testing.T) {
	tc := newTopicClaims()
	tc.set(map[string]bool{})
	select {
	case <-tc.channel:
		assert.Fail(t, "received a map although nothing has changed")
	default:
	}
	tc.set(map[string]bool{"t": true})
	tc.set(map[string]bool{"t": true, "u": true})
	got := <-tc.channel
	assert.Equal(t, map[string]bool{"t": true, "u": true}, got)
	got["mine"] = true
	assert.NotContains(t, tc.get(), "mine", "the application must get its own copy")
	tc.get()["mine"] = true
	assert.NotContains(t, tc.get(), "mine")
}

// late has a CommitInterval so long that no periodic commit reaches the coordination topic during a test.
var late = ConsumerOptions{CommitInterval: time.Minute}

// inOrder reads and commits messages, and checks that each partition's offsets have no gaps or duplicates.
type inOrder struct {
	t    *testing.T
	ctx  context.Context
	next map[int32]int64
}

func newInOrder(t *testing.T) *inOrder {
	return &inOrder{t, within(t, patience), map[int32]int64{}}
}

func (o *inOrder) fetch(c *Consumer) *Message {
	msg, err := c.FetchMessage(o.ctx)
	require.NoError(o.t, err)
	assert.Equal(o.t, o.next[msg.Partition], msg.Offset, "t/%d", msg.Partition)
	return msg
}

func (o *inOrder) read(c *Consumer, n int) {
	for range n {
		msg := o.fetch(c)
		require.NoError(o.t, msg.Commit())
		o.next[msg.Partition] = msg.Offset + 1
	}
}

// beginUnwritten starts a consumer that claims a whole topic and starts at its end, offset 10. That
// start offset reaches the coordination topic only when the returned fault is removed.
func (b *testEnv) beginUnwritten(m *Marshaler, partitions int32) (*Consumer, *testutil.ActiveFault) {
	b.t.Helper()
	require.NoError(b.t, b.CreateTopic("t", partitions, nil))
	b.ProduceNumbered("t", partitions, 0, 10)
	options := late
	options.ClaimEntireTopic, options.StartOffset = true, StartLatest
	asking := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: []kmsg.Key{kmsg.ListOffsets}, Do: testutil.Freeze})
	c := b.consumer(m, options, "t")
	eventually(b.t, "the owner to look up its start offsets", func() bool { return asking.Hits() > 0 })
	unwritten := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Freeze})
	asking.Remove()
	eventually(b.t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == int(partitions) })
	return c, unwritten
}

// A drain times out, and then its handover is cancelled. That happens when the Release record has no
// effect, or when no successor is left before it is written.
func TestCancelledDrainRedeliversOnlyMessagesInFlight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 100)
		o := newInOrder(t)
		c := b.consumer(b.marshaler("a"), late, "t")
		for range 5 {
			o.read(c, 7)
			inFlight := o.fetch(c)
			c.m.group.mu.Lock()
			cl := c.m.claims[inFlight.from.key()]
			cl.drain()
			done, _ := cl.drained(cl.deadline)
			cl.resume()
			c.m.group.mu.Unlock()
			require.True(t, done)
			require.ErrorIs(t, inFlight.Commit(), ErrClaimLost)
		}
	})
}

// A Seek restarts every partition of a whole-topic claim. If a partition forgot its leader epoch, it
// would not detect that its log was truncated and has grown again, and would skip the new messages.
func TestRestartedPartitionKeepsItsLeaderEpoch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		o, options := newInOrder(t), late
		options.ClaimEntireTopic = true
		c := b.consumer(b.marshaler("a"), options, "t")
		o.read(c, 20)
		reached := func() int32 {
			for _, p := range c.startedPartitions() {
				if p.id == 0 {
					return p.buffer.Status().Reached
				}
			}
			return 0
		}
		was := reached()
		require.Positive(t, was)
		c.Pause("t", 0)
		require.NoError(t, c.Seek(o.ctx, "t", 1, 10))
		eventually(t, "both partitions to restart", func() bool { return len(c.Stats().Partitions) == 2 })
		assert.Equal(t, was, reached())
	})
}

// A Seek changes the claim's epoch, so a Release that is being written has no effect. The member keeps
// its lease, but restarts the claim only when it knows the outcome of that Release.
func TestSeekThatVoidsAReleaseLosesNoMessagesOfOtherPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		o, m, tool := newInOrder(t), b.marshaler("a"), b.marshaler("tool")
		c, unwritten := b.beginUnwritten(m, 3)
		cl := c.running()[0]
		m.group.mu.Lock()
		m.handle(m.member.ReleaseUnfit(cl.key, cl.epoch, m.cluster.clock.Now()))
		m.group.mu.Unlock()
		eventually(t, "the drain to finish", func() bool { return !cl.draining.Load() && !cl.open.Load() })
		b.ProduceNumbered("t", 3, 10, 5)
		require.NoError(t, tool.Seek(o.ctx, "t", 0, 10))
		require.NoError(t, tool.Seek(o.ctx, "t", 1, 3), "a second Seek while the Release is pending")
		unwritten.Remove()
		o.next = map[int32]int64{0: 10, 1: 3, 2: 10}
		o.read(c, 22)
	})
}

func TestRunHandlesNothingUntilThePatternExcludesItsDeadLetters(t *testing.T) {
	t.Parallel() // on the real clock, because the fake one stops while a goroutine waits for a lock
	b := newEnv(t)
	b.CreateFilled("dlq", 1)
	m := b.marshaler("a", WithLease(lease.MaxTTL, 0))
	c := b.consumer(m, ConsumerOptions{TopicPattern: regexp.MustCompile("dlq")})
	eventually(t, "the partition", func() bool { return len(c.startedPartitions()) == 1 })
	p := c.startedPartitions()[0]
	eventually(t, "its message", func() bool { return p.buffer.Status().Batches > 0 })

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	m.group.mu.Lock() // blocks Run before it changes the subscription
	defer m.group.mu.Unlock()
	handled := make(chan *Message, 1)
	running.Go(func() {
		handler := func(_ context.Context, msg *Message) error { handled <- msg; return nil }
		assert.NoError(t, c.Run(t.Context(), handler, RunOptions{DeadLetterTopic: "dlq"}))
	})
	eventually(t, "the runner", func() bool { return c.runner.Load() != nil })
	p.Ready()
	assert.Never(t, func() bool { return len(handled) > 0 }, 200*time.Millisecond, 10*time.Millisecond)
}

// heldNow returns the partitions and topics that this instance owns. It does not go by the client ID,
// which another instance may have too.
func (m *Marshaler) heldNow() (keys []lease.Key) {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	for k, c := range m.claims {
		if !c.isOver() {
			keys = append(keys, k)
		}
	}
	return keys
}

// A partition stops counting when it is handed over, when its silent owner is evicted and when its
// owner terminates. Partitions of a topic that has since been re-created do not count either.
func TestLagAndLoadCountOnlyOwnedPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		const n = 25
		b.ProduceNumbered("t", 4, 0, n)
		m1 := b.marshaler("p", shortLease)
		o := ConsumerOptions{LagInterval: 100 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}
		c1 := b.consumer(m1, o, "t")
		sums := func(load1, load2, lag int, c2 *Consumer) func() bool {
			return func() bool {
				return c1.GetCurrentLoad() == load1 && c2.GetCurrentLoad() == load2 && c1.GetCurrentLag()+c2.GetCurrentLag() == int64(lag) &&
					c1.GetCurrentLag() == int64(lag)/4*int64(load1)
			}
		}
		eventually(t, "member p to own all partitions", func() bool { return c1.GetCurrentLoad() == 4 && c1.GetCurrentLag() == 4*n })
		m2 := b.marshaler("q")
		c2 := b.consumer(m2, o, "t")
		eventually(t, "two partitions to be handed over", sums(2, 2, 4*n, c2))
		f := b.Faults().Add(testutil.Fault{Client: "p", Keys: testutil.Writes, Do: testutil.Drop})
		eventually(t, "the silent member to lose its partitions", sums(0, 4, 4*n, c2))
		b.ProduceNumbered("t", 4, n, n)
		eventually(t, "the lag to include the new messages", sums(0, 4, 8*n, c2))
		f.Remove()
		eventually(t, "two partitions each again", sums(2, 2, 8*n, c2))
		held := c1.m.heldNow()
		at := held[0].Partition
		require.NoError(t, c1.Seek(within(t, patience), "t", at, 2*n))
		eventually(t, "the lag to exclude what the Seek skipped", func() bool { return c1.GetCurrentLag()+c2.GetCurrentLag() == 6*n && c1.GetCurrentLoad() == 2 })
		require.NoError(t, b.RecreateTopic("t", 4, nil))
		b.ProduceNumbered("t", 4, 0, 5)
		eventually(t, "the lag of the re-created topic only", sums(2, 2, 20, c2))
		m1.Terminate()
		eventually(t, "member q to own all partitions", sums(0, 4, 20, c2))
		m2.Terminate()
		assert.Zero(t, c2.GetCurrentLag())
		assert.Zero(t, c2.GetCurrentLoad())
	})
}

// Each lost claim is logged in one line that says what an operator needs: the partition, the reason,
// its committed offset and its new owner.
func TestLostClaimIsLoggedOnceWithDetails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		m1 := b.marshaler("p", shortLease, WithLogger(log))
		heard := listen(t, m1)
		c1 := b.consumer(m1, ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		k := collect(t, c1)
		eventually(t, "all messages to be committed", func() bool { return k.count() == 40 && c1.Lag() == 0 })
		require.NoError(t, c1.Flush(within(t, patience)))
		f := b.Faults().Add(testutil.Fault{Client: "p", Do: testutil.Freeze})
		m2 := b.marshaler("q")
		c2 := b.consumer(m2, ConsumerOptions{}, "t")
		eventually(t, "member q to own all partitions", func() bool { return holds(m2) == 4 && len(c2.Stats().Partitions) == 4 })
		f.Remove()
		eventually(t, "member p to lose its claims", func() bool { return len(heard.of(ClaimLost)) == 4 })
		for p := range int32(4) {
			name := fmt.Sprintf("claim of t/%d lost: ", p)
			eventually(t, "the warning", func() bool { return seen.Count("warning", name) == 1 })
			assert.True(t, seen.WaitFor("warning: marshal: "+name, "its committed offset was 10"), name)
		}
		for _, e := range heard.of(ClaimLost) {
			assert.EqualValues(t, 10, e.Offset)
			assert.Equal(t, "t", e.Topic)
			assert.ErrorIs(t, e.Err, ErrClaimLost)
			assert.Positive(t, e.Token)
		}
		assert.Zero(t, seen.Count("error", ""))

		// If another instance has taken over a single claim, the event names it from the world state.
		m2.group.mu.Lock()
		defer m2.group.mu.Unlock()
		for key, c := range m2.claims {
			w := m2.group.Log().World()
			l, _ := w.Lease(key)
			was := m2.instance
			m2.instance[0]++ // as if the lease were another's
			e := m2.loss(key, c, "taken over")
			m2.instance = was
			assert.Equal(t, l.Instance.String(), e.Instance)
			assert.Equal(t, "q", e.Client)
			assert.Contains(t, e.Text, "taken over; its committed offset was")
			assert.Contains(t, e.Text, "q ("+l.Instance.String()+") holds it now")
			break
		}
	})
}

// A method that has no context and no documented time limit must return from memory, even while no broker responds.
func TestStatusDoesNotWaitForBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, open := newFixtures(t)
		s := open()
		log := logrus.New()
		log.SetOutput(io.Discard)
		whole := b.consumer(b.marshaler("s-whole", WithLogger(log)), ConsumerOptions{ClaimEntireTopic: true}, "free")
		eventually(t, "the topic to be claimed", func() bool { topics, _ := whole.GetCurrentTopicClaims(); return topics["free"] })
		f := b.Faults().Add(testutil.Fault{Client: "s*", Do: testutil.Freeze})
		defer f.Remove()
		require.NoError(t, f.Wait(within(t, patience), 2))
		calls := map[string]func(){
			"GetCurrentTopicClaims of a topic": func() { _, _ = whole.GetCurrentTopicClaims() },
			"GetCurrentLoad of a topic":        func() { whole.GetCurrentLoad() },
			"PrintState of a topic":            whole.PrintState,
		}
		takes := takesContext()
		for name, m := range methods {
			if !takes[name] && m.limit == 0 && !m.needsOwnFixture {
				calls[name] = func() { m.call(s, nil) }
			}
		}
		for name, call := range calls {
			began := time.Now()
			for range 100 {
				call()
			}
			assert.Zero(t, time.Since(began), "%s must not block", name)
		}
		assert.GreaterOrEqual(t, len(calls), 30)
	})
}

// hungConsumer returns a consumer whose only goroutine hangs on a message, and that message. The
// consumer has released its stalled partitions to another member.
func hungConsumer(t *testing.T, take func(*testing.T, *Consumer) *Message) (*Consumer, *Message) {
	b := newEnv(t, "t")
	b.ProduceNumbered("t", 4, 0, 10)
	m := b.marshaler("hung")
	c := b.consumer(m, stallOptions, "t")
	eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
	heard := listen(t, c)
	msg := take(t, c)
	heard.wait(t, ClaimStalled)
	k := collect(t, b.consumer(b.marshaler("well"), stallOptions, "t"))
	eventually(t, "the stalled claim to end", func() bool { return c.monitor.Problem(0) != nil })
	eventually(t, "the other member to handle the message", func() bool { return slices.Contains(k.offsets("t", msg.Partition), msg.Offset) })
	eventually(t, "the hung consumer to have no stalled partition left", func() bool {
		return !slices.ContainsFunc(c.startedPartitions(), func(p *partition) bool { return p.stalledFor() > 0 })
	})
	return c, msg
}

func fetchOne(t *testing.T, c *Consumer) *Message { return hold(t, c, 1)[0] }

func fromChannel(_ *testing.T, c *Consumer) *Message { return <-c.ConsumeChannel() }

func TestHealthyReportsAReleasedStallUntilTheApplicationIsActive(t *testing.T) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for name, s := range map[string]struct {
		take     func(*testing.T, *Consumer) *Message
		activity func(*testing.T, *Consumer, *Message)
	}{
		"FetchMessage":   {fetchOne, func(_ *testing.T, c *Consumer, _ *Message) { _, _ = c.FetchMessage(ended) }},
		"Message.Commit": {fetchOne, func(t *testing.T, _ *Consumer, m *Message) { assert.ErrorIs(t, m.Commit(), ErrClaimLost) }},
		"Batch.Commit":   {fetchOne, func(_ *testing.T, _ *Consumer, m *Message) { _ = (&Batch{Messages: []Message{*m}}).Commit() }},
		"Batches": {fetchOne, func(_ *testing.T, c *Consumer, _ *Message) {
			for range c.Batches(ended) { // polls once
			}
		}},
		"Commit of a message from the channel": {fromChannel, func(_ *testing.T, _ *Consumer, m *Message) { _ = m.Commit() }},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			c, msg := hungConsumer(t, s.take)
			for range 3 {
				require.ErrorIs(t, c.Healthy(), ErrStalled)
				require.ErrorIs(t, c.m.Healthy(), ErrStalled)
				require.ErrorContains(t, c.Healthy(), "t/")
				testenv.WaitTicks(t, 1, stallOptions.StallTimeout/4)
			}
			s.activity(t, c, msg)
			eventually(t, "Healthy to stop reporting the stall", func() bool { return !errors.Is(c.Healthy(), ErrStalled) })
		})
	}
}

func TestHealthyCountsWaitingForAMessageAsActivity(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := hungConsumer(t, fetchOne)
		require.ErrorIs(t, c.Healthy(), ErrStalled)
		c.Pause("t")
		k := collect(t, c)
		eventually(t, "the reader to block", func() bool { return c.liveness.Asking.Load() == 1 })
		c.liveness.NoteHang(new(stalls.Hang)) // another goroutine hangs while the reader waits
		require.NotErrorIs(t, c.Healthy(), ErrStalled)
		k.stop()
		assert.Zero(t, c.liveness.Asking.Load())
		require.NotErrorIs(t, c.Healthy(), ErrStalled)
	})
}

func TestHealthyDoesNotCountWaitingForClaimsAsActivity(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := hungConsumer(t, fetchOne)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		for range c.Claims(ctx) {
		}
		require.ErrorIs(t, c.Healthy(), ErrStalled)
	})
}

// Receiving from ConsumeChannel shows that the application is active. It does not count when Marshal
// puts a message in the channel or withdraws it.
func TestHealthyCountsReceivingFromTheChannelAsActivity(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		<-c.ConsumeChannel()
		eventually(t, "the next message in the channel", func() bool { return c.dispatcher.offering() == 1 })
		c.liveness.NoteHang(new(stalls.Hang))
		c.Pause("t")
		eventually(t, "the message to be withdrawn", func() bool { return c.dispatcher.offering() == -1 })
		c.Resume("t")
		eventually(t, "the message to be in the channel again", func() bool { return c.dispatcher.offering() == 1 })
		require.ErrorIs(t, c.Healthy(), ErrStalled)
		<-c.ConsumeChannel()
		<-c.ConsumeChannel() // the first receive may be mistaken for a withdrawal
		eventually(t, "Healthy to return nil", func() bool { return c.Healthy() == nil })
	})
}

func TestReadLagWaitsForTheFirstAssignment(t *testing.T) {
	owner := func(b *testEnv, client string, o ConsumerOptions, options ...Option) *Consumer {
		c := b.consumer(b.marshaler(client, options...), o, "t")
		eventually(b.t, "the first owner to start", func() bool { return c.Lag() == 100 })
		return c
	}
	crashed := func(client string) func(*testEnv) {
		return func(b *testEnv) {
			m := owner(b, client, ConsumerOptions{GreedyClaims: true}, shortLease).m
			m.cancel()
			assert.Error(b.t, m.Close(within(b.t, 10*time.Millisecond)))
		}
	}
	for name, tt := range map[string]struct {
		before  func(*testEnv)
		options ConsumerOptions
		want    int64
	}{
		"alone":                 {want: 100},
		"whole topic":           {options: ConsumerOptions{ClaimEntireTopic: true}, want: 100},
		"MaximumClaims":         {options: ConsumerOptions{MaximumClaims: 1}, want: 25},
		"by handover":           {before: func(b *testEnv) { owner(b, "b", ConsumerOptions{}) }, want: 50},
		"empty":                 {before: func(b *testEnv) { owner(b, "b", ConsumerOptions{GreedyClaims: true}) }},
		"after its own crash":   {before: crashed("a"), want: 100},
		"after another's crash": {before: crashed("b"), want: 100},
		"after a restart": {want: 100, before: func(b *testEnv) {
			c := owner(b, "a", ConsumerOptions{})
			c.Terminate(false)
			c.m.Terminate()
		}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 25)
			if tt.before != nil {
				tt.before(b)
			}
			lag, err := b.consumer(b.marshaler("a"), tt.options, "t").ReadLag(within(t, patience))
			require.NoError(t, err)
			assert.Equal(t, tt.want, lag)
		})
	}
}

func TestLagOfAPartitionThatIsOutOfRangeIsNotZero(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a")
		o := ConsumerOptions{OnOutOfRange: FailOutOfRange, LagInterval: 100 * time.Millisecond}
		c := b.consumer(m, o, "t")
		eventually(t, "lag", func() bool { return c.Lag() == 10 })
		m.withMember(func(now member.Now) member.Output { // bypasses Seek, which would not accept an offset out of range
			return m.member.Seek(lease.Key{Topic: "t"}, lease.TopicID{}, 500, lease.NoEpoch, now)
		})
		eventually(t, "the offset to be out of range", func() bool { return m.State().Keys[0].Next == 500 && c.Lag() == 10 })
		b.ProduceNumbered("t", 1, 10, 5)
		eventually(t, "the lag to cover the whole partition", func() bool { return c.Lag() == 15 })
		lag, err := c.ReadLag(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 15, lag)
		require.NoError(t, c.Seek(ctx, "t", 0, 12))
		eventually(t, "the offset to be in range again", func() bool { return c.Lag() == 3 })
	})
}

var poisonOptions = ConsumerOptions{StallTimeout: 500 * time.Millisecond, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}

// The workers keep polling, so only the partition with the uncommitted message moves.
func TestPoisonMessageAtALaterOffsetMovesAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		log, seen := testenv.CaptureLogs(t)
		var visits [2]atomic.Int32
		for _, client := range []string{"a", "b"} {
			c := b.consumer(b.marshaler(client, WithLogger(log)), poisonOptions, "t")
			collectBut(t, c, func(m *Message) bool { return visits[m.Offset].Add(1) == 1 })
			eventually(t, "an owner", func() bool { return c.m.IsClaimed("t", 0) })
		}
		b.ProduceNumbered("t", 1, 0, 1)
		b.WaitCommitted("t", 0, 1)
		collect(t, b.consumer(b.marshaler("c"), poisonOptions, "t"))
		b.ProduceNumbered("t", 1, 1, 1)
		b.WaitCommitted("t", 0, 2)
		assert.Equal(t, 2, seen.Count("warning", "releasing the partition to"))
		assert.False(t, seen.Has("warning", "releasing its partitions"))
	})
}

var stallOptions = ConsumerOptions{StallTimeout: 150 * time.Millisecond, CommitInterval: 20 * time.Millisecond, DrainTimeout: 50 * time.Millisecond}

// A member without peers keeps a stalled partition. It still delivers the later messages, and the stall
// ends when the stuck message is committed.
func TestStalledPartitionStaysWithTheOnlyMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", WithLogger(log))
		var mu sync.Mutex
		var stuck *Message
		c := b.consumer(m, stallOptions, "t")
		k := collectBut(t, c, func(m *Message) bool {
			mu.Lock()
			defer mu.Unlock()
			if m.Offset == 3 {
				stuck = m
			}
			return m.Offset == 3
		})
		eventually(t, "the warning", func() bool { return seen.Has("warning", "t/0: offset 3 is still uncommitted") })
		eventually(t, "the messages after the stuck one", func() bool { return k.count() == 10 })
		p := c.startedPartitions()[0]
		assert.GreaterOrEqual(t, p.stalledFor(), stallOptions.StallTimeout)
		epoch := keyOf(m, "t", 0).Epoch
		assert.GreaterOrEqual(t, keyOf(m, "t", 0).Stalled, stallOptions.StallTimeout)
		require.ErrorIs(t, c.Healthy(), ErrStalled)
		mu.Lock()
		require.NoError(t, stuck.Commit())
		mu.Unlock()
		eventually(t, "the stall to end", func() bool { return p.stalledFor() == 0 })
		assert.Equal(t, epoch, keyOf(m, "t", 0).Epoch)
		assert.Zero(t, keyOf(m, "t", 0).Stalled)
		require.NoError(t, c.Healthy())
		assert.Equal(t, 1, seen.Count("warning", "is still uncommitted"), "the stall must be logged once")
	})
}
