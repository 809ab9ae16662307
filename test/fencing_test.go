package test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that a worker that was frozen or delayed has lost the partitions that moved
// meanwhile, and cannot affect their new owners.

// CommitMessages waits for the coordination topic, so it cannot succeed for a former owner.
func TestCommitMessagesFailsForAnOwnerEvictedWhileFrozen(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		c := b.consumer(b.marshaler("p"), marshal.ConsumerOptions{}, "t")
		msg := testenv.FetchUncommitted(t, c, 1)[0]
		frozen := b.Faults().Add(testutil.Fault{Client: "p", Do: testutil.Freeze})
		k := collect(t, b.consumer(b.marshaler("q", unhurried), marshal.ConsumerOptions{}, "t"))
		eventually(t, "the new owner to get the message", func() bool { return k.Count() == 1 })
		frozen.Remove()
		assert.ErrorIs(t, c.CommitMessages(within(t, patience), msg), marshal.ErrClaimLost)
		assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
	})
}

// A former owner's late records reach the coordination topic, but have no effect.

// A heartbeat renews its author's lease. It advances only the offsets of partitions that the author
// owns under the epoch that it names. So nothing that a former owner writes changes the next claim's
// owner, offset or lease.
func TestLateRecordsOfAFormerOwnerChangeNothing(t *testing.T) {
	k := lease.Key{Topic: "t"}
	type late struct {
		a              *testenv.FakeMember
		epochA, epochB int64
		renewedB       int64
		b              *testenv.FakeMember
	}
	records := map[string]func(l late){
		"heartbeat":                            func(l late) { l.a.Heartbeat() },
		"heartbeat with its offset":            func(l late) { l.a.HeartbeatAt(k, l.epochA, 120) },
		"heartbeat with a higher offset":       func(l late) { l.a.HeartbeatAt(k, l.epochA, 900) },
		"heartbeat with the new owner's epoch": func(l late) { l.a.HeartbeatAt(k, l.epochB, 900) },
		"claim":                                func(l late) { l.a.Claim(k) },
		"claim of the topic":                   func(l late) { l.a.Claim(lease.Key{Topic: "t", Partition: lease.WholeTopic}) },
		"release":                              func(l late) { l.a.ReleaseAt(k, l.epochA, 120) },
		"release with the new owner's epoch":   func(l late) { l.a.ReleaseAt(k, l.epochB, 900) },
		"leave": func(l late) {
			l.a.Write(lease.Record{Kind: lease.KindLeave, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: l.epochA, Partitions: []int32{0}, Next: []int64{120}}}}})
		},
		"eviction": func(l late) {
			l.a.Write(lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: l.b.ID, Renewed: l.renewedB - 1}}}})
		},
	}
	for _, how := range []string{"the owner was evicted", "the owner had released the partition"} {
		simulateSubtest(t, how, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 10)
			p, q := b.marshaler("p"), b.marshaler("q")
			l := late{a: b.NewFakeMember(1), b: b.NewFakeMember(2)}
			l.a.TTL, l.b.TTL = lease.MaxTTL, lease.MaxTTL
			if how == "the owner was evicted" {
				l.a.TTL = lease.MinTTL
			}
			// No member may evict member a before a has written its offset.
			byP := b.Faults().Add(testutil.Fault{Client: "p", Keys: testutil.Writes, Do: testutil.Freeze})
			byQ := b.Faults().Add(testutil.Fault{Client: "q", Keys: testutil.Writes, Do: testutil.Freeze})
			l.a.Join("a")
			l.epochA = l.a.Claim(k)
			l.a.HeartbeatAt(k, l.epochA, 100)
			byP.Remove()
			byQ.Remove()
			if how == "the owner was evicted" {
				eventually(t, "the eviction", func() bool {
					return partitionState(p, "t", 0).Next == 100 && memberCount(p) == 2 && memberCount(q) == 2
				})
			} else {
				l.a.ReleaseAt(k, l.epochA, 110)
			}
			l.b.Join("b")
			l.epochB = l.b.Claim(k)
			l.renewedB = l.b.HeartbeatAt(k, l.epochB, 250)
			see := func(m *marshal.Marshaler, upTo int64) (marshal.KeyState, marshal.InstanceState) {
				eventually(t, "the member to read all records", func() bool { return m.State().Offset >= upTo })
				for _, i := range m.State().Instances {
					if i.Client == "b" {
						i.Silent = 0 // Silent grows with time.
						return partitionState(m, "t", 0), i
					}
				}
				require.Fail(t, "member b is not in the state")
				return marshal.KeyState{}, marshal.InstanceState{}
			}
			key, instance := see(p, l.renewedB)
			require.Equal(t, marshal.KeyState{Topic: "t", Instance: l.b.ID.String(), Client: "b", Epoch: l.epochB, Token: key.Token, Next: 250}, key)
			for name, write := range records {
				if l.a.TTL == lease.MaxTTL && strings.HasSuffix(name, "the new owner's epoch") {
					continue // The audit (`marshal verify`) would report this record as a violation if a live member wrote it.
				}
				write(l)
				_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
				require.NoError(t, err)
				for _, m := range []*marshal.Marshaler{p, q} {
					nowKey, nowInstance := see(m, end-1)
					assert.Equal(t, key, nowKey, name)
					assert.Equal(t, instance, nowInstance, "%s: the new owner's lease must not change", name)
				}
			}
			r := b.marshaler("r")
			nowKey, nowInstance := see(r, 0)
			assert.Equal(t, key, nowKey, "a member that joins later must see the same state")
			assert.Equal(t, instance.LastHeartbeat, nowInstance.LastHeartbeat)
		})
	}
}

