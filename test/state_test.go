package test

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestStateExplainsWhyAClaimHasNotStarted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		f := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetFetch}, Do: testutil.Freeze})
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "the claim to be pending", func() bool { return partitionState(m, "t", 0).Pending != "" })
		assert.Contains(t, partitionState(m, "t", 0).String(), "not started: ")
		f.Remove()
		eventually(t, "the claim to start", func() bool {
			return partitionState(m, "t", 0).Instance != "" && partitionState(m, "t", 0).Pending == ""
		})
	})
}

func TestStateExplainsWhyAPartitionIsNotRead(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "gone")
		b.ProduceNumbered("t", 4, 0, 10)
		b.ProduceNumbered("gone", 4, 0, 1)
		watch := b.marshaler("watch")
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, marshal.ConsumerOptions{MaximumClaims: 3, RestartGrace: time.Minute}, "t", "missing")
		eventually(t, "three claims", func() bool { return claimCount(m1) == 3 })
		why := func(topic string, part string) bool {
			for _, k := range watch.State().Keys {
				if k.Topic == topic && strings.Contains(k.Why, part) {
					return true
				}
			}
			return false
		}
		eventually(t, "a partition that MaximumClaims leaves unclaimed", func() bool { return why("t", "at the maximum") })
		eventually(t, "the missing topic to be explained", func() bool { return why("missing", "no such topic, or the members are not authorized to describe it") })

		m2 := b.marshaler("b")
		k := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "gone"))
		eventually(t, "b to read its messages", func() bool { return k.Count() == 4 })
		m2.Terminate()
		eventually(t, "a partition without subscribers", func() bool {
			return strings.Contains(partitionState(watch, "gone", 0).Why, "no member subscribes to it")
		})
		assert.EqualValues(t, 1, partitionState(watch, "gone", 0).Next)

		require.True(t, c1.Terminate(false))
		m1.Terminate()
		eventually(t, "a reserved partition", func() bool { return why("t", "parked, reserved for a restart of a, for up to") })
		for _, k := range watch.State().Keys {
			if k.Instance != "" {
				assert.Regexp(t, `for up to (1m0|[345]\d)s more`, k.Why)
			}
		}
	})
}

// Programs parse these field names, so they must not change.
func TestKeyStateJSONFieldNames(t *testing.T) {
	k := marshal.KeyState{
		Topic: "t", Instance: "i", Client: "c", Epoch: 1, Token: 2, Next: 3, Parts: []int64{4}, Why: "w", Pending: "p", Paused: true,
		Draining: true, Stalled: 5, Failed: "f",
	}
	text, err := json.Marshal(k)
	require.NoError(t, err)
	assert.JSONEq(t, `{"topic":"t","partition":0,"instance":"i","client":"c","epoch":1,"token":2,"next":3,"parts":[4],"why":"w",
		"pending":"p","paused":true,"draining":true,"stalled_ns":5,"failed":"f"}`, string(text))
}

