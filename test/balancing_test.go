package test

import (
	"context"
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
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check the assignment: every partition has an owner, the members get equal numbers of
// partitions, and few partitions move to get there.

func TestBalancedMembersTakeOverPartitionsOfDeadMember(t *testing.T) {
	for name, c := range map[string]struct {
		maximum int
		left    int // the number of partitions that stay unowned
	}{"no maximum": {0, 0}, "a sufficient maximum": {3, 0}, "an insufficient maximum": {2, 2}} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 6, nil))
			var ms []*marshal.Marshaler
			var ks []*testenv.Collector
			for _, client := range []string{"a", "b", "c"} {
				m := b.marshaler(client)
				ms = append(ms, m)
				ks = append(ks, collect(t, b.consumer(m, marshal.ConsumerOptions{MaximumClaims: c.maximum}, "t")))
			}
			waitForBalance(t, 6, ms...)
			began := time.Now()
			b.Crash(ms[2])
			b.ProduceNumbered("t", 6, 0, 10)
			eventually(t, "the survivors to claim as many partitions as they may", func() bool {
				return memberCount(ms[0]) == 2 && memberCount(ms[1]) == 2 && claimCount(ms[0])+claimCount(ms[1]) == 6-c.left
			})
			assert.Less(t, time.Since(began), testTTL+timeSlack)
			eventually(t, "the messages of the claimed partitions", func() bool { return ks[0].Count()+ks[1].Count() >= 10*(6-c.left) })
			if c.left > 0 {
				n := 0
				for _, k := range ms[0].State().Keys {
					if k.Instance == "" {
						assert.Contains(t, k.Why, "maximum")
						n++
					}
				}
				assert.Equal(t, c.left, n, "number of unowned partitions, each with a reason")
			}
		})
	}

	// All members lose the network for longer than a lease. None of them can renew its lease, so none
	// is evicted. All resume when the network is back.
	simulateSubtest(t, "an outage of all members", func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 6, nil))
		var ms []*marshal.Marshaler
		var ks []*testenv.Collector
		for _, client := range []string{"a", "b", "c"} {
			m := b.marshaler(client)
			ms = append(ms, m)
			ks = append(ks, collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t")))
		}
		waitForBalance(t, 6, ms...)
		out := b.Faults().Add(testutil.Fault{Client: "*", Do: testutil.Cut})
		for _, m := range ms {
			eventually(t, "the lease to expire", func() bool { return !leaseValid(m) })
		}
		testenv.WaitTicks(t, 1, 3*testTTL/2)
		b.ProduceNumbered("t", 6, 0, 10)
		began := time.Now()
		out.Remove()
		eventually(t, "all messages", func() bool { return ks[0].Count()+ks[1].Count()+ks[2].Count() >= 60 })
		assert.Less(t, time.Since(began), 3*testTTL/2+timeSlack)
		waitForBalance(t, 6, ms...)
	})
}

// Every member computes the same assignment from the same world state, so the result is exactly even
// every time. A member that joins late gets as many partitions as the others.
func TestAssignmentIsEvenInAnyStartOrder(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 20, nil))
		const atOnce = 4
		total := int(rounds.Count(20, atOnce))
		var wg sync.WaitGroup
		for worker := range atOnce {
			wg.Go(func() {
				for round := worker; round < total; round += atOnce {
					b.checkEvenAssignment(t, fmt.Sprint("group", round))
				}
			})
		}
		wg.Wait()

		var ms []*marshal.Marshaler
		for i := range 4 { // Greedy members keep their partitions, so a later member gets only free ones.
			m := b.process(fmt.Sprint("greedy", i), "greedy", testTTL)
			ms = append(ms, m)
			b.consumer(m, marshal.ConsumerOptions{GreedyClaims: true}, "t")
		}
		eventually(t, "all partitions to be owned, also in the first member's state", func() bool {
			keys := ms[0].State().Keys // empty until it has read a subscription
			return totalClaims(ms) == 20 && len(keys) == 20 && !slices.ContainsFunc(keys, func(k marshal.KeyState) bool { return k.Instance == "" })
		})
		before := ms[0].State().Keys
		late := b.process("late", "greedy", testTTL)
		b.consumer(late, marshal.ConsumerOptions{GreedyClaims: true}, "t")
		eventually(t, "the late member to join", func() bool { return memberCount(ms[0]) == 5 && leaseValid(late) })
		testenv.WaitTicks(t, 1, testTTL/5*2)
		assert.Zero(t, claimCount(late))
		for i, k := range late.State().Keys {
			assert.Equal(t, before[i].Epoch, k.Epoch)
		}
		ms[1].Terminate()
		eventually(t, "all partitions to be owned again", func() bool { return totalClaims(ms[:1])+totalClaims(ms[2:])+claimCount(late) == 20 })
	})
}

