package member

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// calls holds a call of each Member method that returns an Output, with arguments that change as little as possible.
var calls = map[string]func(m *Member, now Now) Output{
	"Step":               func(m *Member, now Now) Output { return m.Step(nil, now) },
	"Tick":               func(m *Member, now Now) Output { return m.Tick(now) },
	"Positions":          func(m *Member, now Now) Output { return m.Positions(nil, lease.Load{}, now) },
	"ReportPlaceholders": func(m *Member, now Now) Output { return m.ReportPlaceholders(nil, now) },
	"Flush":              func(m *Member, now Now) Output { return m.Flush(now) },
	"Want":               func(m *Member, now Now) Output { return m.Want(want(partitionsOfT(2)), now) },
	"Drained":            func(m *Member, now Now) Output { return m.Drained(part(9), 1, lease.TopicID{}, nil, now) },
	"ClearMarks":         func(m *Member, now Now) Output { return m.ClearMarks(now) },
	"ReleaseStalled":     func(m *Member, now Now) Output { return m.ReleaseStalled(part(9), 1, now) },
	"ReleaseUnfit":       func(m *Member, now Now) Output { return m.ReleaseUnfit(part(9), 1, now) },
	"Seek":               func(m *Member, now Now) Output { return m.Seek(part(9), lease.TopicID{}, 1, 1, now) },
	"Restore":            func(m *Member, now Now) Output { return m.Restore(part(9), lease.TopicID{}, 1, now) },
	"Publish":            func(m *Member, now Now) Output { return m.Publish(lease.Directive{}, now) },
	"Acked":              func(m *Member, now Now) Output { return m.Acked(1000, now) },
	"Rejected":           func(m *Member, now Now) Output { return m.Rejected(1000, now) },
	"Leave":              func(m *Member, now Now) Output { return m.Leave(false, 0, now) },
	"Abandon":            func(m *Member, now Now) Output { return m.Abandon(now) },
}

func TestEndedMemberIgnoresEveryCall(t *testing.T) {
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			p := s.process("p", Config{}, want(partitionsOfT(2)))
			s.pass(3 * time.Second)
			p.leave(false, 0)
			s.until(time.Second, "p to leave", func() bool { return p.left })
			assert.Equal(t, Output{Wake: Never}, call(p.m, p.clock(true)))
			assert.Empty(t, p.m.Running())
			assert.True(t, p.m.StallSuccessor(part(0)).IsZero())
		})
	}
	exported := reflect.TypeFor[*Member]()
	for f := range exported.Methods() {
		if f.Type.NumOut() == 1 && f.Type.Out(0) == reflect.TypeFor[Output]() {
			assert.Contains(t, calls, f.Name)
		}
	}
}

func TestAbandonBeforeJoinIsReadBackEndsTheMember(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	out := p.m.Abandon(p.clock(false))
	assert.Equal(t, Output{Wake: Never, Ended: true}, out)
	for name, call := range calls {
		assert.Equal(t, Output{Wake: Never}, call(p.m, p.clock(true)), name)
	}
}

func TestEveryMemberMethodAdvancesItsClockAndNeverRewindsIt(t *testing.T) {
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			p := s.process("p", Config{}, want(partitionsOfT(2)))
			s.pass(3 * time.Second)
			now := p.clock(false)
			now.Mono += 300 * ms
			out := call(p.m, now)
			assert.Equal(t, now.Mono, p.m.now)
			assert.GreaterOrEqual(t, out.Wake, now.Mono, "Wake must not be in the past")
			now.Mono -= 200 * ms
			call(p.m, now)
			assert.Equal(t, now.Mono+200*ms, p.m.now, "the member's time must not go back")
		})
	}
}

func TestMemberCopiesTheSubscriptionsThatItIsGiven(t *testing.T) {
	s := newScript(t)
	w := Wanted{Interests: []lease.Interest{partitionsOfT(2)}, Pinned: []lease.Key{part(7)}, Kept: []lease.Key{part(8)}, KeptUntil: Never}
	p := s.process("p", Config{}, w)
	w.Interests[0].Topics[0].Partitions, w.Pinned[0], w.Kept[0] = 9, part(1), part(1)
	assert.Equal(t, []lease.Interest{partitionsOfT(2)}, p.m.claims.want.Interests)
	assert.Equal(t, []lease.Key{part(7)}, p.m.claims.want.Pinned)
	assert.Equal(t, []lease.Key{part(8)}, p.m.claims.want.Kept)
}

