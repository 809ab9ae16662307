//go:build marshalbreak

package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// Each case switches off one safety rule of the protocol, and its function reports whether the outcome
// that the rule forbids has happened. That outcome must occur only while the rule is off.
func TestBrokenRules(t *testing.T) {
	forbidden := map[rule.Rule]func(s *script) bool{
		// q has been silent for most of its TTL when the coordination topic becomes unavailable. The
		// outage must not count towards the rest of the TTL.
		rule.OpenGap: func(s *script) bool {
			p := s.process("p", Config{}, want(partitionsOfT(2)))
			q := s.process("q", Config{}, want(partitionsOfT(2)))
			s.until(5*time.Second, "balance", func() bool { return q.numRunning() == 1 })
			q.silent = true
			s.until(10*time.Second, "silence", func() bool { return p.m.LiveTime(q.id) > 8*time.Second })
			s.outage = true
			s.pass(time.Hour)
			return len(p.recordsOf(lease.KindEvict)) > 0
		},
		rule.TakeoverOrder: func(s *script) bool {
			old := s.process("old", Config{Client: "c"}, want(partitionsOfT(4)))
			s.pass(3 * time.Second)
			p := s.process("new", Config{Client: "c"}, wantFastReclaim(partitionsOfT(4)))
			s.pass(2 * time.Second)
			return len(p.recordsOf(lease.KindEvict)) > 0 && old.ended
		},
	}
	for r, is := range forbidden {
		t.Run(r.String(), func(t *testing.T) {
			t.Cleanup(func() { rule.Break(rule.None) })
			require.False(t, is(newScript(t)), "the forbidden outcome must not happen while the rule is on")
			rule.Break(r)
			require.True(t, is(newScript(t)), "the forbidden outcome must happen when the rule is off")
			t.Logf("caught by the script after 1 log")
		})
	}
}
