package marshal

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/consume/seeks"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// A message belongs to the claim that delivered it. When a later claim redelivers the same offset, a
// commit of the old message is rejected. Only the new message advances the committed offset.
func TestCommitOfDeliveryFromEarlierClaimIsRejected(t *testing.T) {
	for how, again := range map[string]func(t *testing.T, b *testEnv, m *Marshaler, c *Consumer){
		"evicted": func(t *testing.T, b *testEnv, m *Marshaler, _ *Consumer) {
			defer b.marshaler("watcher").Terminate() // the watcher evicts member "a", and must then stop, or it could evict "a" again after it rejoins
			f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
			eventually(t, "the eviction", func() bool { return !m.leaseValid() && partitionState(m, "t", 0).Instance == "" })
			f.Remove()
		},
		"rewound by a Seek": func(t *testing.T, _ *testEnv, _ *Marshaler, c *Consumer) {
			require.NoError(t, c.Seek(within(t, patience), "t", 0, 10))
		},
		"released": func(t *testing.T, b *testEnv, m *Marshaler, _ *Consumer) { // by a forged record
			epoch := partitionState(m, "t", 0).Epoch
			b.forgeNext(m, func(x *testenv.FakeMember) { x.ReleaseAt(lease.Key{Topic: "t"}, epoch, 10) })
			eventually(t, "the release", func() bool { return partitionState(m, "t", 0).Epoch != epoch })
		},
	} {
		for ordering, strict := range map[string]bool{"": false, " strict": true} {
			simulateSubtest(t, how+ordering, func(t *testing.T) {
				b := newEnv(t)
				b.CreateFilled("t", 20)
				m := b.marshaler("a", WithLease(600*time.Millisecond, 0))
				c := b.consumer(m, ConsumerOptions{StrictOrdering: strict, CommitInterval: 10 * time.Second}, "t")
				ctx := within(t, patience)
				read := func() *Message {
					msg, err := c.FetchMessage(ctx)
					require.NoError(t, err)
					return msg
				}
				for range 10 {
					require.NoError(t, c.CommitMessages(ctx, read()))
				}
				old := read()
				require.EqualValues(t, 10, old.Offset)
				again(t, b, m, c)
				eventually(t, "the old claim to end", func() bool { return old.Context().Err() != nil })
				renewed := read()
				require.EqualValues(t, 10, renewed.Offset)
				require.Greater(t, renewed.Token(), old.Token())
				position := func() int64 { at, held := c.Position("t", 0); require.True(t, held); return at }
				inFlight := func() int { return c.Stats().Partitions[0].InFlight }
				for range 2 {
					require.ErrorIs(t, old.Commit(), ErrClaimLost)
					require.ErrorIs(t, c.CommitMessages(ctx, old), ErrClaimLost)
					require.EqualValues(t, 10, position(), "the old message must not advance the committed offset")
					require.EqualValues(t, 1, inFlight())
				}
				if strict {
					_, err := c.FetchMessage(within(t, 20*time.Millisecond))
					require.ErrorIs(t, err, context.DeadlineExceeded, "committing the old message must not allow the next delivery")
				}
				require.NoError(t, renewed.Commit())
				require.EqualValues(t, 11, position())
				require.ErrorIs(t, old.Commit(), ErrClaimLost)
				require.NoError(t, renewed.Commit(), "a repeated commit must be harmless")
				require.EqualValues(t, 11, position())
				require.Zero(t, inFlight())
				for want := int64(11); want < 20; want++ {
					msg := read()
					require.Equal(t, want, msg.Offset)
					require.NoError(t, msg.Commit())
				}
				require.NoError(t, c.Flush(ctx))
				require.EqualValues(t, 20, partitionState(m, "t", 0).Next)
			})
		}
	}
}

