package member

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func TestOneClaimTakesAllPartitionsThatAreDue(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1000)))
	s.pass(time.Second)
	claims := p.recordsOf(lease.KindClaim)
	require.Len(t, claims, 1)
	assert.Len(t, claims[0].Claim.Keys, 1000)
	assert.Equal(t, 1000, p.numRunning())
}

func TestClaimsLargerThanTheLimitAreSplit(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{MaxReleaseBytes: minRecordSize}, want(partitionsOfT(1000)))
	s.pass(time.Second)
	claims := p.recordsOf(lease.KindClaim)
	require.Greater(t, len(claims), 2)
	for _, c := range claims {
		assert.LessOrEqual(t, encodedSize(c), minRecordSize)
	}
	assert.Equal(t, 1000, p.numRunning())
}

func TestAssignedMemberClaimsFirstAndOthersWaitTheirTurn(t *testing.T) {
	s := newScript(t)
	var ps []*proc
	for _, n := range []string{"p1", "p2", "p3"} {
		ps = append(ps, s.process(n, Config{}, want()))
	}
	s.pass(3 * time.Second)
	for _, p := range ps {
		p.want(want(partitionsOfT(1)))
	}
	// All subscriptions reach the world state before any member claims. Every Claim is then lost.
	for _, p := range ps {
		p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindClaim }
	}
	s.pass(writeDelay + readDelay)
	seen := s.now
	s.pass(1500 * ms)
	plan := policy.Compute(ps[0].log.World())
	for turn := range ps {
		id, ok := plan.Claimant(part(0), turn)
		require.True(t, ok)
		for _, p := range ps {
			if p.id == id {
				require.NotEmpty(t, p.recordsOf(lease.KindClaim), "turn %d", turn)
				assert.InDelta(t, time.Duration(turn)*minTurn, p.timesOf(lease.KindClaim)[0]-seen, float64(10*ms), "turn %d", turn)
			}
		}
	}
}

func TestDelayBetweenRivalClaimsIsThreeRoundTripsAndAtLeast50ms(t *testing.T) {
	m := memberWithPeers()
	for _, c := range []struct{ trip, want time.Duration }{{0, 50 * ms}, {10 * ms, 50 * ms}, {17 * ms, 51 * ms}, {time.Second, 3 * time.Second}} {
		m.own.roundTrip = c.trip
		assert.Equal(t, c.want, m.turnLength())
	}
}

func TestTheRoundTripIsSmoothed(t *testing.T) {
	m := memberWithPeers()
	m.measureRoundTrip(80 * ms)
	assert.Equal(t, 80*ms, m.own.roundTrip)
	m.measureRoundTrip(0)
	assert.Equal(t, 70*ms, m.own.roundTrip)
	m.measureRoundTrip(time.Hour)
	assert.Less(t, m.own.roundTrip, 400*ms, "an outage must not distort the usual round trip")
}

func TestGreedyClaimsOptionClaimsUpToMaximumClaimsAtOnce(t *testing.T) {
	s := newScript(t)
	dead := s.process("dead", Config{}, want(partitionsOfT(8))) // this member is assigned partitions too
	s.pass(writeDelay + readDelay)
	s.flights = nil
	dead.crashed = true
	greedy := partitionsOfT(8)
	greedy.Greedy, greedy.Max = true, 6
	p := s.process("p", Config{}, want(greedy))
	joined := s.now + writeDelay + readDelay
	s.pass(20 * ms)
	require.Equal(t, []time.Duration{joined}, p.timesOf(lease.KindClaim))
	assert.Equal(t, 6, p.numRunning())
}

func TestMemberNeverClaimsMoreThanItsMaximum(t *testing.T) {
	s := newScript(t)
	i := partitionsOfT(8)
	i.Max = 3
	i.Weight = 1
	other := partitionsOfT(8)
	other.Weight = 3 // the other member is assigned 6 of the 8 partitions
	p := s.process("p", Config{}, want())
	dead := s.process("dead", Config{}, want(other))
	dead.lose = func(r *lease.Record) bool { return r.Kind == lease.KindClaim }
	s.pass(writeDelay + readDelay)
	dead.crashed = true
	p.want(want(i))
	s.pass(writeDelay + readDelay - 1)
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindHeartbeat }
	p.silent = true
	s.pass(500 * ms) // p's delay before it may claim other members' partitions ends while its first Claim is still in flight
	asked := func() (n int) {
		for _, c := range p.recordsOf(lease.KindClaim) {
			n += len(c.Claim.Keys)
		}
		return n
	}
	require.Equal(t, 3, asked())
	require.Len(t, p.recordsOf(lease.KindClaim), 2, "one Claim for the two assigned partitions, and one for a third when p's turn came")
	p.lose = nil
	p.release()
	s.pass(5 * time.Second)
	assert.Equal(t, 3, p.numRunning())
	assert.Equal(t, 3, asked())
}

func TestLostClaimIsWrittenAgain(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.pass(time.Second)
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindClaim }
	p.want(want(partitionsOfT(2)))
	s.until(3*time.Second, "two claims", func() bool { return len(p.recordsOf(lease.KindClaim)) == 2 })
	p.lose = nil
	s.pass(5 * time.Second)
	assert.Len(t, p.recordsOf(lease.KindClaim), 3)
	assert.Equal(t, 2, p.numRunning())
}

func TestManualClaimsAreDeliveredAndNotRebalanced(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	q := s.process("q", Config{}, want(partitionsOfT(4)))
	s.pass(time.Second)
	p.want(Wanted{Pinned: []lease.Key{part(7), part(2)}})
	s.pass(10 * ms)
	require.True(t, p.delivers(part(7)), "a free partition is claimed at once")
	require.False(t, p.holds(part(2)), "q holds this partition")
	q.leave(false, 0)
	s.until(5*time.Second, "p to take the partition that q held", func() bool { return p.delivers(part(2)) })
	_ = s.process("r", Config{}, want(partitionsOfT(8)))
	s.pass(30 * time.Second)
	assert.Equal(t, 2, p.numRunning())
	p.want(Wanted{Pinned: []lease.Key{part(2)}})
	s.pass(time.Second)
	assert.True(t, p.did(Drain, part(7)))
	assert.Equal(t, 1, p.numRunning())
}

func TestRefusedClaimBacksOffUnlessAnotherMemberWon(t *testing.T) {
	m := memberWithPeers()
	m.claimRefused(part(1), lease.HeldByOther)
	assert.True(t, m.mayClaim(part(1)))
	m.claimRefused(part(1), lease.TooMany)
	assert.False(t, m.mayClaim(part(1)))
	m.now += refusedWait
	assert.True(t, m.mayClaim(part(1)))
}

func TestConcurrentClaimsGiveEachPartitionOneOwner(t *testing.T) {
	s := newScript(t)
	greedy := partitionsOfT(20)
	greedy.Greedy = true
	var ps []*proc
	for i := range 6 {
		ps = append(ps, s.process(fmt.Sprintf("p%d", i), Config{}, want(greedy)))
	}
	s.pass(time.Second)
	total := 0
	for _, p := range ps {
		total += p.numRunning()
	}
	assert.Equal(t, 20, total)
}
