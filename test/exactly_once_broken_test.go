//go:build marshalbreak

package test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

func TestBrokenRules(t *testing.T) {
	for r, script := range onceScripts {
		simulateSubtest(t, r.String(), func(t *testing.T) {
			rule.Break(r)
			t.Cleanup(func() { rule.Break(rule.None) })
			b := onceEnv(t)
			script.run(t, b)
			outputs := b.committedOutputs()
			require.NotEqual(t, script.want, outputs)
			t.Logf("caught by the script after 1 run: outputs %v", outputs)
		})
	}
}
