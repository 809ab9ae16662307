package test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// messagesInFlight returns how many delivered messages the application has not committed.
func messagesInFlight(c *marshal.Consumer) (n int) {
	for _, p := range c.Stats().Partitions {
		n += p.InFlight
	}
	return n
}

// The test restarts a member several times while its handlers are busy. Each time it finishes the
// messages in flight and then calls Terminate(false), as docs/deployment.md recommends.
func TestGracefulRestartLosesNoClaimAndRepeatsNoMessage(t *testing.T) {
	const n, rounds, handlers = 5000, 5, 4
	for name, read := range map[string]func(ctx context.Context, c *marshal.Consumer, handle func(*marshal.Message) error){
		"ConsumeChannel": func(_ context.Context, c *marshal.Consumer, handle func(*marshal.Message) error) {
			for msg := range c.ConsumeChannel() {
				_ = handle(msg)
			}
		},
		"Messages": func(ctx context.Context, c *marshal.Consumer, handle func(*marshal.Message) error) {
			for msg, err := range c.Messages(ctx) {
				if err == nil {
					_ = handle(msg)
				}
			}
		},
		"Batches": func(ctx context.Context, c *marshal.Consumer, handle func(*marshal.Message) error) {
			for batch, err := range c.Batches(ctx) {
				for i := range batch.Messages {
					if err != nil || handle(&batch.Messages[i]) != nil {
						break
					}
				}
			}
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, n)
			var mu sync.Mutex
			times := map[string]int{}
			count := func() int {
				mu.Lock()
				defer mu.Unlock()
				return len(times)
			}
			for round := range rounds {
				m := b.marshaler("a")
				heard := listen(t, m)
				c := b.consumer(m, marshal.ConsumerOptions{RestartGrace: time.Minute}, "t")
				ctx := within(t, 2*patience)
				before := count()
				var wg sync.WaitGroup
				for range handlers {
					wg.Go(func() {
						read(ctx, c, func(msg *marshal.Message) error {
							mu.Lock()
							times[fmt.Sprint(msg.Partition, "@", msg.Offset)]++
							mu.Unlock()
							time.Sleep(20 * time.Microsecond)
							err := msg.Commit()
							assert.NoError(t, err, "round %d, %d@%d", round, msg.Partition, msg.Offset)
							return err
						})
					})
				}
				eventually(t, "the handlers to be busy", func() bool { return count() >= before+n/2 && messagesInFlight(c) > 0 || count() == 4*n })

				c.Pause("t")
				eventually(t, "no messages in flight", func() bool { return messagesInFlight(c) == 0 })
				require.True(t, c.Terminate(false))
				m.Terminate()

				wg.Wait()
				<-heard.Done
				assert.Empty(t, heard.Of(marshal.DrainCut, marshal.ClaimLost))
			}
			mu.Lock()
			defer mu.Unlock()
			assert.Greater(t, len(times), rounds*n/2-1, "each round must make progress")
			for at, deliveries := range times {
				assert.Equal(t, 1, deliveries, at)
			}
		})
	}
}

// The tests below cover two processes with one client ID, and the different ways to acquire and lose a claim.

// Each process generates its own instance ID, so two live processes with one client ID are two members,
// even with FastReclaim. The older one responds to the newer one's Join, so it is not evicted, and they
// split the partitions as any two members would. Each logs one warning about the shared client ID.
func TestTwoLiveProcessesWithOneClientIDAreTwoMembers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newCheckedRun(t, newEnv(t, "t"))
		logP, saidP := testenv.CaptureLogs(t)
		logQ, saidQ := testenv.CaptureLogs(t)
		o := marshal.ConsumerOptions{FastReclaim: true, CommitInterval: 50 * time.Millisecond}
		p := r.marshaler("c1", unhurried, marshal.WithLogger(logP))
		heardP := listen(t, p)
		cp := r.consumer(p, o, "t")
		r.produce("t", 4, 1)
		var held []*marshal.Message
		for len(held) < 4 {
			msg, err := cp.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
			held = append(held, msg)
		}
		wp := r.watch("p", cp, 500*time.Microsecond)
		wp.log.Note(testutil.Started)
		for _, msg := range held { // these messages were delivered before r.watch began recording
			r.noteCommit(wp, msg)
			wp.log.Handout(testutil.Now(), testutil.Now(), "t", msg.Partition, msg.Token(), 0)
			wp.log.Finished("t", msg.Partition, msg.Token(), 0, 0)
		}
		q := r.marshaler("c1", unhurried, marshal.WithLogger(logQ))
		heardQ := listen(t, q)
		r.watch("q", r.consumer(q, o, "t"), 500*time.Microsecond)
		instances := func() map[string]int {
			n := map[string]int{}
			for _, k := range p.State().Keys {
				n[k.Instance]++
			}
			return n
		}
		tick := time.NewTicker(20 * time.Millisecond) // 400 records a second
		defer tick.Stop()
		for i := 0; i < 100 || len(instances()) != 2; i++ {
			<-tick.C
			r.produce("t", 4, 2)
		}
		eventually(t, "two partitions for each process", func() bool {
			n := instances()
			return len(n) == 2 && n[""] == 0 && n[partitionState(p, "t", 0).Instance] == 2 // the partitions can move one at a time
		})
		moved := 0
		for _, msg := range held {
			if partitionState(p, "t", msg.Partition).Token != msg.Token() {
				require.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
				moved++
			}
		}
		assert.Equal(t, 2, moved)
		r.verify()
		const says = "uses this client ID"
		eventually(t, "one warning from each process", func() bool { return saidP.Count("warning", says) == 1 && saidQ.Count("warning", says) == 1 })
		heardP.Wait(t, marshal.ClientIDInUse)
		assert.Len(t, heardP.Of(marshal.ClientIDInUse), 1)
		assert.LessOrEqual(t, len(heardQ.Of(marshal.ClientIDInUse)), 1, "q may have emitted the event before the recorder was attached")
		assert.Empty(t, append(heardP.Of(marshal.MemberEvicted, marshal.ClaimLost), heardQ.Of(marshal.MemberEvicted, marshal.ClaimLost)...))
	})
}

