package member

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func TestNoClaimWhileReadBackIsOverdueOrMemberIsLeaving(t *testing.T) {
	manual := Wanted{Pinned: []lease.Key{part(7)}}
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.pass(time.Second)
	p.lose = func(*lease.Record) bool { return true }
	n := len(p.written)
	s.until(3*time.Second, "a heartbeat", func() bool { return len(p.written) > n })
	p.do(p.m.Acked(p.written[n].Seq, p.clock(false)))
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindHeartbeat }
	s.pass(5 * time.Second)
	require.True(t, p.has(ReadBackOverdue))
	p.want(manual)
	s.append(lease.Record{Kind: lease.Foreign}) // the member reads a record, but none of its own
	s.pass(time.Second)
	assert.Empty(t, p.recordsOf(lease.KindClaim))

	q := s.process("q", Config{}, want(partitionsOfT(1)))
	s.until(5*time.Second, "q to deliver the partition", func() bool { return q.delivers(part(0)) })
	q.manualDrain = true
	q.leave(false, 0)
	n = len(q.recordsOf(lease.KindClaim))
	q.want(manual)
	s.pass(time.Second)
	require.False(t, q.left)
	assert.Len(t, q.recordsOf(lease.KindClaim), n)
}

func TestRejectedClaimOrReleaseIsRetriedAfterAnInterval(t *testing.T) {
	for _, kind := range []lease.Kind{lease.KindClaim, lease.KindRelease} {
		s := newScript(t)
		p := s.process("p", Config{}, want())
		s.pass(time.Second)
		p.lose = func(r *lease.Record) bool { return r.Kind == kind }
		p.want(Wanted{Pinned: []lease.Key{part(7)}})
		s.pass(10 * ms)
		if kind == lease.KindRelease {
			p.want(want())
		}
		s.until(time.Second, "the first attempt", func() bool { return len(p.recordsOf(kind)) == 1 })
		refused := s.now
		for _, r := range p.recordsOf(kind) {
			p.do(p.m.Rejected(r.Seq, p.clock(false)))
		}
		for range 5 { // reading other records must not cause an earlier retry
			s.append(lease.Record{Kind: lease.KindJoin, Instance: instance("o" + string(rune('0'+len(s.log)))), Seq: 1, Join: lease.Join{Client: "o", TTL: time.Minute}})
			s.pass(100 * ms)
		}
		require.Len(t, p.recordsOf(kind), 1)
		p.lose = nil
		s.pass(2 * time.Second)
		require.Len(t, p.recordsOf(kind), 2)
		assert.Equal(t, refused+2*time.Second, p.timesOf(kind)[1])
	}
}

func TestRejectedReleaseDuringLeaveIsRetriedAfterAnInterval(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(3 * time.Second)
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindRelease }
	p.leave(false, 0)
	s.until(time.Second, "the first Release", func() bool { return len(p.recordsOf(lease.KindRelease)) == 1 })
	p.lose = nil
	refused := s.now
	p.do(p.m.Rejected(p.recordsOf(lease.KindRelease)[0].Seq, p.clock(false)))
	s.until(10*time.Second, "a second Release", func() bool { return len(p.recordsOf(lease.KindRelease)) == 2 })
	assert.Equal(t, refused+2*time.Second, p.timesOf(lease.KindRelease)[1])
	s.until(time.Second, "p to leave", func() bool { return p.left })
}

func TestClaimListsEachPartitionOnceInOrder(t *testing.T) {
	s := newScript(t)
	greedy := partitionsOfT(8)
	greedy.Greedy = true
	s.process("p", Config{}, Wanted{Interests: []lease.Interest{greedy}, Pinned: []lease.Key{part(12), part(11), {Topic: "s", Partition: 3}}})
	s.pass(20 * ms)
	claims := s.procs[0].recordsOf(lease.KindClaim)
	require.Len(t, claims, 1)
	want := []lease.Key{{Topic: "s", Partition: 3}}
	for p := range int32(8) {
		want = append(want, part(p))
	}
	assert.Equal(t, append(want, part(11), part(12)), claims[0].Claim.Keys)
}

func TestRestartedMemberClaimsItsReservedPartitionsOnce(t *testing.T) {
	s := newScript(t)
	p := s.process("p1", Config{Client: "c"}, Wanted{Interests: []lease.Interest{partitionsOfT(4)}, Pinned: []lease.Key{part(7)}})
	s.pass(3 * time.Second)
	p.leave(true, time.Minute)
	s.until(time.Second, "parking", func() bool { return p.left })
	next := s.process("p2", Config{Client: "c"}, Wanted{Interests: []lease.Interest{partitionsOfT(4)}, Pinned: []lease.Key{part(7)}})
	s.pass(20 * ms)
	claims := next.recordsOf(lease.KindClaim)
	require.Len(t, claims, 1)
	assert.Equal(t, []lease.Key{part(0), part(1), part(2), part(3), part(7)}, claims[0].Claim.Keys)
}

// A Claim record of 4 KiB holds 15 partitions, because each takes 273 bytes with this long topic name.
func TestClaimSizeIncludesTheTopicName(t *testing.T) {
	s := newScript(t)
	name := strings.Repeat("n", 249)
	p := s.process("p", Config{MaxReleaseBytes: minRecordSize}, want(lease.Interest{Topics: []lease.TopicInterest{{Topic: name, Partitions: 40}}}))
	s.pass(time.Second)
	var sizes []int
	for _, r := range p.recordsOf(lease.KindClaim) {
		sizes = append(sizes, len(r.Claim.Keys))
	}
	assert.Equal(t, []int{15, 15, 10}, sizes)
}