// Every way of shutting down must write the commits made just before it, even when the goroutine that
// reads the channel calls it.
func TestCommitsJustBeforeShutdownAreKept(t *testing.T) {
	for how, end := range map[string]func(t *testing.T, c *Consumer){
		"Terminate(true)":      func(t *testing.T, c *Consumer) { assert.True(t, c.Terminate(true)) },
		"Terminate(false)":     func(t *testing.T, c *Consumer) { assert.True(t, c.Terminate(false)); c.m.Terminate() },
		"Marshaler.Terminate":  func(_ *testing.T, c *Consumer) { c.m.Terminate() },
		"Close":                func(t *testing.T, c *Consumer) { assert.NoError(t, c.Close(within(t, patience))) },
		"Marshaler.Close":      func(t *testing.T, c *Consumer) { assert.NoError(t, c.m.Close(within(t, patience))) },
		"KafkaCluster.Close":   func(t *testing.T, c *Consumer) { assert.NoError(t, c.m.cluster.Close(within(t, patience))) },
		"Claim.Release of all": nil,
	} {
		callers := []string{"the reading goroutine", "another goroutine"}
		if end == nil {
			callers = callers[:1]
		}
		for _, by := range callers {
			simulateSubtest(t, how+" by "+by, func(t *testing.T) {
				b := newEnv(t)
				b.CreateFilled("t", 110)
				cluster, err := Dial("p", b.Addrs(), b.network(), longLease, WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				t.Cleanup(cluster.Terminate)
				m, err := cluster.NewMarshaler("p", testGroup)
				require.NoError(t, err)
				c := b.consumer(m, ConsumerOptions{CommitInterval: 10 * time.Second, MaxInFlight: 1}, "t")
				if end == nil {
					claim := nextClaim(t, c)
					for _, msg := range take(t, claim, 1) {
						require.NoError(t, msg.Commit())
					}
					for range 99 {
						require.NoError(t, take(t, claim, 1)[0].Commit())
					}
					require.NoError(t, claim.Release(within(t, patience), -1))
				} else {
					var ended sync.WaitGroup
					n := 0
					for msg := range c.ConsumeChannel() {
						if n++; n > 100 {
							continue // delivered while the shutdown was starting
						}
						require.NoError(t, msg.Commit())
						switch {
						case n < 100:
						case by == "another goroutine":
							ended.Go(func() { end(t, c) })
						default:
							end(t, c)
						}
					}
					ended.Wait()
				}
				m.Terminate()
				require.EqualValues(t, 100, b.CommittedSum("t", 1), "the committed offset in Kafka")
				next := b.marshaler("p")
				require.EqualValues(t, 100, partitionState(next, "t", 0).Next, "the committed offset in the coordination topic")
				msg, err := b.consumer(next, ConsumerOptions{}, "t").FetchMessage(within(t, patience))
				require.NoError(t, err)
				assert.EqualValues(t, 100, msg.Offset)
				require.NoError(t, msg.Commit())
			})
		}
	}
}

func TestPendingSeekCompletesAfterTheMemberRejoins(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a", shortLease)
		c := b.consumer(m, ConsumerOptions{}, "t")
		k := collect(t, c)
		eventually(t, "all messages to be committed", func() bool { return k.Count() == 10 && c.Lag() == 0 })
		m.group.mu.Lock()
		m.end("forced by the test")
		m.group.mu.Unlock()
		done := make(chan error, 1)
		ctx, wait := context.WithTimeout(context.Background(), patience)
		defer wait()
		c.wg.Go(func() { done <- c.Seek(ctx, "t", 0, 6) })
		eventually(t, "the Seek to be pending", func() bool {
			m.group.mu.Lock()
			defer m.group.mu.Unlock()
			return len(m.seeks) == 1
		})
		m.group.mu.Lock()
		m.rejoin()
		m.group.mu.Unlock()
		require.NoError(t, <-done)
		eventually(t, "redelivery from offset 6", func() bool { return k.Count() >= 14 })
	})
}

// The previous owner's last commit may reach Kafka after the new owner's first one.
func TestKafkaOffsetIsCorrectedAfterALateCommitOfTheOldOwner(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		msg, err := c1.FetchMessage(ctx)
		require.NoError(t, err)
		require.NoError(t, msg.Commit())
		m2 := b.marshaler("b")
		k := collect(t, b.consumer(m2, ConsumerOptions{CommitInterval: 500 * time.Millisecond}, "t"))
		m1.Terminate()
		eventually(t, "the new owner to read the remaining messages", func() bool { return k.Count() == 9 })
		b.WaitCommitted("t", 0, 10)
		late := []kafka.Committed{{Topic: "t", Offset: 1, Metadata: m1.offsetStore().Metadata(topicIDOf(m2), msg.Token())}}
		require.NoError(t, b.Client().CommitOffsets(ctx, testGroup, late))
		require.NoError(t, late[0].Err)
		b.WaitCommitted("t", 0, 10)
	})
}

