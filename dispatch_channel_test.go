package marshal

import (
	"errors"
	"maps"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/stalls"
	"github.com/kafka-marshal/marshal/internal/consume/start"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// receive receives n messages from a topic with one partition, and checks that their offsets count up from from.
func receive(t *testing.T, ch <-chan *Message, from, n int64) (ms []*Message) {
	t.Helper()
	for want := from; want < from+n; want++ {
		select {
		case m := <-ch:
			require.Equal(t, want, m.Offset)
			ms = append(ms, m)
		case <-time.After(patience):
			require.Fail(t, "no message arrived", "%d", want)
		}
	}
	return ms
}

// hasSecond reports whether the dispatcher is sending a second message, behind the one that the channel buffers.
func (r *dispatcher) hasSecond() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.second != nil
}

// expireLease makes m's lease invalid, as a suspended machine does, until restore is called.
func (b *testEnv) expireLease(m *Marshaler) (restore func()) {
	renewals := b.Faults().Add(testutil.Fault{Client: m.ClientID(), Keys: testutil.Writes, Do: testutil.Freeze})
	m.cluster.clock.WallOffset.Store(int64(time.Hour))
	time.Sleep(wallEvery) // a recent reading of the wall clock would be reused
	return func() {
		m.cluster.clock.WallOffset.Store(0)
		renewals.Remove()
	}
}

func TestCommitPutsTheNextMessageInConsumeChannel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1000)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		for i := range int64(900) {
			require.NoError(t, receive(t, ch, i, 1)[0].Commit())
			require.Len(t, ch, 1, "after committing offset %d", i)
			require.False(t, c.dispatcher.hasSecond())
		}
	})
}

func TestConsumeChannelQueuesASecondMessageOnlyWhileCommitsLag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 2*maxSendAhead)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		held := receive(t, ch, 0, 1)
		eventually(t, "the next message in the channel", func() bool { return c.dispatcher.offering() == 1 })
		require.Never(t, c.dispatcher.hasSecond, 3*pumpPollFactor*pumpPollMin, pumpPollMin, "one message in flight is normal, and must not start sending ahead")
		held = append(held, receive(t, ch, 1, 9)...)
		eventually(t, "a second waiting message", c.dispatcher.hasSecond)

		c.Pause("t")
		require.Empty(t, ch, "Pause must withdraw both messages")
		require.False(t, c.dispatcher.hasSecond())
		c.Resume("t")
		held = append(held, receive(t, ch, 10, 90)...)
		for _, m := range held {
			require.NoError(t, m.Commit())
		}
		at := int64(100)
		for ; c.dispatcher.hasSecond() && at < 2*maxSendAhead-1; at++ {
			require.NoError(t, receive(t, ch, at, 1)[0].Commit())
		}
		require.Less(t, at, int64(2*maxSendAhead-1), "sending ahead must stop once each message is committed right away")
	})
}

// A process that was frozen or suspended resumes in the middle of a message. It commits that message
// before it receives the next, and must not receive one that has waited in the channel since before the
// lease expired.
func TestCommitWithdrawsChannelMessagesAfterTheLeaseExpires(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		m := b.marshaler("a", WithLease(20*time.Second, 2*time.Second)) // no heartbeat is due during this test
		c := b.consumer(m, ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		at := int64(0)
		for _, commits := range []bool{true, false} { // with one waiting message, and then with two
			held := receive(t, ch, at, 1)
			if !commits {
				held = append(held, receive(t, ch, at+1, 9)...)
				eventually(t, "a second waiting message", c.dispatcher.hasSecond)
			}
			at += int64(len(held))
			eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == at })
			restore := b.expireLease(m)
			require.False(t, c.dispatcher.refilled(), "a Commit that saw the channel empty a moment ago must still check the lease")
			require.NoError(t, held[0].Commit())
			require.Empty(t, ch)
			require.False(t, c.dispatcher.hasSecond())
			restore()
			for _, msg := range held[1:] {
				require.NoError(t, msg.Commit())
			}
			c.dispatcher.ready.wake() // as the next renewal does
		}
		receive(t, ch, at, 1)
	})
}