func totalClaims(ms []*marshal.Marshaler) (n int) {
	for _, m := range ms {
		n += claimCount(m)
	}
	return n
}

// checkEvenAssignment starts four members at once and a fifth later, and checks each time that they own
// equal numbers of partitions.
func (b *testEnv) checkEvenAssignment(t *testing.T, group string) {
	ms := make([]*marshal.Marshaler, 5)
	start := func(i int) {
		var err error
		if ms[i], err = b.dial(fmt.Sprint("m", i), group, testTTL); assert.NoError(t, err) {
			_, err = ms[i].NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			assert.NoError(t, err)
		}
	}
	evenly := func(ms []*marshal.Marshaler) bool {
		for _, m := range ms {
			if claimCount(m) != 20/len(ms) {
				return false
			}
		}
		return true
	}
	again := time.NewTicker(5 * time.Millisecond)
	defer again.Stop()
	wait := func(of []*marshal.Marshaler) {
		for begin := time.Now(); !evenly(of); <-again.C {
			if time.Since(begin) > patience {
				assert.Fail(t, "the assignment did not become even", "%s: %d members", group, len(of))
				return
			}
		}
	}
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() { start(i) })
	}
	wg.Wait()
	wait(ms[:4])
	start(4)
	wait(ms)
	for _, m := range ms {
		wg.Go(m.Terminate)
	}
	wg.Wait()
}

// Thirty members start at once. Each partition changes owner only a few times before the assignment is
// even, and then stays where it is.
func TestMembersThatStartTogetherConvergeAndStayStable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const members, partitions = 30, 16
		total := int(rounds.Count(20, 2))
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", partitions, nil))
		var clusters []*marshal.KafkaCluster // three processes
		for i := range 3 {
			quiet := logrus.New()
			quiet.SetOutput(io.Discard)
			c, err := marshal.Dial(fmt.Sprint("p", i), b.Addrs(), b.network(), noEviction, marshal.WithLogger(quiet))
			require.NoError(t, err)
			t.Cleanup(c.Terminate)
			clusters = append(clusters, c)
		}
		reader := b.readOnlyCluster()
		var slowest time.Duration
		most := 0
		for round := range total {
			group := fmt.Sprint("storm", round)
			ms := make([]*marshal.Marshaler, members)
			var wg sync.WaitGroup
			begin := make(chan struct{})
			for i := range ms {
				wg.Go(func() {
					<-begin
					var err error
					if ms[i], err = clusters[i%3].NewMarshaler(fmt.Sprint("m", i), group); assert.NoError(t, err) {
						_, err = ms[i].NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
						assert.NoError(t, err)
					}
				})
			}
			began := time.Now()
			close(begin)
			wg.Wait()
			shared := func() bool { // There are fewer partitions than members, so no member may own two.
				n, top := 0, 0
				for _, m := range ms {
					h := claimCount(m)
					n, top = n+h, max(top, h)
				}
				return n == partitions && top == 1
			}
			eventually(t, "an even assignment", shared)
			slowest = max(slowest, time.Since(began))
			eventually(t, "the first member to read the last Join", func() bool { return memberCount(ms[0]) >= members })
			instances := map[string]bool{}
			for _, i := range ms[0].State().Instances {
				instances[i.Instance] = true
			}
			assert.Len(t, instances, members, "no member may have rejoined as a new instance")
			claims := map[int32]int{} // by partition
			for _, r := range b.log(reader, group) {
				for _, c := range r.Changes {
					if c.Kind == "granted" || c.Kind == "handed_over" {
						claims[c.Partition]++
					}
				}
			}
			for _, n := range claims {
				most = max(most, n)
			}
			before := ms[0].State().Keys
			if round == 0 {
				testenv.WaitTicks(t, 1, testTTL/5*4)
				for i, k := range ms[0].State().Keys {
					assert.Equal(t, before[i].Epoch, k.Epoch, "no partition may move once the assignment is even")
				}
			}
			for _, m := range ms {
				wg.Go(m.Terminate)
			}
			wg.Wait()
		}
		t.Logf("%d rounds: the slowest took %v, at most %d claims and handovers of one partition", total, slowest, most)
		assert.LessOrEqual(t, most, 10)
		assert.Less(t, slowest, 3*testTTL/2+timeSlack)
	})
}

