//go:build marshalbreak

package once

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

func TestEachBrokenExactlyOnceRuleLosesOrRepeatsOutput(t *testing.T) {
	for r, want := range map[rule.Rule]string{
		rule.TxnHeartbeat: "repeated output", rule.TxnCheck: "repeated output", rule.Stable: "repeated output", rule.Reload: "repeated output",
		rule.SeekMark: "lost output", rule.LostMark: "lost output",
	} {
		t.Run(r.String(), func(t *testing.T) {
			rule.Break(r)
			defer rule.Break(rule.None)
			found := Search()
			assert.Contains(t, found.Violation, want)
			t.Logf("after %d states:\n%s", found.States, found.Script)
		})
	}
}