// Clocks are never compared. A member stays alive as long as its records arrive, whatever their
// timestamps, and is evicted one lease after the last one.
func TestSkewedRecordTimestampsDoNotAffectLeases(t *testing.T) {
	for name, skew := range map[string]time.Duration{
		"a second ahead": time.Second, "a minute ahead": time.Minute, "an hour ahead": 59 * time.Minute, // The broker rejects later timestamps.
		"a second behind": -time.Second, "a week behind": -7 * 24 * time.Hour,
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, map[string]string{"message.timestamp.type": "CreateTime"}))
			b.CreateFilled("t", 10)
			q := b.marshaler("q", unhurried)
			events := listen(t, q)
			a := b.NewFakeMember(1)
			a.TTL, a.Skew = 600*time.Millisecond, skew
			renewed := time.Now()
			a.Join("a", lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 1}}})
			epoch := a.Claim(lease.Key{Topic: "t"})

			eventually(t, "the claim", func() bool { return q.State().Offset >= epoch })
			k := collect(t, b.consumer(q, marshal.ConsumerOptions{GreedyClaims: true}, "t"))
			tick := time.NewTicker(150 * time.Millisecond)
			defer tick.Stop()
			for range 12 { // three leases
				<-tick.C
				renewed = time.Now()
				a.Heartbeat()
				require.Equal(t, epoch, partitionState(q, "t", 0).Epoch)
			}
			eventually(t, "the new owner to read the messages", func() bool { return k.Count() == 10 })
			assert.GreaterOrEqual(t, time.Since(renewed), a.TTL, "the eviction must wait for a full lease on the evicting member's clock")
			assert.Less(t, time.Since(renewed), a.TTL+2*time.Second)
			events.Wait(t, marshal.MemberEvicted)
			assert.Len(t, events.Of(marshal.MemberEvicted), 1)
		})
	}
}

func TestWorkerDeliversNothingOnceItsLeaseHasExpired(t *testing.T) {
	for name, f := range rounds.Cases(t, map[string]testutil.Fault{
		"frozen":                         {Do: testutil.Freeze},
		"responses later than the lease": {Do: testutil.DelayAnswers, Delay: 2 * testTTL},
		"requests later than the lease":  {Do: testutil.DelayRequests, Delay: 2 * testTTL},
		"reads are disconnected":         {Do: testutil.Cut, Keys: testutil.Reads},
		"reads are dropped":              {Do: testutil.Drop, Keys: testutil.Reads},
		"writes are disconnected":        {Do: testutil.Cut, Keys: testutil.Writes},
		"writes get no response":         {Do: testutil.LoseAnswers, Keys: testutil.Writes},
	}, "frozen", "reads are dropped", "writes get no response") {
		simulateSubtest(t, name, func(t *testing.T) {
			r := newCheckedRun(t, newEnv(t, "t"))
			m1, m2 := r.marshaler("a"), r.marshaler("b")
			o := marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}
			w1 := r.watch("a", r.consumer(m1, o, "t"), 2*time.Millisecond) // This pace always leaves messages to deliver.
			r.watch("b", r.consumer(m2, o, "t"), 500*time.Microsecond)
			waitForBalance(t, 4, m1, m2)
			r.produce("t", 4, 1000)
			eventually(t, "messages from both of the first member's partitions", func() bool {
				w1.mu.Lock()
				defer w1.mu.Unlock()
				return len(w1.seen) == 2
			})
			w1.log.Note(testutil.Frozen)
			f.Client = "a"
			active := r.Faults().Add(f)
			if name == "writes get no response" { // In this case the worker's heartbeats still reach the broker, so it keeps its lease.
				require.NoError(t, active.Wait(within(t, patience), 1))
			} else {
				eventually(t, "the second member to own all partitions", func() bool { return claimCount(m2) == 4 })
			}
			r.produce("t", 4, 200)
			r.read()
			active.Remove()
			w1.log.Note(testutil.Woken)
			eventually(t, "both members to have valid leases again", func() bool { return memberCount(m1) == 2 && memberCount(m2) == 2 && leaseValid(m1) && leaseValid(m2) })
			r.produce("t", 4, 50)
			r.verify()
		})
	}
}