// When a worker loses its partitions and claims them again, the messages that were in flight do not
// block them. Those messages are redelivered, one at a time.
func TestStrictOrderingResumesAfterRepeatedClaimLoss(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		const ttl, rounds = 300 * time.Millisecond, 20
		require.NoError(t, b.CreateTopic("t", 3, nil))
		require.NoError(t, b.CreateTopic("u", 1, nil))
		b.ProduceNumbered("t", 3, 0, rounds+2)
		m := b.marshaler("a", marshal.WithLease(ttl, 0))
		c := b.consumer(m, marshal.ConsumerOptions{StrictOrdering: true, CommitInterval: 10 * time.Millisecond}, "t")
		q := b.marshaler("b", unhurried) // Member b is here only to evict member a. It subscribes to another topic, so it takes none of these partitions.
		b.consumer(q, marshal.ConsumerOptions{}, "u")
		ctx := within(t, 4*patience)
		take := func() map[int32]*marshal.Message { // returns one message from each partition
			got := map[int32]*marshal.Message{}
			for len(got) < 3 {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				require.Nil(t, got[msg.Partition], "a partition must not have two messages in flight")
				got[msg.Partition] = msg
			}
			return got
		}
		for round := range int64(rounds) {
			lost := listen(t, c)
			held := take()
			out := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Cut})
			for _, msg := range held { // Wait on the messages, because member b's state may still show the previous round's eviction.
				eventually(t, "the message's claim to be lost", func() bool { return msg.Context().Err() != nil })
			}
			out.Remove()
			eventually(t, "a ClaimLost event for each partition", func() bool { return len(lost.Of(marshal.ClaimLost)) >= 3 })
			again := take()
			for p, msg := range held {
				assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost, "round %d", round)
				assert.Equal(t, msg.Offset, again[p].Offset, "round %d: the message must be redelivered", round)
				assert.Greater(t, again[p].Token(), msg.Token())
			}
			soon, cancel := context.WithTimeout(ctx, 5*time.Millisecond)
			_, err := c.FetchMessage(soon)
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded, "round %d: only one message per partition may be in flight", round)
			for _, msg := range again {
				require.NoError(t, msg.Commit())
			}
			require.NoError(t, c.Flush(ctx), "without a Flush, committed messages are redelivered after the next loss")
		}
		for p, msg := range take() { // These messages follow the offsets that the last round committed.
			assert.Positive(t, msg.Offset, "partition %d must have advanced", p)
		}
	})
}

