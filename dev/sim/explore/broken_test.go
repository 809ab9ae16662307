//go:build marshalbreak

package explore

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// The test switches off a protocol rule, and lets the explorer find a script of actions that violates
// an invariant. Replaying that script without the search's caches must cause the same violation. With
// the rule intact, it must cause none.
func TestCounterexampleForABrokenRuleReproducesTheViolation(t *testing.T) {
	t.Cleanup(func() { rule.Break(rule.None) })
	for r, config := range map[rule.Rule]string{rule.EvictEarly: "three", rule.BaseWait: "base", rule.ReleaseGate: "leave", rule.Started: "unread"} {
		rule.Break(r)
		found, err := Search(Named(config), Options{States: 300_000})
		require.NoError(t, err)
		require.NotEmpty(t, found.Violation, "rule %s is broken, but no check failed", r)
		again, err := Replay(Named(config), found.Script, nil)
		require.NoError(t, err)
		assert.Equal(t, found.Violation, again, "%s:\n%s", r, found.Script)
		rule.Break(rule.None)
		if again, err = Replay(Named(config), found.Script, nil); err == nil {
			assert.Empty(t, again, "the script fails although rule %s is intact:\n%s", r, found.Script)
		} // otherwise the script cannot run with the rule intact, because it appends a record that is never written
	}
}