// A member keeps counters and indexes so that it need not scan its claims and peers. They must match
// what a scan finds.
func TestCountersAndIndexesMatchClaimsAndPeers(t *testing.T) {
	drains, releases := 0, 0
	for seed := range uint64(4) {
		runRandomFaults(t, seed, func(s *script) {
			for _, p := range s.procs {
				p.manualDrain = true // a drain ends no earlier than the next call of this function
				c, underway := &p.m.claims, 0
				for k, q := range c.byKey {
					if q.phase == draining {
						underway++
					}
					if q.release != 0 {
						require.Equal(t, q.release, c.releasing[k])
						require.False(t, c.ready[k])
					}
				}
				require.Equal(t, underway, c.draining)
				for k := range c.ready {
					require.Equal(t, drained, c.byKey[k].phase)
				}
				for k, seq := range c.releasing {
					require.Equal(t, seq, c.byKey[k].release)
				}
				dead := 0
				for _, q := range p.m.detector.peers {
					require.Same(t, q, p.m.detector.byID[q.id])
					if q.expired {
						dead++
					}
				}
				require.Len(t, p.m.detector.byID, len(p.m.detector.peers))
				require.Equal(t, dead, p.m.detector.expired)
				drains, releases = drains+underway, releases+len(c.releasing)
				if p.ended || p.left || p.crashed {
					continue
				}
				for _, k := range p.m.Running() {
					if c.byKey[k] != nil && c.byKey[k].phase == draining {
						p.drained(k)
					}
				}
			}
		})
	}
	require.NotZero(t, drains)
	require.NotZero(t, releases)
}

func TestEligibleSuccessorIsAliveAndRenewedRecently(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	q := s.process("q", Config{}, want(partitionsOfT(2)))
	assert.True(t, p.m.StallSuccessor(part(0)).IsZero(), "there is no successor before the Join is read back")
	s.pass(5 * time.Second)
	require.True(t, p.m.isEligible(q.id))
	assert.False(t, p.m.isEligible(instance("stranger")))
	peer := p.m.detector.byID[q.id]
	peer.silent = 4*time.Second - 1
	assert.True(t, p.m.isEligible(q.id), "silent for just under two heartbeat intervals")
	peer.silent++
	assert.False(t, p.m.isEligible(q.id))
	peer.silent = 0
	q.leave(true, time.Hour)
	s.pass(10 * ms)
	require.True(t, q.left)
	assert.False(t, p.m.isEligible(q.id), "parked")
}

func TestRebalanceWaitsThreeRoundTripsOnASlowLink(t *testing.T) {
	m := memberWithPeers(&peer{ttl: 10 * time.Second})
	m.detector.changedAt = m.now
	m.claims.moveSince[part(0)] = m.now
	mv := policy.Move{Key: part(0), To: instance("a")}
	for _, c := range []struct{ trip, until time.Duration }{{10 * ms, 500 * ms}, {time.Second, 3 * time.Second}, {time.Hour, 8 * time.Second}} {
		m.own.roundTrip, m.claims.dueAt = c.trip, Never
		assert.False(t, m.mayMove(mv))
		assert.Equal(t, time.Hour+c.until, m.claims.dueAt)
		m.now += c.until
		m.claims.dueAt = Never
		assert.False(t, m.mayMove(mv), "the successor is not in the world state")
		assert.Equal(t, Never, m.claims.dueAt, "no timer is needed once the wait is over")
		m.now = time.Hour
	}
}

// A member cannot take over if its lease has expired, or if it has given the partition up as one that
// it cannot process.
func TestHandoverFollowsTheAssignmentUnlessTheSuccessorCannotTakeOver(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(8)))
	var others []*proc
	for _, n := range []string{"q", "r", "s"} {
		others = append(others, s.process(n, Config{}, want(partitionsOfT(8))))
	}
	s.pass(30 * time.Second)
	require.NotEmpty(t, p.m.Running())
	k := p.m.Running()[0]
	first := p.m.successor(k, false)
	require.False(t, first.IsZero())
	var other *proc
	for _, o := range others {
		if o.id != first {
			other = o
		}
	}
	p.m.claims.moves[k] = policy.Move{Key: k, To: other.id}
	assert.Equal(t, other.id, p.m.successor(k, false))
	assert.Equal(t, first, p.m.successor(k, true), "an unfit release ignores a move that is only for balance")
	p.m.claims.moves[k] = policy.Move{Key: k}
	assert.True(t, p.m.successor(k, false).IsZero(), "the assignment frees the partition")
	p.m.claims.moves[k] = policy.Move{Key: k, To: other.id}
	p.m.detector.byID[other.id].expired = true
	assert.Equal(t, first, p.m.successor(k, false), "the assigned successor has expired")
	delete(p.m.claims.moves, k)
	p.m.detector.byID[first].expired = true
	assert.NotContains(t, []lease.InstanceID{first, other.id, p.id}, p.m.successor(k, false))
}

