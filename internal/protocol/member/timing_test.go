package member

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// These tests measure the protocol's own delays, on a simulated machine that computes instantly.

func TestTenMembersBalance1000PartitionsWithinThreeSeconds(t *testing.T) {
	for _, apart := range []time.Duration{0, 3 * ms, 50 * ms} {
		s := newScript(t)
		var ps []*proc
		for i := range 10 {
			ps = append(ps, s.process(fmt.Sprintf("p%d", i), Config{}, want(partitionsOfT(1000))))
			s.pass(apart)
		}
		begun := s.now
		s.until(3*time.Second, "balance", func() bool {
			for _, p := range ps {
				if p.numRunning() != 100 {
					return false
				}
			}
			return true
		})
		kinds := map[lease.Kind]int{}
		for _, r := range s.log {
			kinds[r.Kind]++
		}
		t.Logf("started %v apart: balanced after %v, claims %d, releases %d, heartbeats %d", apart, s.now-begun,
			kinds[lease.KindClaim], kinds[lease.KindRelease], kinds[lease.KindHeartbeat])
		assert.LessOrEqual(t, kinds[lease.KindClaim]+kinds[lease.KindRelease], 200)
	}
}

func TestNewMemberGetsItsPartitionsWithinTwoSeconds(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(100)))
	s.pass(10 * time.Second)
	begun := s.now
	q := s.process("q", Config{}, want(partitionsOfT(100)))
	s.until(2*time.Second, "q to get half of the partitions", func() bool { return q.numRunning() == 50 })
	t.Logf("balanced after %v, in %d Releases", s.now-begun, len(p.recordsOf(lease.KindRelease)))
	assert.LessOrEqual(t, len(p.recordsOf(lease.KindRelease)), 2)
}

func TestCrashedMembersPartitionsResumeATTLAfterItsLastRenewal(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(10)))
	q := s.process("q", Config{}, want(partitionsOfT(10)))
	s.pass(9 * time.Second)
	require.Equal(t, 5, q.numRunning())
	q.crashed = true
	s.flights = nil
	renewed := s.appendedAt[lastRecordIndex(s.log, q.id)] + readDelay
	s.until(15*time.Second, "takeover", func() bool { return p.numRunning() == 10 })
	t.Logf("resumed %v after the last renewal was read", s.now-renewed)
	assert.LessOrEqual(t, s.now-renewed, 10*time.Second+20*ms)
}