// A heartbeat renews its author's lease, and with it all of the author's claims. A claim lasts equally
// long whether it was taken over by FastReclaim, handed over by another member, reserved across a
// restart, or made manually.
func TestClaimsAreRenewedHoweverTheyWereAcquired(t *testing.T) {
	t.Parallel()
	const ttl, heartbeat = 3 * time.Second, 200 * time.Millisecond
	withTTL := marshal.WithLease(ttl, heartbeat)
	for name, acquire := range map[string]func(b *testEnv) *marshal.Marshaler{
		"by fast reclaim": func(b *testEnv) *marshal.Marshaler {
			first := b.child(workers.Worker{TTL: 10 * time.Second})
			eventually(b.t, "all messages", func() bool { return len(first.recorded().Handouts) == 40 })
			first.Kill()
			p := b.marshaler("p", withTTL)
			b.consumer(p, marshal.ConsumerOptions{FastReclaim: true, GreedyClaims: true}, "t")
			return p
		},
		"from a member that left": func(b *testEnv) *marshal.Marshaler {
			first := b.marshaler("first")
			b.consumer(first, marshal.ConsumerOptions{}, "t")
			eventually(b.t, "the first member to own all partitions", func() bool { return claimCount(first) == 4 })
			p := b.marshaler("p", withTTL)
			b.consumer(p, marshal.ConsumerOptions{GreedyClaims: true}, "t")
			first.Terminate()
			return p
		},
		"reserved across a restart": func(b *testEnv) *marshal.Marshaler {
			first := b.marshaler("p")
			c := b.consumer(first, marshal.ConsumerOptions{RestartGrace: time.Minute}, "t")
			eventually(b.t, "the first member to own all partitions", func() bool { return claimCount(first) == 4 })
			require.True(b.t, c.Terminate(false))
			first.Terminate()
			p := b.marshaler("p", withTTL)
			b.consumer(p, marshal.ConsumerOptions{GreedyClaims: true}, "t")
			return p
		},
		"manually": func(b *testEnv) *marshal.Marshaler {
			p := b.marshaler("p", withTTL)
			for id := range 4 {
				require.True(b.t, p.ClaimPartition("t", id))
			}
			return p
		},
	} {
		run := simulateSubtest
		if name == "by fast reclaim" { // its child process needs sockets
			run = func(t *testing.T, name string, test func(*testing.T)) { t.Run(name, test) }
		}
		run(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			p := acquire(b)
			heard := listen(t, p)
			held := func() bool {
				for id := range int32(4) {
					if partitionState(p, "t", id).Instance != instanceOf(p) {
						return false
					}
				}
				return true
			}
			eventually(t, "p to own all partitions", held)
			q := b.marshaler("q", unhurried)
			kq := collect(t, b.consumer(q, marshal.ConsumerOptions{GreedyClaims: true}, "t"))
			before := p.State().Keys
			begun := time.Now()
			eventually(t, "heartbeats for more than a lease", func() bool {
				return slices.ContainsFunc(q.State().Instances, func(i marshal.InstanceState) bool {
					return i.Client == "p" && i.LastHeartbeat.Sub(begun) > ttl+2*heartbeat
				})
			})
			for i, k := range q.State().Keys {
				assert.Equal(t, before[i].Epoch, k.Epoch, "%s/%d", k.Topic, k.Partition)
			}
			assert.Zero(t, kq.Count())
			assert.Empty(t, heard.Of(marshal.HandOutSuspended, marshal.ClaimLost))
			for r, err := range b.readOnlyCluster().Log(within(t, patience), testGroup) {
				require.NoError(t, err)
				for _, c := range r.Changes {
					assert.NotEqual(t, "held", c.Kind, "a member claimed a partition that it already owned: %s", r.Text)
				}
			}
		})
	}
}