// The members that may claim a free partition try in a fixed order, and each waits a fixed delay (a
// turn) for every member ahead of it. Other events must not change that wait, so the fifth member waits
// four turns.
func TestClaimWaitsForItsTurnDespiteOtherEvents(t *testing.T) {
	s := newScript(t)
	var ps []*proc
	for _, n := range []string{"p1", "p2", "p3", "p4", "p5"} {
		ps = append(ps, s.process(n, Config{}, want()))
	}
	s.pass(3 * time.Second)
	for _, p := range ps {
		p.want(want(partitionsOfT(1)))
		p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindClaim }
	}
	s.pass(writeDelay + readDelay)
	seen := s.now
	plan := policy.Compute(ps[0].log.World())
	for range 50 {
		for _, p := range ps {
			p.m.claims.stale = true
			p.do(p.m.Tick(p.clock(true)))
		}
		s.pass(5 * ms)
	}
	for turn := range ps {
		id, _ := plan.Claimant(part(0), turn)
		for _, p := range ps {
			if p.id == id {
				require.NotEmpty(t, p.timesOf(lease.KindClaim), turn)
				assert.InDelta(t, time.Duration(turn)*minTurn, p.timesOf(lease.KindClaim)[0]-seen, float64(10*ms), "turn %d", turn)
			}
		}
	}
}

// Partitions that a member holds or has requested count towards a subscription's maximum. A manually
// claimed partition does not.
func TestMaximumCountsHeldPartitionsButNotManualClaims(t *testing.T) {
	s := newScript(t)
	i, other := partitionsOfT(8), partitionsOfT(8)
	i.Max, i.Weight, other.Weight = 3, 1, 3 // the other member is assigned 6 of the 8
	p := s.process("p", Config{}, want())
	dead := s.process("dead", Config{}, want(other))
	dead.lose = func(r *lease.Record) bool { return r.Kind == lease.KindClaim }
	s.pass(writeDelay + readDelay)
	dead.crashed = true
	p.want(Wanted{Interests: []lease.Interest{i}, Pinned: []lease.Key{part(7)}})
	s.pass(5 * time.Second) // every member's delay before it may claim has passed, and no member has been evicted yet
	require.True(t, p.holds(part(7)))
	assert.Len(t, p.keys, 4)
	asked := map[lease.Key]bool{}
	for _, c := range p.recordsOf(lease.KindClaim) {
		for _, k := range c.Claim.Keys {
			assert.False(t, asked[k], k)
			asked[k] = true
		}
	}
	assert.Len(t, asked, 4)
}

// A partition counts only towards the maximum of the subscription that covers it.
func TestEachSubscriptionHasItsOwnMaximum(t *testing.T) {
	s := newScript(t)
	first, second := lease.Interest{Topics: []lease.TopicInterest{{Topic: "s", Partitions: 4}}, Greedy: true}, partitionsOfT(8)
	second.Max, second.Greedy = 3, true
	p := s.process("p", Config{}, want(first, second))
	s.pass(20 * ms)
	claims := p.recordsOf(lease.KindClaim)
	require.Len(t, claims, 1)
	perTopic := map[string]int{}
	for _, k := range claims[0].Claim.Keys {
		perTopic[k.Topic]++
	}
	assert.Equal(t, map[string]int{"s": 4, "t": 3}, perTopic)
}

func TestRestartCanSwitchBetweenWholeTopicAndPartitions(t *testing.T) {
	whole := partitionsOfT(3)
	whole.Whole = true
	all := lease.Key{Topic: "t", Partition: lease.WholeTopic}
	for _, c := range []struct {
		name          string
		before, after lease.Interest
		keys          []lease.Key
	}{
		{"partitions to whole topic", partitionsOfT(3), whole, []lease.Key{all}},
		{"whole topic to partitions", whole, partitionsOfT(3), []lease.Key{part(0), part(1), part(2)}},
		{"unchanged", partitionsOfT(3), partitionsOfT(3), []lease.Key{part(0), part(1), part(2)}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScript(t)
			p := s.process("p1", Config{Client: "c"}, want(c.before))
			s.pass(3 * time.Second)
			p.leave(true, time.Minute)
			s.until(time.Second, "parking", func() bool { return p.left })
			next := s.process("p2", Config{Client: "c"}, want(c.after))
			s.pass(time.Second)
			assert.Equal(t, c.keys, next.m.Running())
			require.Len(t, next.recordsOf(lease.KindClaim), 1)
			assert.Equal(t, c.keys, next.recordsOf(lease.KindClaim)[0].Claim.Keys)
		})
	}
}

func TestRefusedClaimIsRetriedAfterOneSecond(t *testing.T) {
	m := memberWithPeers()
	m.claims.dueAt = Never
	m.claimRefused(part(1), lease.TooMany)
	m.now += time.Second - 1
	assert.False(t, m.mayClaim(part(1)))
	assert.Equal(t, m.now+1, m.claims.dueAt)
	m.now++
	assert.True(t, m.mayClaim(part(1)))
}

func TestHeartbeatsSlowDownWhenManyAreNotReadBack(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	s.outage = true
	at := len(p.timesOf(lease.KindHeartbeat))
	s.pass(10 * time.Minute)
	times := p.timesOf(lease.KindHeartbeat)[at:]
	var gaps []time.Duration
	for i := 1; i < len(times); i++ {
		gaps = append(gaps, times[i]-times[i-1])
	}
	firstSlow := slices.IndexFunc(gaps, func(d time.Duration) bool { return d > 3*time.Second })
	assert.Equal(t, 31, firstSlow, "the first 32 heartbeats come at the usual interval")
	for _, d := range gaps[firstSlow:] {
		assert.Equal(t, 10*time.Second, d, "later heartbeats come once per TTL")
	}
}
