package marshal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/consume/topics"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// Eight members subscribe to one partition at the same moment, either from separate processes or from
// one. The first Claim record in the coordination topic wins, and the other members stay idle.
func TestFirstOfConcurrentClaimsWins(t *testing.T) {
	const members = 8
	races := int(rounds.Count(10, 3))
	for name, greedy := range map[string]bool{"greedy": true, "assigned": false} {
		for where, together := range map[string]bool{"in separate processes": false, "in one process": true} {
			simulateSubtest(t, name+" "+where, func(t *testing.T) {
				b := newEnv(t)
				var ms []*Marshaler
				shared, err := Dial("all", b.Addrs(), b.network(), WithLease(10*time.Second, 0), WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				t.Cleanup(shared.Terminate)
				for i := range members {
					if together {
						m, err := shared.NewMarshaler(fmt.Sprint(i), testGroup)
						require.NoError(t, err)
						ms = append(ms, m)
					} else {
						ms = append(ms, b.marshaler(fmt.Sprint(i), WithLease(10*time.Second, 0)))
					}
				}
				for round := range races {
					topic := fmt.Sprint("t", round)
					b.CreateFilled(topic, 1)
					ctx, cancel := context.WithCancel(within(t, patience))
					begin := make(chan struct{})
					cs := make([]*Consumer, members)
					got := make([]int, members)
					var wg sync.WaitGroup
					for i, m := range ms {
						wg.Go(func() {
							<-begin
							cs[i] = b.consumer(m, ConsumerOptions{GreedyClaims: greedy}, topic)
							for msg, err := range cs[i].Messages(ctx) {
								if !assert.NoError(t, err) || !assert.NoError(t, cs[i].CommitMessages(ctx, msg)) {
									return
								}
								if got[i]++; msg.Offset == 1 {
									cancel() // this is the last message
								}
							}
						})
					}
					close(begin)
					eventually(t, "the first message", func() bool { return keyOf(ms[0], topic, 0).Next == 1 })
					b.ProduceNumbered(topic, 1, 1, 1)
					wg.Wait()
					cancel()
					winners := 0
					for i, n := range got {
						if n > 0 {
							winners++
							assert.Equal(t, ms[i].ClientID(), keyOf(ms[0], topic, 0).Client)
						}
					}
					require.Equal(t, 1, winners, "%v", got)
					for _, c := range cs {
						c.m.wg.Go(func() { c.Terminate(true) })
					}
					for _, c := range cs {
						<-c.closed
					}
				}
				first := map[string]bool{}
				for r, err := range shared.Log(within(t, patience), testGroup) {
					require.NoError(t, err)
					if r.Kind != "claim" {
						continue
					}
					for _, c := range r.Changes { // all changes of one record concern the same partition
						if !first[c.Topic] {
							assert.Equal(t, "granted", c.Kind, "the first claim of %s: %s", c.Topic, r.Text)
						}
						first[c.Topic] = true
					}
				}
				assert.Len(t, first, races)
			})
		}
	}
}

// A lease is renewed for all partitions at once, so a process loses only one of its two partitions only
// if a record gives it to another member. Here that is a forged Release in the owner's name. Every API
// must report the loss at once, and the other partition must continue.
func TestLossOfOnePartitionIsReportedAndTheOtherContinues(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		m := b.marshaler("p", WithLease(lease.MaxTTL, 0)) // longer than the test waits, so no expiry causes the loss
		c := b.consumer(m, ConsumerOptions{CommitInterval: 10 * time.Second}, "t")
		heard := listen(t, c)
		claims := map[int32]*Claim{}
		for claim, err := range c.Claims(within(t, patience)) {
			require.NoError(t, err)
			if claims[claim.Partition] = claim; len(claims) == 2 {
				break
			}
		}
		mine, lost := take(t, claims[0], 3), take(t, claims[1], 3)
		require.NoError(t, mine[0].Commit())
		other := b.NewFakeMember(7)
		other.TTL = lease.MaxTTL
		other.Join("q")
		k := lease.Key{Topic: "t", Partition: 1}
		release := lease.Record{Kind: lease.KindRelease, Release: lease.Release{Successor: other.ID, Keys: []lease.ReleasedKey{
			{Key: k, Epoch: keyOf(m, "t", 1).Epoch, Partitions: []int32{1}, Next: []int64{7}},
		}}}
		b.forgeNext(m, func(x *testenv.FakeMember) { x.Write(release) })
		e := heard.wait(t, ClaimLost)
		eventually(t, "the end of the claim, which follows its event", func() bool { return claims[1].Context().Err() != nil })
		assert.Equal(t, []any{"t", int32(1), lost[0].Token()}, []any{e.Topic, e.Partition, e.Token})
		for _, msg := range lost {
			require.ErrorIs(t, msg.Commit(), ErrClaimLost)
			require.ErrorIs(t, context.Cause(msg.Context()), ErrClaimLost)
		}
		require.ErrorIs(t, context.Cause(claims[1].Context()), ErrClaimLost)
		require.ErrorIs(t, claims[1].Progress(within(t, patience), 5), ErrClaimLost)
		require.ErrorIs(t, c.CommitMessages(within(t, patience), lost[1]), ErrClaimLost)
		for msg, err := range claims[1].Messages(within(t, patience)) {
			require.Error(t, err, "%v", msg)
		}
		_, held := c.Position("t", 1)
		assert.False(t, held)
		assert.Equal(t, 1, c.GetCurrentLoad())
		assert.EqualValues(t, 1, c.Stats().Losses)
		assert.Equal(t, "q", keyOf(m, "t", 1).Client)

		require.NoError(t, mine[1].Commit(), "the other partition must continue")
		take(t, claims[0], 7)
		require.NoError(t, claims[0].Context().Err())
		assert.Len(t, heard.of(ClaimLost), 1)
		assert.Equal(t, claims[0].Token(), keyOf(m, "t", 0).Token)
	})
}