// topicIDOf returns the ID of topic "t" in m's world state.
func topicIDOf(m *Marshaler) lease.TopicID {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	p, _ := m.group.Log().World().Progress("t", 0)
	return p.TopicID
}

func TestSeeksSupersededBeforeTheyAreWrittenSucceed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		m := b.marshaler("a", shortLease) // the new instance waits for the old one's lease
		c := b.consumer(m, ConsumerOptions{}, "t")
		eventually(t, "the partition", func() bool { return len(c.Stats().Partitions) == 1 })
		fault := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.Freeze})
		m.group.mu.Lock()
		m.end("forced by the test")
		m.rejoin() // the new instance's Seeks wait until its Join is read back
		m.group.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		var wg sync.WaitGroup
		errs := make([]error, 4)
		for i, to := range []int64{10, 20, 20, 30} {
			wg.Go(func() { errs[i] = c.Seek(ctx, "t", 0, to) })
			eventually(t, "the Seek to be pending", func() bool {
				m.group.mu.Lock()
				defer m.group.mu.Unlock()
				return len(m.seeks[lease.Key{Topic: "t"}]) == i+1 && !m.seeks[lease.Key{Topic: "t"}][i].SubmitTo(m.instance)
			})
		}
		fault.Remove()
		wg.Wait()
		for _, err := range errs {
			assert.NoError(t, err)
		}
		assert.EqualValues(t, 30, m.State().Keys[0].Next, "the last Seek must win")
		k := collect(t, c)
		eventually(t, "the messages from offset 30 on", func() bool { return k.Count() == 70 })
		assert.EqualValues(t, 30, k.Offsets("t", 0)[0])
	})
}

func TestSeekIsNotCompletedByAnEarlierSeekToTheSameOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 100)
		m := b.marshaler("a")
		b.consumer(m, ConsumerOptions{}, "t")
		m.group.mu.Lock()
		defer m.group.mu.Unlock()
		key := lease.Key{Topic: "t"}
		late := seeks.New("t", 0, 10)
		late.SubmitTo(m.instance)
		m.seeks.Add([]*seeks.Seek{late})
		m.seeks.Written(&lease.Record{Kind: lease.KindDirective, Seq: 8, Directive: lease.Directive{Kind: lease.Seek, Key: key, Next: 10, Epoch: 7}}, m.instance)
		m.sought(&lease.Event{Kind: lease.Sought, Author: m.instance, Key: key, Next: 10, Seq: 8})
		assert.False(t, late.Over(), "a Seek record with an epoch adopts an external offset and may have no effect, so it must not match")
		m.seeks.Written(&lease.Record{Kind: lease.KindDirective, Seq: 9, Directive: lease.Directive{Kind: lease.Seek, Key: key, Next: 10, Epoch: lease.NoEpoch}}, m.instance)
		m.sought(&lease.Event{Kind: lease.Sought, Author: m.instance, Key: key, Next: 10, Seq: 5})
		assert.False(t, late.Over(), "an earlier Seek must not complete the pending one")
		m.sought(&lease.Event{Kind: lease.Sought, Author: m.instance, Key: key, Next: 10, Seq: 9})
		assert.True(t, late.Over())
	})
}

var quickCommits = ConsumerOptions{CommitInterval: 20 * time.Millisecond}

// Terminate(false) collects the committed offsets itself, possibly while the Marshaler's loop does the
// same. This test relies on the race detector.
func TestCommittedOffsetsMayBeCollectedConcurrently(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		c := b.consumer(b.marshaler("a"), quickCommits, "t")
		eventually(t, "all partitions to start", func() bool { return len(c.Stats().Partitions) == 4 })
		testenv.FetchUncommitted(t, c, 12)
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