func TestRequestToGiveUpAFailingPartitionIsIgnoredIfItsEpochIsStale(t *testing.T) {
	for name, give := range map[string]func(p *proc, k lease.Key, epoch int64){
		"ReleaseStalled": func(p *proc, k lease.Key, epoch int64) { p.do(p.m.ReleaseStalled(k, epoch, p.clock(false))) },
		"ReleaseUnfit":   func(p *proc, k lease.Key, epoch int64) { p.do(p.m.ReleaseUnfit(k, epoch, p.clock(false))) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			p := s.process("p", Config{}, want(partitionsOfT(2)))
			s.process("q", Config{}, want(partitionsOfT(2)))
			s.pass(10 * time.Second)
			require.Len(t, p.m.Running(), 1)
			k := p.m.Running()[0]
			e := p.keys[k].Epoch
			give(p, k, e-1)
			give(p, part(9), e)
			assert.Equal(t, running, p.m.claims.byKey[k].phase)
			assert.False(t, p.did(Drain, k))
			give(p, k, e)
			assert.True(t, p.did(Drain, k))
		})
	}
}

func TestDrainedOffsetIsRecordedEvenIfTheReleaseIsLost(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.process("q", Config{}, want(partitionsOfT(2)))
	s.pass(10 * time.Second)
	require.True(t, p.delivers(part(0)) || p.numRunning() == 0)
	for _, o := range s.procs {
		if o.holds(part(0)) {
			p = o
		}
	}
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindRelease }
	p.done[part(0)] = 77
	p.do(p.m.ReleaseUnfit(part(0), p.keys[part(0)].Epoch, p.clock(false)))
	require.NotEmpty(t, p.recordsOf(lease.KindRelease))
	d, ok := p.m.unconfirmed(part(0))
	assert.True(t, ok)
	assert.Equal(t, int64(77), d.Next)
	s.pass(3 * time.Second)
	w, _ := p.log.World().Progress("t", 0)
	assert.Equal(t, int64(77), w.Next)
	_, ok = p.m.unconfirmed(part(0))
	assert.False(t, ok)
}

// The order must not depend on map iteration, because equal members must write equal records.
func TestHeartbeatAndReleaseListPartitionsInOrder(t *testing.T) {
	s := newScript(t)
	topic := func(name string) lease.TopicInterest { return lease.TopicInterest{Topic: name, Partitions: 20} }
	p := s.process("p", Config{}, want(lease.Interest{Topics: []lease.TopicInterest{topic("b"), topic("a")}}))
	s.pass(3 * time.Second)
	require.Equal(t, 40, p.numRunning())
	var ps []Position
	for k, a := range p.keys {
		ps = append(ps, Position{Key: k, Epoch: a.Epoch, Next: 5})
	}
	n := len(p.written)
	p.do(p.m.Positions(ps, lease.Load{}, p.clock(false)))
	p.do(p.m.Flush(p.clock(false)))
	require.Equal(t, []lease.Kind{lease.KindHeartbeat}, p.kinds(n))
	topics := p.written[n].Heartbeat.Topics
	require.Len(t, topics, 2, "each topic once")
	assert.Equal(t, "a", topics[0].Topic)
	for _, topic := range topics {
		require.Len(t, topic.Partitions, 20)
		assert.IsIncreasing(t, topic.Partitions)
	}
	n = len(p.written)
	p.leave(false, 0)
	s.until(time.Second, "p to leave", func() bool { return p.left })
	var keys []lease.Key
	for _, r := range p.written[n:] {
		for _, k := range r.Release.Keys {
			keys = append(keys, k.Key)
		}
	}
	require.Len(t, keys, 40)
	assert.IsIncreasing(t, func() (names []string) {
		for _, k := range keys {
			names = append(names, k.Topic+string(rune('0'+k.Partition)))
		}
		return names
	}())
}