// The machine is suspended for a whole lease. When it wakes up, only its wall clock shows that.
func TestSuspendedWorkerDeliversNothingAfterItsLease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", shortLease)
		c := b.consumer(m, ConsumerOptions{}, "t")
		_, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		eventually(t, "more messages to be ready for delivery", func() bool { c.dispatcher.mu.Lock(); defer c.dispatcher.mu.Unlock(); return c.dispatcher.held() > 0 })
		network := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze}) // otherwise the lease would be confirmed again
		m.cluster.clock.WallOffset.Add(int64(testTTL))
		time.Sleep(wallEvery) // a real suspend takes monotonic time too, and a recent reading of the wall clock would be reused
		_, err = c.FetchMessage(within(t, 50*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		network.Remove()
		_, err = c.FetchMessage(within(t, patience))
		require.NoError(t, err)
	})
}

// The wall clock of a running process steps forward and back by hours. A step can suspend delivery
// until the next heartbeat is read back, as a machine's sleep would. Leases are timed by the monotonic
// clock, so no partition moves, and a crashed member is still evicted on time.
func TestWallClockStepMovesNoPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		const ttl = testTTL
		p, q := b.marshaler("p"), b.marshaler("q", WithLease(ttl, 0))
		cp := b.consumer(p, ConsumerOptions{CommitInterval: 50 * time.Millisecond}, "t")
		kp, kq := collect(t, cp), collect(t, b.consumer(q, ConsumerOptions{CommitInterval: 50 * time.Millisecond}, "t"))
		share(t, 4, p, q)
		before := p.State().Keys
		heard, other := listen(t, p), listen(t, q)
		beats := b.Faults().Add(testutil.Fault{Client: "p", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		n := 0
		for _, step := range []time.Duration{time.Hour, -2 * time.Hour, 25 * time.Hour, -24 * time.Hour} {
			begun := time.Now()
			wrote := beats.Hits()
			p.cluster.clock.WallOffset.Add(int64(step))
			b.ProduceNumbered("t", 4, n, 10)
			n += 10
			eventually(t, "all messages", func() bool { return kp.count()+kq.count() == 4*n && p.leaseValid() })
			require.NoError(t, beats.Wait(within(t, patience), wrote+3), "the step must not delay heartbeats")
			count := time.Duration(beats.Hits() - wrote)
			assert.Greater(t, time.Since(begun)/count, 10*time.Millisecond, "heartbeats must not be written in a busy loop")
		}
		for i, k := range p.State().Keys {
			assert.Equal(t, before[i].Epoch, k.Epoch, "%s/%d", k.Topic, k.Partition)
		}
		assert.Empty(t, append(heard.of(MemberEvicted, ClaimLost), other.of(MemberEvicted, ClaimLost)...))
		b.crash(q)
		began := time.Now()
		eventually(t, "member p to own all partitions", func() bool { return holds(p) == 4 })
		assert.Less(t, time.Since(began), ttl+2*time.Second)
		b.Faults().Clear() // speeds up the cleanup
	})
}