// Four goroutines call PrintState continuously. The logger takes 100 ms for each line and calls back
// into the library. Meanwhile claims are made and released, and metadata is refreshed constantly.
// Delivery must continue, and Terminate must return in time.
func TestPrintStateWithASlowLoggerBlocksNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		var m1 *marshal.Marshaler
		var c1 *marshal.Consumer
		made := make(chan struct{})
		log := logrus.New()
		log.SetOutput(slowWriter{ctx, make(chan struct{}, 1)})
		log.SetNoLock() // the fake clock stops while a goroutine waits for a mutex
		log.AddHook(logHook(func(*logrus.Entry) {
			select {
			case <-made:
				c1.Lag()
				m1.State()
				_ = m1.Healthy()
				_, _ = c1.Position("t", 0)
			default:
			}
		}))
		m1 = b.marshaler("a", marshal.WithLogger(log), unhurried)
		m2 := b.marshaler("b", unhurried)
		c1 = b.consumer(m1, marshal.ConsumerOptions{WatchInterval: 10 * time.Millisecond}, "t")
		close(made)
		k1 := collect(t, c1)
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				tick := time.NewTicker(time.Millisecond)
				defer tick.Stop()
				for ctx.Err() == nil {
					<-tick.C
					m1.PrintState()
					c1.PrintState()
					_ = m1.State().String()
				}
			})
		}
		k2 := collect(t, b.consumer(m2, marshal.ConsumerOptions{}, "t"))
		waitForBalance(t, 4, m1, m2) // must precede the loop below, because it needs a moment in which no claim changes
		wg.Go(func() {               // keeps claiming and releasing a partition
			for clock.Sleep(ctx, time.Millisecond); ctx.Err() == nil; clock.Sleep(ctx, time.Millisecond) {
				if claim, err := m1.Claim(ctx, "u", 1); err == nil {
					_ = claim.Release(ctx, -1)
				}
			}
		})
		before := epochs(m1)
		var longest time.Duration
		for i := range 20 {
			b.ProduceNumbered("t", 4, i*10, 10)
			began := time.Now()
			eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() >= 40*(i+1) })
			longest = max(longest, time.Since(began))
			require.True(t, leaseValid(m1))
		}
		assert.Less(t, longest, 2*time.Second)
		t.Logf("the longest pause: %v", longest)
		assert.Equal(t, 800, k1.Count()+k2.Count(), "each message must be delivered once, so no lease may be lost")
		for key, epoch := range epochs(m1) {
			if strings.HasPrefix(key, "t/") {
				assert.Equal(t, before[key], epoch)
			}
		}
		began := time.Now()
		m1.Terminate()
		assert.Less(t, time.Since(began), 5*time.Second)
		cancel()
		wg.Wait()
	})
}

// slowWriter writes one line at a time, and takes 100 ms for each.
type slowWriter struct {
	ctx  context.Context
	busy chan struct{}
}

func (s slowWriter) Write(p []byte) (int, error) {
	s.busy <- struct{}{}
	defer func() { <-s.busy }()
	clock.Sleep(s.ctx, 100*time.Millisecond)
	return len(p), nil
}

func TestStateReportsOwnersOffsetsAndLag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a", marshal.WithLease(patience, testTTL/5))
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		var msgs []*marshal.Message
		for range 5 {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			msgs = append(msgs, msg)
		}
		for _, msg := range msgs[:3] {
			require.NoError(t, msg.Commit())
		}
		require.NoError(t, c.Flush(within(t, patience)))
		host, err := os.Hostname()
		require.NoError(t, err)
		var s marshal.State
		eventually(t, "the member's lag and messages in flight", func() bool {
			s = m.State()
			return s.Instances[0].Lag == 7 && s.Instances[0].InFlight == 2 && s.Keys[0].LagTime > 0
		})
		claim := m.GetPartitionClaim("t", 0)
		assert.Equal(t, testGroup, s.Group)
		assert.Positive(t, s.Offset)
		i := s.Instances[0]
		assert.WithinDuration(t, time.Now(), i.LastHeartbeat, patience)
		assert.Equal(t, marshal.InstanceState{
			Instance: claim.InstanceID, Client: "a", Host: host, TTL: patience, Status: "alive", LastHeartbeat: i.LastHeartbeat, Claims: 1, InFlight: 2, Lag: 7,
		}, i)
		assert.Equal(t, []marshal.KeyState{{
			Topic: "t", Instance: claim.InstanceID, Client: "a", Epoch: claim.Epoch, Token: msgs[0].Token(), Next: 3,
			Unfinished: 7, LagTime: s.Keys[0].LagTime,
		}}, s.Keys)
		assert.Contains(t, s.String(), "\n  "+s.Keys[0].String())
		assert.Contains(t, s.Keys[0].String(), "t/0 next 3: a (")

		text, err := json.Marshal(s)
		require.NoError(t, err)
		var back marshal.State
		require.NoError(t, json.Unmarshal(text, &back))
		back.Instances[0].LastHeartbeat = i.LastHeartbeat // JSON does not preserve the time zone
		assert.Equal(t, s, back)
	})
}