// A partition may be paused or resumed at any moment, even while its messages are being withdrawn from the channel.
func TestChannelKeepsOrderWhenWithdrawalsRaceWithPauses(t *testing.T) {
	t.Parallel() // on the real clock, because the fake one stops while a goroutine spins
	b := newEnv(t)
	b.CreateFilled("t", 2000)
	c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
	eventually(t, "the partition to start", func() bool { return len(c.Stats().Partitions) == 1 })
	p := c.startedPartitions()[0]
	var disturbing sync.WaitGroup
	over := make(chan struct{})
	for _, disturb := range []func(){c.dispatcher.retract, func() {
		p.paused.Store(true)
		p.paused.Store(false)
		p.Ready()
	}} {
		disturbing.Go(func() {
			for !testenv.IsClosed(over) {
				disturb()
			}
		})
	}
	defer disturbing.Wait()
	defer close(over)
	for at := int64(0); at < 2000; at += 10 {
		for _, m := range receive(t, c.ConsumeChannel(), at, 10) {
			require.NoError(t, m.Commit())
		}
	}
}

// An application that receives several messages before it commits must wait for the pump's poll only
// occasionally, not for each message. The pump is the goroutine that fills the channel. With
// StrictOrdering, the application can receive one message of each partition before it must commit.
func TestChannelDoesNotSlowAReceiverThatCommitsInGroups(t *testing.T) {
	for name, of := range map[string]struct {
		partitions int32
		strict     bool
		group      int
	}{
		"groups of 2, 1 partition":          {1, false, 2},
		"groups of 10, 4 partitions":        {4, false, 10},
		"groups of 2, 2 partitions, strict": {2, true, 2}, "groups of 4, 4 partitions, strict": {4, true, 4},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", of.partitions, nil))
			b.ProduceNumbered("t", of.partitions, 0, 2000/int(of.partitions))
			m := b.marshaler("a", func(s *settings) { s.pumpPoll = patience / 20 })
			c := b.consumer(m, ConsumerOptions{StrictOrdering: of.strict}, "t")
			eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == int(of.partitions) })
			ch, held, n := c.ConsumeChannel(), []*Message(nil), 0
			for over := time.After(patience); n < 2000; n++ {
				select {
				case msg := <-ch:
					held = append(held, msg)
				case <-over:
					require.Fail(t, "delivery is too slow", "after %d messages", n)
				}
				if len(held) == of.group {
					for _, msg := range held {
						require.NoError(t, msg.Commit())
					}
					held = held[:0]
				}
			}
		})
	}
}

// A process that was frozen while it handled a message must find at most one message waiting.
func TestConsumeChannelQueuesOnlyOneMessageForASlowReceiver(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == 0 })
		testenv.WaitTicks(t, 1, 2*pumpPollFactor*pumpPollMin) // the application starts receiving a little later
		for range 30 {
			m := <-ch
			testenv.WaitTicks(t, 1, 2*pumpPollFactor*pumpPollMin)
			require.False(t, c.dispatcher.hasSecond())
			require.NoError(t, m.Commit())
		}
	})
}

func TestWithdrawingAChannelMessageWaitsForAConcurrentWithdrawal(t *testing.T) {
	t.Parallel() // on the real clock, because the fake one stops while a goroutine waits for a lock
	b := newEnv(t)
	b.CreateFilled("t", 100)
	c := b.consumer(b.marshaler("a", WithLease(20*time.Second, 0)), ConsumerOptions{}, "t")
	c.ConsumeChannel()
	eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == 0 })
	var given *Claim
	eventually(t, "the claim", func() bool { // the claim is available to Claims only after its fetching has started
		c.dispatcher.mu.Lock()
		defer c.dispatcher.mu.Unlock()
		given = c.dispatcher.nextUnyielded() // as nextClaim does
		return given != nil
	})
	given.dispatcher.mu.Lock() // keeps the first withdrawal from requeueing the message
	var both sync.WaitGroup
	both.Go(c.dispatcher.retract)
	eventually(t, "the message to leave the channel", func() bool { return len(c.dispatcher.channel) == 0 })
	second := make(chan struct{})
	both.Go(func() { c.dispatcher.retract(); close(second) })
	select {
	case <-second:
		assert.Fail(t, "the second withdrawal returned before the message was requeued")
	case <-time.After(50 * time.Millisecond):
	}
	given.dispatcher.mu.Unlock()
	both.Wait()
}

func TestRejectedCommitAlsoWithdrawsChannelMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 2, 0, 100)
		m := b.marshaler("a", WithLease(20*time.Second, 2*time.Second))
		c := b.consumer(m, ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
		msg := <-ch
		eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() >= 0 })
		restore := b.expireLease(m)
		msg.from.end(ErrClaimLost) // as if its claim were in the middle of ending
		require.ErrorIs(t, msg.Commit(), ErrClaimLost)
		assert.Empty(t, ch)
		restore()
	})
}