// The boot clock keeps running while the machine is suspended.
func TestLeaseExpiresByTheBootClock(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", WithLease(30*time.Second, 0))
		c := b.consumer(m, ConsumerOptions{}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, msg.Commit())
		m.group.mu.Lock()
		defer m.group.mu.Unlock()
		require.True(t, m.leaseValid())
		now := m.cluster.clock.Tick()
		if now.Boot == 0 {
			t.Skip("this system has no boot clock")
		}
		now.Boot += time.Hour
		m.tick(now)
		assert.False(t, m.leaseValid())
	})
}

func TestFastReclaimAfterACrash(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a", WithLease(10*time.Second, 0))
		b.consumer(m1, ConsumerOptions{}, "t")
		eventually(t, "all partitions to be claimed", func() bool { return holds(m1) == 4 })
		f := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		m1.cancel()                                  // as if the process were gone
		_ = m1.Close(within(t, 10*time.Millisecond)) // cleans up what is left of it
		f.Remove()
		began := time.Now()
		m2 := b.marshaler("a", WithLease(10*time.Second, 0))
		k2 := collect(t, b.consumer(m2, ConsumerOptions{FastReclaim: true}, "t"))
		eventually(t, "all messages", func() bool { return k2.count() >= 40 })
		assert.Less(t, time.Since(began), 8*time.Second, "FastReclaim must not wait for the old lease")
	})
}

func TestFetchMessageReturnsOnTimeoutAndOnTerminate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		_, err := c.FetchMessage(within(t, 20*time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := c.FetchMessage(context.Background())
			assert.True(t, errors.Is(err, ErrTerminated))
		})
		eventually(t, "FetchMessage to block", func() bool { return c.dispatcher.waiters.Load() > 0 })
		c.Terminate(true)
		wg.Wait()
	})
}

func TestPartitionsReturnsInTimeWhileNoBrokerResponds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("m")
		b.Faults().Add(testutil.Fault{Client: "m", Do: testutil.Cut})
		began := time.Now()
		done := make(chan int, 1)
		m.wg.Go(func() { done <- m.Partitions("t") })
		assert.Zero(t, <-done)
		assert.Less(t, time.Since(began), callLimit+patience)
		began = time.Now()
		_ = m.Close(within(t, 100*time.Millisecond)) // fails, unless the member is between two instances and has nothing to leave
		assert.Less(t, time.Since(began), patience)
	})
}

func TestEventKindNamesAreUniqueAndRoundTrip(t *testing.T) {
	seen := map[string]bool{}
	for k := MemberJoined; k <= BalancingChanged; k++ {
		text, err := k.MarshalText()
		require.NoError(t, err)
		assert.NotContains(t, string(text), "(")
		assert.False(t, seen[string(text)], k)
		seen[string(text)] = true
		var back EventKind
		require.NoError(t, back.UnmarshalText(text))
		assert.Equal(t, k, back)
	}
	assert.Len(t, kindNames, int(BalancingChanged)+1)
	assert.Equal(t, "ClaimStarted", ClaimStarted.String())
	assert.Equal(t, "Trouble", Trouble.String())
	assert.Equal(t, "EventKind(99)", EventKind(99).String())
	assert.Equal(t, "EventKind(-1)", EventKind(-1).String())
	var k EventKind
	assert.ErrorContains(t, k.UnmarshalText([]byte("Nonsense")), "Nonsense")
}

