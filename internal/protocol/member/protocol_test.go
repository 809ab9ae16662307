package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// This checks the arithmetic of "Why it is safe" in docs/contributing/protocol.md. An owner whose clock
// is 5% slow stops before an evictor whose clock is 5% fast has counted a TTL. That holds even if both
// start counting at the same real time, although the owner really starts earlier.
func TestLeaseDeadlinePrecedesEvictionWithClocksFivePercentOff(t *testing.T) {
	const slow, fast, whole = 95, 105, 100 // per cent of the true rate
	check := func(ttl time.Duration) {
		deadline := deadlineFrom(Now{}, ttl).Mono
		// In real time, the owner stops after deadline/0.95 and the evictor acts after ttl/1.05. Both
		// sides are multiplied out to stay in integers.
		require.Less(t, deadline*fast*whole, ttl*slow*whole, "ttl %v", ttl)
	}
	for ttl := lease.MinTTL; ttl <= lease.MaxTTL; ttl += time.Millisecond {
		check(ttl)
		check(ttl + 7*time.Nanosecond)
	}
	// The margin at the default TTL: 9 s at a rate of 0.95 takes 9.474 s, and 10 s at 1.05 takes 9.524 s.
	const ttl = 10 * time.Second
	left := ttl*whole/fast - deadlineFrom(Now{}, ttl).Mono*whole/slow
	assert.InDelta(t, 50*time.Millisecond, left, float64(time.Millisecond))
}

// A writer splits an Evict that is larger than the limit (docs/contributing/protocol.md §4).
func TestEvictsLargerThanTheLimitAreSplit(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{MaxReleaseBytes: 2 * targetSize}, want())
	var dead []*proc
	for _, n := range []string{"d1", "d2", "d3", "d4", "d5"} {
		dead = append(dead, s.process(n, Config{}, want()))
	}
	s.pass(3 * time.Second)
	// The last record of each peer is read at the same moment, so they all expire together.
	for _, d := range dead {
		d.do(d.m.Flush(d.clock(false)))
	}
	for _, d := range dead {
		d.crashed = true
	}
	s.until(20*time.Second, "evictions", func() bool {
		for _, d := range dead {
			if p.log.World().Instance(d.id).Status != lease.Ended {
				return false
			}
		}
		return true
	})
	var sizes []int
	for _, r := range p.recordsOf(lease.KindEvict) {
		sizes = append(sizes, len(r.Evict.Targets))
	}
	assert.Equal(t, []int{2, 2, 1}, sizes)
}