// A message that waits in the channel is not in flight. So an application may leave it there without
// losing the partition, and the wait is not counted as time spent handling the message.
func TestAnApplicationThatReceivesNothingKeepsItsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		o := stallOptions
		m := b.marshaler("a")
		heard := listen(t, m)
		c := b.consumer(m, o, "t")
		ch := c.ConsumeChannel()
		first, second := <-ch, <-ch
		require.NoError(t, first.Commit())
		require.NoError(t, second.Commit())
		b.consumer(b.marshaler("b"), o, "t").ConsumeChannel()
		eventually(t, "two partitions and a message in the channel", func() bool { return claimCount(m) == 2 && offer(c.dispatcher) != nil })
		eventually(t, "Healthy to report the stall", func() bool { return errors.Is(c.Healthy(), ErrStalled) }) // takes several times StallTimeout
		assert.ErrorContains(t, c.Healthy(), "the application is not reading")
		assert.Equal(t, 2, claimCount(m))
		assert.Empty(t, heard.Of(ClaimGivenUp))
		for _, p := range c.Stats().Partitions {
			assert.Zero(t, p.InFlight)
		}
	})
}

// The message in the channel is the oldest undelivered one of its partition. If it stayed there, it
// would hold back the committed offset and look like a message in flight.
func TestFetchMessageAndBatchesTakeTheChannelMessageFirst(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1000)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		ch, next := c.ConsumeChannel(), int64(0)
		for range 20 {
			held := receive(t, ch, next, 10)
			next += 10
			eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == next })
			for range 10 {
				m, err := c.FetchMessage(within(t, patience))
				require.NoError(t, err)
				require.Equal(t, next, m.Offset)
				held = append(held, m)
				next++
			}
			eventually(t, "another message in the channel", func() bool { return c.dispatcher.offering() == next })
			for batch, err := range c.Batches(within(t, patience)) {
				require.NoError(t, err)
				require.Equal(t, next, batch.Messages[0].Offset)
				next += int64(len(batch.Messages))
				require.NoError(t, batch.Commit())
				break
			}
			for _, m := range held {
				require.NoError(t, m.Commit())
			}
			if next > 900 {
				break
			}
		}
		require.NoError(t, c.Flush(within(t, patience)))
		assert.Equal(t, next, b.CommittedSum("t", 1))
	})
}

func TestConsumeChannelSurvivesConcurrentReceiveWithdrawalAndStop(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{}, "t")
		eventually(t, "the partition", func() bool { return len(c.running()) == 1 && len(c.running()[0].partitions()) == 1 })
		key := c.running()[0].key
		m.group.mu.Lock()
		cl := newClaim(m, &member.Action{Key: key})
		m.group.mu.Unlock()
		for range 3000 {
			r := newDispatcher(m.cluster.clock, &m.deadline, new(stalls.Liveness))
			cl.dispatcher.Store(r)
			p := newPartition(cl, 9, start.Position{}, 10)
			r.current, r.chunk = p, []Message{{from: p}, {from: p}, {from: p}}
			r.pumping.Store(true)
			var wg sync.WaitGroup
			wg.Go(func() { r.pump(pumpPollMin) })
			<-r.channel
			wg.Go(func() {
				for msg := range r.channel {
					assert.NotNil(t, msg)
				}
			})
			wg.Go(r.stop)
			wg.Go(func() { r.retract() })
			wg.Wait()
		}
	})
}

// claimEndings lists the ways in which a claim ends with an event. Each needs the group's lock.
var claimEndings = map[string]func(*claim){
	"lost":                func(cl *claim) { cl.m.lose(cl.key, cl, "a test") },
	"restarted by a Seek": func(cl *claim) { cl.sought = true; cl.m.lose(cl.key, cl, "") },
	"released":            func(cl *claim) { cl.m.act(&member.Action{Kind: member.Finish, Key: cl.key}) },
}

// offeringClaim returns a claim whose second message waits in the consumer's channel.
func offeringClaim(t *testing.T) (*claim, <-chan *Message) {
	b := newEnv(t)
	b.CreateFilled("t", 10)
	m := b.marshaler("a")
	c := b.consumer(m, ConsumerOptions{}, "t")
	ch := c.ConsumeChannel()
	require.NoError(t, (<-ch).Commit())
	eventually(t, "a message in the channel", func() bool { return offer(c.dispatcher) != nil })
	t.Cleanup(func() { b.Crash(m) }) // the member does not know that the claim has ended, so Terminate would wait for its release
	return c.running()[0], ch
}