func TestLeavingMemberReportsNoSuspendedDelivery(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		heard := listen(t, m)
		require.NoError(t, m.leave(t.Context()))
		m.cancel() // only one goroutine may call runOnce
		m.wg.Wait()
		m.runOnce() // the loop may run once more before Close ends it
		m.Terminate()
		<-heard.done
		assert.Len(t, heard.of(MemberLeft), 1)
		assert.Empty(t, heard.of(HandOutSuspended))
	})
}

func TestEventsEndWithTheContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m := b.marshaler("a")
		ctx, cancel := context.WithCancel(context.Background())
		events := m.Events(ctx)
		assert.True(t, m.events.HasSubscribers())
		cancel()
		for range events {
			t.Error("received an event after the context ended")
		}
		eventually(t, "the subscription to end", func() bool { return !m.events.HasSubscribers() })
	})
}

func TestEventsSayHowManyWereMissed(t *testing.T) {
	m := &Marshaler{closed: make(chan struct{})}
	events := m.Events(t.Context())
	for range event.QueueSize + 10 {
		m.publish(Event{Kind: Trouble})
	}
	for e := range events {
		assert.EqualValues(t, 10, e.Missed)
		assert.False(t, e.Time.IsZero())
		break
	}
	assert.False(t, m.events.HasSubscribers())
}

func TestConsumerEventsAreFilteredByTopicAndClient(t *testing.T) {
	c := &Consumer{m: &Marshaler{clientID: "me"}}
	c.topicSet = topics.New(topics.Config{Names: []string{"t"}})
	for _, x := range []struct {
		e    Event
		want bool
	}{
		{Event{Kind: ClaimStarted, Topic: "t"}, true},
		{Event{Kind: ClaimStarted, Topic: "u"}, false},
		{Event{Kind: TopicChanged, Topic: "u"}, false},
		{Event{Kind: HandOutSuspended}, true},
		{Event{Kind: UpgradeNeeded}, true},
		{Event{Kind: MemberEvicted, Client: "me"}, true},
		{Event{Kind: MemberEvicted, Client: "other"}, false},
		{Event{Kind: MemberJoined, Client: "other"}, false},
		{Event{Kind: ClientIDInUse, Client: "me"}, true},
	} {
		assert.Equal(t, x.want, c.concerns(&x.e), x.e)
	}
}

func TestWithoutListenersAnEventAllocatesNothing(t *testing.T) {
	m := &Marshaler{groupID: "g"}
	cl := &claim{m: m, key: lease.Key{Topic: "t"}}
	assert.Zero(t, testing.AllocsPerRun(100, func() { cl.publish(ClaimStarted, "is ours") }))
}

func TestHistoryDiffersAndUpgradeNeededReachConsumerEvents(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		heard := listen(t, m)
		_, own := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(heard.of(ClaimStarted)) == 4 })
		m.group.mu.Lock()
		m.group.Emit(logrus.ErrorLevel, event.Event{Kind: event.HistoryDiffers, Text: "the snapshot differs"})
		m.notice(member.Notice{Kind: member.UpgradeNeeded})
		m.group.mu.Unlock()
		own.wait(t, HistoryDiffers)
		e := own.wait(t, UpgradeNeeded)
		assert.ErrorIs(t, e.Err, ErrUpgradeNeeded)
		assert.ErrorIs(t, m.Healthy(), ErrUpgradeNeeded)
	})
}

// A heartbeat carries a different history hash, after retention has deleted every record from which the
// group's history could be replayed. The process then compares the remaining records with those that it
// remembers.
func TestHashMismatchAfterRetentionEndsNoClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		_, own := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.of(ClaimStarted)) == 4 })
		last := m.State().Offset
		require.NoError(t, b.DeleteRecords(MarshalTopic, lease.ShardOf(testGroup), last))
		b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: lease.InstanceID{9}, Seq: 2,
			Heartbeat: lease.Heartbeat{P: last, Hash: 1}}))
		eventually(t, "the history to be reread", func() bool {
			return slices.ContainsFunc(own.of(HistoryDiffers), func(e Event) bool { return strings.Contains(e.Text, "history is unchanged") })
		})
		assert.Empty(t, own.of(ClaimLost))
		eventually(t, "the history to be confirmed", func() bool {
			m.group.mu.Lock()
			defer m.group.mu.Unlock()
			return !m.group.Log().Doubted()
		})
	})
}