// A whole-topic claim is one lease, so none of the topic's partitions can be lost or claimed without the others.
func TestWholeTopicClaimIsLostAsAWhole(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T) (b *testEnv) {
		b = newEnv(t)
		require.NoError(t, b.CreateTopic("t", 6, nil))
		b.ProduceNumbered("t", 6, 0, 10)
		return b
	}
	whole := marshal.ConsumerOptions{ClaimEntireTopic: true, CommitInterval: 20 * time.Millisecond}
	// checkOneOwnerPerToken checks that no two collectors saw the same fencing token, and that there
	// are no more tokens than collectors.
	checkOneOwnerPerToken := func(t *testing.T, ks ...*testenv.Collector) {
		owner := map[int64]int{}
		for i, k := range ks {
			for _, token := range k.Tokens() {
				if was, known := owner[token]; known {
					require.Equal(t, was, i, "token %d", token)
				}
				owner[token] = i
			}
		}
		assert.LessOrEqual(t, len(owner), len(ks), "expected at most one token for each owner of the topic")
	}
	simulateSubtest(t, "another member claims single partitions", func(t *testing.T) {
		b := start(t)
		p := b.marshaler("p")
		c := b.consumer(p, whole, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 60 })
		held := partitionState(p, "t", -1)
		x := b.NewFakeMember(3)
		x.Join("x")
		for id := range int32(6) {
			x.Claim(lease.Key{Topic: "t", Partition: id})
		}
		b.ProduceNumbered("t", 6, 10, 10)
		eventually(t, "the new messages", func() bool { return k.Count() == 120 })
		assert.Equal(t, held.Epoch, partitionState(p, "t", -1).Epoch)
		assert.Equal(t, 1, claimCount(p))
		for _, i := range p.State().Instances {
			assert.Equal(t, map[string]int{"p": 1, "x": 0}[i.Client], i.Claims, i.Client)
		}
		checkOneOwnerPerToken(t, k)
	})
	simulateSubtest(t, "the owner loses its lease", func(t *testing.T) {
		b := start(t)
		p, q := b.marshaler("p"), b.marshaler("q")
		c := b.consumer(p, whole, "t")
		heard := listen(t, c)
		kp := collect(t, c)
		eventually(t, "all messages", func() bool { return kp.Count() == 60 })
		told := c.TopicClaims()
		require.Equal(t, map[string]bool{"t": true}, <-told)
		kq := collect(t, b.consumer(q, whole, "t"))
		require.NoError(t, c.Flush(within(t, patience)))
		b.Faults().Add(testutil.Fault{Client: "p", Keys: testutil.Writes, Do: testutil.Drop})
		b.ProduceNumbered("t", 6, 10, 10)
		eventually(t, "q to own the topic", func() bool { return partitionState(q, "t", -1).Client == "q" })
		eventually(t, "the remaining messages and a ClaimLost event", func() bool { return kp.Count()+kq.Count() >= 120 && len(heard.Of(marshal.ClaimLost)) > 0 })
		require.Equal(t, map[string]bool{}, <-told, "TopicClaims must report the loss in one update")
		b.Faults().Clear()
		b.ProduceNumbered("t", 6, 20, 10)
		eventually(t, "q to read the newest messages", func() bool {
			for id := range int32(6) {
				if at := kq.Offsets("t", id); len(at) == 0 || at[len(at)-1] != 29 {
					return false
				}
			}
			return true
		})
		lost := heard.Of(marshal.ClaimLost)
		require.Len(t, lost, 1, "expected one ClaimLost event for the whole topic")
		assert.Equal(t, []any{"t", int32(-1)}, []any{lost[0].Topic, lost[0].Partition})
		checkOneOwnerPerToken(t, kp, kq)
	})
	t.Run("an earlier process owned some of the partitions", func(t *testing.T) { // not simulated, because the child process needs sockets
		b := start(t)
		first := b.child(workers.Worker{TTL: 10 * time.Second, Options: marshal.ConsumerOptions{MaximumClaims: 5, CommitInterval: 20 * time.Millisecond}})
		watcher := b.marshaler("watcher")
		eventually(t, "five partitions to be fully committed", func() bool {
			return len(slices.DeleteFunc(watcher.State().Keys, func(k marshal.KeyState) bool { return k.Next != 10 })) == 5
		})
		first.Kill()
		p := b.marshaler("p")
		o := whole
		o.FastReclaim = true
		k := collect(t, b.consumer(p, o, "t"))
		eventually(t, "the sixth partition's messages", func() bool { return k.Count() >= 10 })
		b.ProduceNumbered("t", 6, 10, 10)
		eventually(t, "all messages, under one claim", func() bool { return k.Count() == 70 && claimCount(p) == 1 })
		checkOneOwnerPerToken(t, k)
		assert.Equal(t, "p", partitionState(p, "t", -1).Client)
	})
}