func TestChannelDeliversNothingFromAnEndedClaim(t *testing.T) {
	t.Parallel() // on the real clock, because the fake one stops while a goroutine waits for a lock
	endings := maps.Clone(claimEndings)
	endings["the topic recreated"] = func(cl *claim) { cl.restart(ErrClaimLost) }
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cl, ch := offeringClaim(t)
			cl.m.group.mu.Lock() // so that no other goroutine can withdraw the message
			defer cl.m.group.mu.Unlock()
			end(cl)
			select {
			case late := <-ch:
				assert.Fail(t, "received a message of a claim that has ended", late.Offset)
			case <-time.After(30 * time.Millisecond):
			}
		})
	}
}

func TestSlowerHandlerGetsFewerConsecutiveMessagesPerPartition(t *testing.T) {
	current := turn{quota: chunkSize}
	for _, step := range []struct {
		each time.Duration
		want int
	}{{time.Second, 1}, {0, 2}, {0, 4}, {usualTurn / 5, 5}, {usualTurn / 2, 2}} {
		current.next(current.began+step.each*time.Duration(current.quota), current.delivered+int64(current.quota))
		assert.Equal(t, step.want, current.quota)
		current.next(current.began+time.Hour, current.delivered)
		assert.Equal(t, step.want, current.quota, "time spent waiting for messages must not reduce the quota")
	}
}

func TestPartitionsTakeTurnsWithASlowHandler(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 200)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		eventually(t, "all messages to be fetched", func() bool {
			parts := c.startedPartitions()
			return len(parts) == 4 && !slices.ContainsFunc(parts, func(p *partition) bool { return p.buffer.Status().Next < 200 })
		})
		next := map[int32]int64{}
		for n := range 800 {
			m := <-c.ConsumeChannel()
			require.Equal(t, next[m.Partition], m.Offset)
			next[m.Partition]++
			if n < 12 {
				testenv.WaitTicks(t, 1, maxTurn/2) // simulates a slow handler
			} else {
				require.Len(t, next, 4)
			}
			require.NoError(t, m.Commit())
		}
	})
}

func TestConsumeChannelIsPolledLessOftenWhileCommitsRefillIt(t *testing.T) {
	const ms = time.Millisecond
	assert.Equal(t, ms, pollPace{neededAt: time.Hour, refills: steadyRefills}.interval(time.Hour, ms))
	assert.Equal(t, 10*ms, pollPace{refills: steadyRefills}.interval(160*ms, ms))
	assert.Equal(t, 64*ms, pollPace{refills: steadyRefills}.interval(time.Hour, ms))
	assert.Equal(t, 8*ms, pollPace{}.interval(time.Hour, ms), "commits are not known to refill the channel")
}

func TestConsumeChannelIsPolledMoreOftenOnceTheReceiverDelaysCommits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 200)
		c := b.consumer(b.marshaler("a", func(s *settings) { s.pumpPoll = 2 * time.Second }), ConsumerOptions{}, "t")
		ch := c.ConsumeChannel()
		refills := func() int {
			c.dispatcher.mu.Lock()
			defer c.dispatcher.mu.Unlock()
			return c.dispatcher.pace.refills
		}
		for range 100 {
			require.NoError(t, (<-ch).Commit())
		}
		require.Greater(t, refills(), manyRefills)
		receive(t, ch, 100, 10) // these receives wait for the goroutine that fills the channel
		assert.Zero(t, refills())
	})
}

func TestSpinningOnAMutexKeepsMutualExclusion(t *testing.T) {
	var mu sync.Mutex
	var callers sync.WaitGroup
	count := 0
	for range 8 {
		callers.Go(func() {
			for range 100 {
				lockSoon(&mu)
				before := count
				runtime.Gosched() // lets the other goroutines use up their TryLock attempts and block
				count = before + 1
				mu.Unlock()
			}
		})
	}
	callers.Wait()
	assert.Equal(t, 800, count)
}

func TestClaimEndIsReportedOnlyAfterItsChannelMessageIsWithdrawn(t *testing.T) {
	for name, end := range claimEndings {
		simulateSubtest(t, name, func(t *testing.T) {
			cl, ch := offeringClaim(t)
			m, c := cl.m, cl.consumer
			reports := func() int64 { s := c.counters.snapshot(); return s.Losses + s.Releases }

			c.dispatcher.retracting.Lock() // blocks the withdrawal
			var ending sync.WaitGroup
			ending.Go(func() {
				m.group.mu.Lock()
				defer m.group.mu.Unlock()
				end(cl)
			})
			for cl.open.Load() {
				runtime.Gosched()
			}
			assert.Zero(t, reports())
			c.dispatcher.retracting.Unlock()
			ending.Wait()
			assert.EqualValues(t, 1, reports())
			assert.Empty(t, ch)
		})
	}
}