// A hash mismatch makes a process reread the group's history. A reread that fails decides nothing.
func TestHistoryStaysInDoubtUntilARereadSucceeds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.SkipAudit = "a heartbeat reports a different history hash"
		m := b.marshaler("a", WithLease(10*time.Second, 0))
		_, own := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.of(ClaimStarted)) == 4 })
		_, next, err := b.Offsets(MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		refused := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.ListOffsets}, Do: testutil.Cut})
		b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: lease.InstanceID{9}, Seq: 2,
			Heartbeat: lease.Heartbeat{P: next - 1, Hash: 1}}))
		doubted := func() bool {
			m.group.mu.Lock()
			defer m.group.mu.Unlock()
			return m.group.Log().Doubted()
		}
		// The consumer sends ListOffsets too, so the fault's hits say nothing about the reread.
		eventually(t, "a reread that keeps failing", func() bool {
			return slices.ContainsFunc(own.of(Trouble), func(e Event) bool {
				return strings.Contains(e.Text, "cannot read the group's history again")
			})
		})
		assert.True(t, doubted())
		refused.Remove()
		eventually(t, "the reread to succeed", func() bool { return !doubted() })
		assert.Empty(t, own.of(ClaimLost))
	})
}

// stuck is a log output that blocks until the test ends.
type stuck struct{ free <-chan struct{} }

func (s stuck) Write(p []byte) (int, error) {
	<-s.free
	return len(p), nil
}

func TestBlockedLoggerDelaysCloseOnlyBriefly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, free := logrus.New(), make(chan struct{})
		defer close(free)
		log.SetOutput(stuck{free})
		log.SetNoLock() // the fake clock stops while a goroutine waits for a lock
		m, err := NewMarshaler("a", testGroup, b.Addrs(), b.network(), longLease, WithLogger(log))
		require.NoError(t, err)
		k := collect(t, b.consumer(m, ConsumerOptions{}, "t"))
		b.ProduceNumbered("t", 4, 0, 10)
		eventually(t, "messages", func() bool { return k.count() == 40 })
		for range 2 * problems.QueueSize {
			m.PrintState()
		}
		began := time.Now()
		require.NoError(t, m.Close(within(t, patience)))
		assert.Less(t, time.Since(began), 4*time.Second)
		began = time.Now()
		m.cluster.logger.LogNow(logrus.WarnLevel, nil, "the last words")
		assert.Less(t, time.Since(began), 3*time.Second)
	})
}

func TestLoggerWritesAStateLongerThanItsQueueInFull(t *testing.T) {
	log, seen := logrus.New(), &testenv.Logs{}
	log.SetOutput(io.Discard)
	log.AddHook(seen)
	r := problems.NewAsyncLogger(log)
	m := &Marshaler{cluster: &KafkaCluster{logger: r}}
	var texts []string
	for i := range 3 * problems.QueueSize {
		texts = append(texts, fmt.Sprintf("t/%d", i))
	}
	r.Log(logrus.InfoLevel, m.fields(), texts...)
	r.Log(logrus.InfoLevel, m.fields(), "after it")
	eventually(t, "all lines", func() bool { return seen.Has("info", "after it") })
	r.Close()
	require.Len(t, seen.Lines(), 3*problems.QueueSize+1)
	assert.Equal(t, "info: t/0", seen.Lines()[0])
	assert.Equal(t, "info: after it", seen.Lines()[3*problems.QueueSize])
	assert.False(t, seen.Has("warning", "dropped"))
}

// After the drain times out, commits of the messages in flight are rejected. Without redelivery,
// nothing would ever commit them.
func TestCancelledDrainRedeliversMessagesWhoseCommitWasRejected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		m.group.mu.Lock()
		cl := msg.from.claim
		cl.drain()
		done, _ := cl.drained(cl.deadline)
		cl.resume()
		m.group.mu.Unlock()
		require.True(t, done)
		require.ErrorIs(t, msg.Commit(), ErrClaimLost)
		for want := msg.Offset; want < 10; want++ {
			again, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.Equal(t, want, again.Offset)
			require.NoError(t, again.Commit())
		}
		require.NoError(t, c.Flush(within(t, patience)))
	})
}