func TestStateOfAWholeTopicHasEachPartitionsOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 3)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: true}, "t")
		k := collectBut(t, c, func(msg *marshal.Message) bool { return msg.Partition == 2 })
		eventually(t, "all messages", func() bool { return k.Count() == 12 })
		require.NoError(t, c.Flush(within(t, patience)))
		s := m.State()
		require.Len(t, s.Keys, 1)
		assert.EqualValues(t, -1, s.Keys[0].Partition)
		assert.EqualValues(t, -1, s.Keys[0].Next)
		assert.Equal(t, []int64{3, 3, 0, 3}, s.Keys[0].Parts)
		assert.Contains(t, s.Keys[0].String(), "t (whole) ")
	})
}

func TestStateAfterTerminateIsTheLastKnownState(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		m.Terminate()
		s := m.State()
		assert.Empty(t, s.Instances)
		assert.Len(t, s.Keys, 4)
	})
}

func TestStateReportsHowLongAnotherMemberIsSilent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m1, m2 := b.marshaler("a", marshal.WithLease(10*time.Second, 0)), b.marshaler("b", marshal.WithLease(10*time.Second, 0))
		of := func(client string) marshal.InstanceState {
			for _, i := range m1.State().Instances {
				if i.Client == client {
					return i
				}
			}
			return marshal.InstanceState{}
		}
		eventually(t, "a to see b", func() bool { return of("b").Client == "b" })
		f := b.Faults().Add(testutil.Fault{Client: "b", Keys: testutil.Writes, Do: testutil.Drop})
		eventually(t, "b to be silent for over 3 s", func() bool { return of("b").Silent > 3*time.Second })
		assert.Zero(t, of("a").Silent, "a member never reports itself as silent")
		f.Remove()
		eventually(t, "a heartbeat from b", func() bool { return of("b").Silent < 2*time.Second })
		assert.False(t, m2.Terminated())
	})
}

func TestStateExplainsWhyAnOwnerIsNotSendingHeartbeats(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", marshal.WithLease(3*testTTL, 0)) // an owner has the status "silent" for only part of a lease
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		c := b.observer()
		shown := func(status, why string) func() bool {
			return func() bool {
				s := groupState(c, testGroup)
				return slices.ContainsFunc(s.Instances, func(i marshal.InstanceState) bool { return i.Status == status }) &&
					slices.ContainsFunc(s.Keys, func(k marshal.KeyState) bool { return k.Instance != "" && strings.Contains(k.Why, why) })
			}
		}
		cut := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		eventually(t, "the owner to be shown as silent", shown("silent", "its owner is missing heartbeats"))
		eventually(t, "the owner to be shown as overdue, with no member running", shown("overdue", "no member is running: start a process"))
		cut.Remove()
		eventually(t, "the owner to be shown as alive", shown("alive", ""))

		b = newEnv(t, "t")
		watch := b.marshaler("watch")
		old := b.marshaler("a")
		first := b.consumer(old, marshal.ConsumerOptions{RestartGrace: time.Minute}, "t")
		eventually(t, "claims", func() bool { return claimCount(old) == 4 })
		first.Terminate(false)
		old.Terminate()
		eventually(t, "the owner to be shown as parked", func() bool {
			return slices.ContainsFunc(watch.State().Instances, func(i marshal.InstanceState) bool { return i.Status == "parked" })
		})
		next := b.marshaler("a")
		b.consumer(next, marshal.ConsumerOptions{}, "t")
		eventually(t, "the owner to be shown as replaced", func() bool { return strings.Contains(watch.State().String(), ", replaced after a restart") })
		eventually(t, "the new process to own all partitions", func() bool { return claimCount(next) == 4 })
	})
}