// Members join and claim partitions without Kafka's group coordinator, which only stores Kafka's copy
// of the offsets. A group with committed offsets in the coordination topic keeps consuming. A group
// without them logs a warning and waits, rather than start at a wrong offset. With StartLatest,
// NewConsumer itself needs the coordinator, and returns an error within its time limit.
func TestMissingCoordinatorDoesNotStopGroupWithCommittedOffsets(t *testing.T) {
	for name, fault := range map[string]*kerr.Error{
		"not available": kerr.CoordinatorNotAvailable, "unknown": kerr.UnknownServerError,
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			quickBeats := marshal.WithLease(marshal.LeaseTTL, 120*time.Millisecond) // An expired lease would add a warning.
			b.ProduceNumbered("t", 4, 0, 10)
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", quickBeats, marshal.WithLogger(log))
			c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}, "t")
			k := collect(t, c)
			eventually(t, "all messages, and offsets in Kafka", func() bool { return k.Count() == 40 && b.CommittedSum("t", 4) == 40 })
			keys := []kmsg.Key{kmsg.FindCoordinator, kmsg.OffsetCommit, kmsg.OffsetFetch} // Requests to an already known coordinator fail too.
			h := b.Fault(
				kfake.Fault{Keys: keys[:1], Err: fault, Count: -1}, kfake.Fault{Keys: keys[1:], Group: testGroup, Err: kerr.NotCoordinator, Count: -1})
			defer h.Remove()

			began := time.Now()
			late := b.marshaler("b", quickBeats)
			assert.Less(t, time.Since(began), timeSlack, "joining needs no coordinator")
			collect(t, b.consumer(late, marshal.ConsumerOptions{}, "t"))
			waitForBalance(t, 4, m, late)
			fresh, err := marshal.NewMarshaler("c", "fresh", b.Addrs(), b.network(), quickBeats, marshal.WithLogger(log))
			require.NoError(t, err)
			t.Cleanup(fresh.Terminate)
			first := b.consumer(fresh, marshal.ConsumerOptions{}, "t")
			f := collect(t, first)
			newest, err := marshal.NewMarshaler("d", "newest", b.Addrs(), b.network(), quickBeats, marshal.WithLogger(log))
			require.NoError(t, err)
			t.Cleanup(newest.Terminate)
			var wg sync.WaitGroup
			wg.Go(func() {
				called := time.Now()
				_, err := newest.NewConsumer([]string{"t"}, marshal.ConsumerOptions{StartOffset: marshal.StartLatest})
				assert.ErrorContains(t, err, "find coordinator")
				assert.Less(t, time.Since(called), callLimit+timeSlack)
			})
			eventually(t, "claims without a coordinator", func() bool { return claimCount(fresh) == 4 })

			beats := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
			require.NoError(t, beats.Wait(within(t, 2*patience), 50), "member a must keep writing heartbeats")
			b.ProduceNumbered("t", 4, 10, 5)
			eventually(t, "the group to keep consuming", func() bool { return partitionState(m, "t", 0).Next == 15 && partitionState(m, "t", 3).Next == 15 }) // Next is the offset in the coordination topic.
			eventually(t, "a warning about offsets", func() bool { return seen.Has("warning", "offsets") })
			perMember := int(time.Since(began)/(10*time.Second) + 1)
			commits, starts := seen.Count("warning", "cannot commit"), seen.Count("warning", "cannot start")
			assert.LessOrEqual(t, commits, 2*perMember, "a and b may each warn once in 10 s")
			assert.LessOrEqual(t, starts, perMember, "c may warn once in 10 s")
			for _, line := range seen.Lines() {
				if strings.HasPrefix(line, "warning") {
					assert.Regexp(t, "cannot commit|cannot start|replication factor 1|message.timestamp.type", line, "unexpected warning")
				}
			}
			wg.Wait()
			eventually(t, "the group without offsets to log what it waits for", func() bool { return seen.Has("warning", "cannot start all partitions yet: committed offsets") })
			assert.NotEmpty(t, partitionState(fresh, "t", 0).Pending)
			assert.Zero(t, f.Count())
			h.Remove()
			eventually(t, "commits to Kafka to resume", func() bool { return b.CommittedSum("t", 4) == 60 })
			eventually(t, "the fresh group to start its partitions", func() bool { return len(first.Stats().Partitions) == 4 })
			b.ProduceNumbered("t", 4, 15, 1)
			eventually(t, "the fresh group's messages", func() bool { return f.Count() == 16*4 })
		})
	}
}

func TestReadLagFailsBeforePartitionsHaveStarted(t *testing.T) {
	for name, blocked := range map[string]kmsg.Key{"no assignment": kmsg.Produce, "no start offset": kmsg.OffsetFetch} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			m := b.marshaler("a", marshal.WithLease(marshal.LeaseTTL, 0))
			defer b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{blocked}, Do: testutil.Cut}).Remove()
			c := b.consumer(m, marshal.ConsumerOptions{}, "t")
			var wg sync.WaitGroup
			wg.Go(func() {
				_, err := c.ReadLag(context.Background())
				assert.ErrorIs(t, err, marshal.ErrTerminated)
			})
			_, err := c.ReadLag(within(t, 300*time.Millisecond))
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			_ = c.Close(within(t, time.Second)) // the fault may keep the release from being confirmed
			wg.Wait()
		})
	}
}
